package mirrortests

import (
	"errors"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// Package faultmatrix has the faults of a single backend. These tests add second faults, and ZEO servers.

const zodbBlobRecord = "\x80\x03cZODB.blob\nBlob\nq\x00.\x80\x03Nq\x01."

func commitOneBlob(t *testing.T, m *raidstorage.Mirror, record, contents string) raidstorage.TID {
	t.Helper()
	return storagetest.Transact(t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
		return raidstorage.StoreBlob(t.Context(), txn, 1, 0, []byte(record), strings.NewReader(contents))
	})
}

func TestBlobsThatNoBackendCanReadDoNotCostTheQuorum(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		m := w.Start()
		tid := commitOneBlob(t, m, zodbBlobRecord, "contents")
		for _, name := range []string{"b1", "b2", "b3"} {
			w.Backend(name).Inject(storagetest.Fault{Call: storagetest.CallOpenBlob, Err: syscall.EACCES},
				storagetest.Fault{Call: storagetest.CallNext, Err: syscall.EACCES, Times: 1})
		}
		w.SetDown(true, "b1", "b2", "b3") // they could not be reopened
		if _, err := m.OpenBlob(t.Context(), 1, tid); !errors.Is(err, syscall.EACCES) {
			t.Errorf("the download returned %v", err)
		}
		for _, err := range m.Iterate(t.Context(), 0, tid) {
			if !errors.Is(err, syscall.EACCES) {
				t.Errorf("the iteration returned %v", err)
			}
		}
		w.MustCommit(m, 2, "without a blob")
		w.WantInSync("b1", "b2", "b3")
	})
}

// A chown -R reaches the directories one after another, while clients upload and download.
func TestBlobDirectoriesThatFailInTurnDoNotCostTheQuorum(t *testing.T) {
	for name, use := range map[string]func(*testing.T, *raidstorage.Mirror, raidstorage.TID){
		"upload": func(t *testing.T, m *raidstorage.Mirror, tid raidstorage.TID) {
			_, _ = raidstorage.Transact(t.Context(), m, raidstorage.Meta{}, func(tx *raidstorage.Tx) error {
				return tx.PutBlob(77, []byte(zodbBlobRecord), strings.NewReader("new"), 3)
			})
		},
		"upload that conflicts after the first": func(t *testing.T, m *raidstorage.Mirror, _ raidstorage.TID) { _ = commitBlobs(t.Context(), m) },
		"download": func(t *testing.T, m *raidstorage.Mirror, tid raidstorage.TID) {
			_, _ = mirrorfixture.ReadBlob(m.OpenBlob(t.Context(), 77, tid))
		},
	} {
		t.Run(name, func(t *testing.T) {
			scenario(t, 3, func(t *testing.T, w *world) {
				w.Config.ReadPolicy = raidstorage.PrimaryFirst
				m := w.Start()
				tid := storagetest.Transact(t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
					return raidstorage.StoreBlob(t.Context(), txn, 77, 0, []byte(zodbBlobRecord), strings.NewReader("contents"))
				})
				for _, name := range []string{"b1", "b2", "b3"} {
					w.SetDown(true, name) // it could not be reopened
					w.Backend(name).Inject(storagetest.Fault{Call: storagetest.CallOpenBlob, Err: syscall.EACCES},
						storagetest.Fault{Call: storagetest.CallStoreBlob, Err: syscall.EACCES})
					use(t, m, tid)
					w.MustCommit(m, 78, "without a blob")
				}
				w.WantInSync("b2", "b3")
			})
		})
	}
}

// The backend that fails may have the only copy. Its error must not become "no such blob", and it must stay in sync.
func TestBlobIsNotReportedMissingWhileItsOnlyHolderFails(t *testing.T) {
	for _, lacking := range []int{0, 1} {
		t.Run(mirrorfixture.Name(lacking), func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				w.Config.ReadPolicy = raidstorage.PrimaryFirst
				m := w.Start()
				tid := commitOneBlob(t, m, zodbBlobRecord, "contents")
				w.Backend(mirrorfixture.Name(lacking)).Inject(storagetest.Fault{Call: storagetest.CallOpenBlob, Err: &raidstorage.NotFoundError{OID: 1}})
				w.Backend(mirrorfixture.Name(1 - lacking)).Inject(storagetest.Fault{Call: storagetest.CallOpenBlob, Times: 1})
				if _, err := m.OpenBlob(t.Context(), 1, tid); !errors.Is(err, storagetest.ErrInjected) || errtype.Is[*raidstorage.NotFoundError](err) {
					t.Errorf("got %v, want the failure", err)
				}
				if got, err := mirrorfixture.ReadBlob(m.OpenBlob(t.Context(), 1, tid)); got != "contents" {
					t.Errorf("afterwards read %q, %v", got, err)
				}
			})
		})
	}
}

// A backend that has timed out is asked last for a while. Once it answers again, it must still be asked before a blob
// counts as absent, or Put would drop a blob that only it has.
func TestBackendThatHungIsAskedBeforeABlobIsDropped(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.ReadPolicy = raidstorage.PrimaryFirst
		m := w.Start()
		tid := commitOneBlob(t, m, "any record", "contents")
		w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallOpenBlob, Kind: storagetest.Hang})
		if got, err := mirrorfixture.ReadBlob(m.OpenBlob(t.Context(), 1, tid)); got != "contents" {
			t.Fatalf("read %q, %v", got, err)
		}
		if err := m.Recover(t.Context(), "b1"); err != nil {
			t.Fatal(err)
		}
		w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallOpenBlob, Kind: storagetest.Observe, Delay: time.Second})
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallOpenBlob, Err: &raidstorage.NotFoundError{OID: 1}})
		if got, err := mirrorfixture.ReadBlob(m.OpenBlob(t.Context(), 1, tid)); got != "contents" {
			t.Errorf("read %q, %v", got, err)
		}
	})
}
