package remote_test

import (
	"context"
	"encoding/binary"
	"errors"
	"iter"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// iteratedFile counts the transactions that it yields with their records.
type iteratedFile struct {
	*filestorage.Storage
	yielded atomic.Int64
}

func (f *iteratedFile) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		for txn, err := range f.Storage.Iterate(ctx, from, through) {
			if !loadhint.ReadsHeadersOnly(ctx) {
				f.yielded.Add(1)
			}
			if !yield(txn, err) {
				return
			}
		}
	}
}

func TestVerificationFetchesOnlyTheLogAroundLargeBlobs(t *testing.T) {
	t.Parallel()
	const transactions, firstBlob = 40, 34
	ctx := t.Context()
	var files [2]iteratedFile
	for i := range files {
		dir := t.TempDir()
		s, err := filestorage.Open(ctx, filepath.Join(dir, "Data.fs"), filestorage.Options{Durability: filestorage.NoSync, BlobDir: filepath.Join(dir, "blobs")})
		if err != nil {
			t.Fatal(err)
		}
		files[i].Storage = s
	}
	address := serve(t, nil, map[string]*remote.Exporter{"main/a": newExporter(t, opened(&files[0]))})
	m := mirrorOf(t, opened(dial(t, dialOptions(t, address, 1))), opened(&files[1]))
	var serial storage.TID
	for i := range storage.OID(transactions) {
		serial = storagetest.Transact(t, m, storage.Meta{}, func(txn storage.Txn) (err error) {
			contents := "contents"
			if i == firstBlob || i == firstBlob+3 {
				contents = strings.Repeat(contents, 1<<20+1)
			}
			if i > 0 {
				err = storage.StoreBlob(ctx, txn, i, 0, []byte(storagetest.Pickled("blob")), strings.NewReader(contents))
			}
			return errors.Join(err, txn.Store(ctx, 0, serial, []byte(storagetest.Pickled(strings.Repeat("x", 1600*int(i)), 100+i))))
		})
	}
	files[0].yielded.Store(0)
	r, err := m.Verify(ctx, raidstorage.VerifyOptions{Blobs: true})
	if err != nil || r.Findings != 0 || r.Transactions != transactions {
		t.Fatalf("report %+v, error %v", r, err)
	}
	if got := r.References.Listed; len(got) != 1 || got[0].OID != 100+transactions-1 {
		t.Errorf("dangling references: %v, want that of the last revision", got)
	}
	if n := files[0].yielded.Load(); n < 2 || n > transactions/2 {
		t.Errorf("the other host has sent %d of %d transactions", n, transactions)
	}
}

// Python writes several records of an object if one transaction undoes several of its changes.
func TestRepeatedRecordsOfAnObjectAreNoFinding(t *testing.T) {
	t.Parallel()
	const txnHeader, record, first, second = 23, 43, 4 + 23, 4 + 23 + 43 + 8 + 23
	log := []byte("FS30")
	put := func(numbers ...uint64) {
		for _, n := range numbers {
			log = binary.BigEndian.AppendUint64(log, n)
		}
	}
	for i, previous := range [][]uint64{{0}, {first, first, second}} {
		tid, pos, length := uint64(i+1), uint64(len(log)), uint64(txnHeader+record*len(previous))
		put(tid, length)
		log = append(log, " \x00\x00\x00\x00\x00\x00"...)
		for _, prev := range previous {
			put(0, tid, prev, pos)
			log = append(log, 0, 0)
			put(1)
			log = append(log, '.')
		}
		put(length)
	}
	p := &twoFiles{t: t, dir: t.TempDir()}
	for _, name := range []string{"near", "far"} {
		p.must(os.WriteFile(filepath.Join(p.dir, name), log, 0o600))
	}
	p.start()
	if found := p.findings(); len(found) > 0 {
		t.Error(found)
	}
}
