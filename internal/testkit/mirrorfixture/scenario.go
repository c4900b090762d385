package mirrorfixture

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// Scenario runs f in simulated time, with n backends, and in parallel with other tests.
func Scenario(t *testing.T, n int, f func(t *testing.T, w *World)) {
	t.Helper()
	t.Parallel()
	ScenarioIn(t, n, f)
}

// ScenarioIn is like Scenario, for tests that run several scenarios.
func ScenarioIn(t *testing.T, n int, f func(t *testing.T, w *World)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) { f(t, NewWorld(t, n)) })
}

// Begin stages one object in a transaction that has not voted.
func Begin(t *testing.T, m raidstorage.Storage, meta raidstorage.Meta, oid raidstorage.OID, serial raidstorage.TID) raidstorage.Txn {
	t.Helper()
	txn, err := m.Begin(t.Context(), meta)
	if err == nil {
		err = txn.Store(t.Context(), oid, serial, []byte("x"))
	}
	if err != nil {
		t.Fatal(err)
	}
	return txn
}

// CopyLog copies all transactions from one storage to another.
func CopyLog(t *testing.T, from, to raidstorage.Storage) {
	t.Helper()
	for txn, err := range from.Iterate(t.Context(), 1, raidstorage.MaxTID) {
		if err != nil {
			t.Fatal(err)
		}
		storagetest.Transact(t, to, txn.Meta, func(copied raidstorage.Txn) error {
			for rec, err := range txn.Records {
				if err = errors.Join(err, copied.Restore(t.Context(), rec)); err != nil {
					return err
				}
			}
			return nil
		})
	}
}

// Snapshot copies a backend's disk as it is now.
func (w *World) Snapshot(i int) *memstorage.Storage {
	w.T.Helper()
	s := memstorage.New(Name(i))
	CopyLog(w.T, w.Disks[i].Another("source"), s.Another("snapshot"))
	return s
}

// CommitStandalone commits n transactions to one replica, bypassing the mirror.
func (w *World) CommitStandalone(i, n int) {
	w.T.Helper()
	s := w.Disks[i].Another("alone")
	defer s.Close()
	for k := range n {
		w.MustCommit(s, 1, fmt.Sprint("alone ", k))
	}
}

// FinishOnlyAt commits a transaction that only the named backend finishes, and crashes the mirror.
func (w *World) FinishOnlyAt(m *raidstorage.Mirror, only string, data string) {
	w.T.Helper()
	for _, b := range w.Config.Backends {
		if b.Name != only {
			w.Backend(b.Name).Inject(storagetest.Fault{Call: storagetest.CallFinish, Kind: storagetest.Disconnect})
		}
	}
	w.Register.On(func(raidstorage.Membership) RegisterFault { return RegisterFails })
	w.WantUnknown(m, 1, data)
	w.Crash(m)
}

// Undo commits the undo of a transaction.
func Undo(t *testing.T, m raidstorage.Storage, tid raidstorage.TID) {
	t.Helper()
	storagetest.Transact(t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error { return raidstorage.Undo(t.Context(), txn, tid) })
}
