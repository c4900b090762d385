package rebuild_test

import (
	"context"
	"errors"
	"iter"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/filestorage/internal/logtest"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// gatedSource is the only other copy of a storage. Its iterations stop at their first transaction until the gate opens.
type gatedSource struct {
	*filestorage.Storage
	gate chan struct{}
}

func (*gatedSource) Report(heal.Fault) {}

func (g *gatedSource) Sources(context.Context) iter.Seq2[heal.Source, error] {
	return func(yield func(heal.Source, error) bool) { yield(g, nil) }
}

func (g *gatedSource) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		g.Storage.Iterate(ctx, from, through)(func(txn *storage.Transaction, err error) bool {
			<-g.gate
			return yield(txn, err)
		})
	}
}

// Each load is the last user of the other's old file, which the other load still reads.
func TestLoadsThatRepairFromEachOtherOutlastAPack(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx, gate := t.Context(), make(chan struct{})
		var logs [2]logtest.Log
		sources := [2]gatedSource{{gate: gate}, {gate: gate}}
		for i := range logs {
			l := &logs[i]
			l.T, l.Path = t, filepath.Join(t.TempDir(), "Data.fs")
			s, err := filestorage.Open(openargs.WithPeers(ctx, &sources[i]), l.Path, filestorage.Options{})
			l.Must(err)
			l.Storage, sources[1-i].Storage = s, s
		}
		page := func(oid storage.OID) string {
			filler := strings.Repeat(".", 10_000)
			return storagetest.Pickled(filler + "page " + oid.String() + filler)
		}
		var last storage.TID
		serials := make(map[storage.OID]storage.TID)
		for _, oid := range []storage.OID{0, 0, 1, 2, 3} {
			store := func(txn storage.Txn) error { return txn.Store(ctx, oid, serials[oid], []byte(page(oid))) }
			last = storagetest.Transact(t, logs[0].Storage, storage.Meta{}, store)
			serials[oid] = storagetest.Transact(t, logs[1].Storage, storage.Meta{TID: last}, store)
		}

		var packs [2]storage.StagedPack
		for i := range logs {
			var err error
			packs[i], err = logs[i].StagePack(ctx, storage.PackOptions{Through: last, Decided: true})
			logs[i].Must(err)
			logs[i].Rot("page " + storage.OID(1+i).String())
		}
		var loads sync.WaitGroup
		for i := range logs {
			loads.Go(func() {
				oid := storage.OID(1 + i)
				if rev, err := logs[i].LoadBefore(ctx, oid, storage.MaxTID); string(rev.Data) != page(oid) {
					t.Errorf("the load of %v got other data, or %v", oid, err)
				}
			})
		}
		synctest.Wait()
		for i, pack := range packs {
			logs[i].Must(errors.Join(pack.Switch(ctx), pack.End(ctx)))
		}
		close(gate)
		defer time.AfterFunc(time.Minute, func() { panic("the loads wait for each other") }).Stop()
		loads.Wait()
		logs[0].Must(errors.Join(logs[0].Close(), logs[1].Close()))
	})
}
