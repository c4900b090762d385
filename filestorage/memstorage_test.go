//go:build long

package filestorage_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"testing"

	gocmp "github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// A program that was tested with package memstorage must get the same results in production. Both
// storages get the same random transactions.
func TestMemoryAnswersAsAFileDoes(t *testing.T) {
	t.Parallel()
	const transactions = 20
	for seed := range uint64(sized(20, 8)) {
		file, err := filestorage.Open(t.Context(), filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{Durability: filestorage.NoSync})
		if err != nil {
			t.Fatal(err)
		}
		p := &twins{t: t, rng: rand.New(rand.NewPCG(seed, 0)), storages: []storage.Storage{file, memstorage.New("memory")}, tids: []storage.TID{1 << 60}}
		for range transactions {
			p.transaction()
			p.compare()
			if t.Failed() {
				t.Fatalf("seed %d: %v", seed, p.history)
			}
		}
		if err := file.Close(); err != nil {
			t.Error(err)
		}
	}
}

// twins are two storages that get the same calls.
type twins struct {
	t        *testing.T
	rng      *rand.Rand
	storages []storage.Storage
	tids     []storage.TID // tids, not all of which are in the log
	history  []string
}

// objects is the number of distinct oids.
const objects = 4

// transaction runs a random transaction on both storages.
func (p *twins) transaction() {
	ctx := context.Background()
	tid := p.tids[len(p.tids)-1] + 10
	type call struct {
		what string
		make func(txn storage.Txn) error
	}
	var calls []call
	undoes := p.rng.IntN(4) == 0
	for range p.rng.IntN(4) + 1 {
		oid := storage.OID(p.rng.IntN(objects))
		some := p.tids[p.rng.IntN(len(p.tids))]
		serial := some
		if history, err := p.storages[0].(storage.Historian).History(ctx, oid, 1); err != nil {
			serial = 0
		} else if p.rng.IntN(8) > 0 {
			serial = history[0].TID
		}
		data := []byte(storagetest.Pickled(fmt.Sprint("text ", p.rng.IntN(3)), storage.OID(p.rng.IntN(objects))))
		c := []call{
			{fmt.Sprintf("store %v %v", oid, serial), func(txn storage.Txn) error { return txn.Store(ctx, oid, serial, data) }},
			{fmt.Sprintf("store %v %v", oid, serial), func(txn storage.Txn) error { return txn.Store(ctx, oid, serial, data) }},
			{fmt.Sprintf("delete %v %v", oid, serial), func(txn storage.Txn) error { return txn.Delete(ctx, oid, serial) }},
			{fmt.Sprintf("check %v %v", oid, serial), func(txn storage.Txn) error { return txn.CheckCurrent(ctx, oid, serial) }},
			{fmt.Sprintf("restore %v of %v", oid, some), func(txn storage.Txn) error {
				return txn.Restore(ctx, storage.Record{OID: oid, TID: tid, Data: data, DataTID: some})
			}},
			{fmt.Sprintf("restore %v deleted", oid), func(txn storage.Txn) error {
				return txn.Restore(ctx, storage.Record{OID: oid, TID: tid})
			}},
			{fmt.Sprintf("restore %v empty", oid), func(txn storage.Txn) error {
				return txn.Restore(ctx, storage.Record{OID: oid, TID: tid, Data: []byte{}})
			}},
			{fmt.Sprintf("store %v empty", oid), func(txn storage.Txn) error { return txn.Store(ctx, oid, serial, []byte{}) }},
		}[p.rng.IntN(8)]
		if undoes {
			c = call{fmt.Sprintf("undo %v", some), func(txn storage.Txn) error { return storage.Undo(ctx, txn, some) }}
		}
		calls = append(calls, c)
		p.history = append(p.history, c.what)
	}
	finishes := p.rng.IntN(8) > 0
	p.history = append(p.history, fmt.Sprint("finish ", finishes))
	p.same("the transaction", func(s storage.Storage) (any, error) {
		txn, err := s.Begin(ctx, storage.Meta{TID: tid, User: []byte("u")})
		if err != nil {
			return nil, err
		}
		defer txn.Abort(ctx)
		for _, c := range calls {
			if err := c.make(txn); err != nil {
				return nil, err
			}
		}
		vote, err := txn.Vote(ctx)
		if err == nil && finishes {
			_, err = txn.Finish(ctx)
		}
		return fmt.Sprint(vote), err
	})
	p.tids = append(p.tids, tid)
}

// compare compares the results of all read calls.
func (p *twins) compare() {
	ctx := context.Background()
	p.same("the log", func(s storage.Storage) (any, error) {
		log, err := storagetest.Log(ctx, s)
		for _, txn := range log {
			slices.SortFunc(txn.Records, func(a, b storagetest.LogRecord) int { return cmp.Compare(a.OID, b.OID) })
		}
		return log, err
	})
	p.same("the undo log", func(s storage.Storage) (any, error) {
		return s.(storage.Undoer).UndoLog(ctx, 0, 100, nil)
	})
	p.same("the current records", func(s storage.Storage) (any, error) {
		var all []string
		for r, err := range s.(storage.RecordIterator).CurrentRecords(ctx, 0) {
			if err != nil {
				return nil, err
			}
			all = append(all, fmt.Sprintf("%v %v %v %q", r.OID, r.TID, r.DataTID, r.Data))
		}
		return all, nil
	})
	for oid := range storage.OID(objects) {
		p.same(fmt.Sprint("the history of ", oid), func(s storage.Storage) (any, error) {
			return s.(storage.Historian).History(ctx, oid, 100)
		})
		for _, tid := range append(p.tids, storage.MaxTID) {
			p.same(fmt.Sprint("object ", oid, " before ", tid), func(s storage.Storage) (any, error) {
				rev, err := s.LoadBefore(ctx, oid, tid)
				return fmt.Sprintf("%q %v %v", rev.Data, rev.Serial, rev.Next), err
			})
		}
	}
}

// same makes a call on both storages and compares the results.
func (p *twins) same(what string, ask func(storage.Storage) (any, error)) {
	p.t.Helper()
	var answers []any
	for _, s := range p.storages {
		value, err := ask(s)
		if err != nil {
			value = answerOf(err)
		}
		answers = append(answers, value)
	}
	if diff := gocmp.Diff(answers[0], answers[1], cmpopts.EquateEmpty()); diff != "" {
		p.t.Errorf("%s differs (-file +memory):\n%s", what, diff)
	}
}

// answerOf describes an error without its free-form text.
func answerOf(err error) string {
	if e, ok := errors.AsType[*storage.UndoError](err); ok {
		return fmt.Sprint("undo refused ", e.TID, e.OID)
	}
	if _, ok := errors.AsType[*storage.InvalidError](err); ok {
		return "invalid"
	}
	return fmt.Sprintf("%T %+v", err, err)
}
