package mirrortests

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/inspect/past"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// encryptedBlob commits a blob whose record does not show its class, and an ordinary object.
func (d *disks) encryptedBlob(m *raidstorage.Mirror, oid raidstorage.OID, serial raidstorage.TID) raidstorage.TID {
	d.t.Helper()
	defer d.settle()
	return storagetest.Transact(d.t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
		if err := txn.Store(d.t.Context(), oid+100, serial, []byte(".eother")); err != nil {
			return err
		}
		return storage.StoreBlob(d.t.Context(), txn, oid, serial, []byte(".esecret"), strings.NewReader("blob "+oid.String()))
	})
}

// loseWithoutTrace removes a blob together with its object's directory.
func (d *disks) loseWithoutTrace(i int, oid raidstorage.OID, tid raidstorage.TID) {
	d.t.Helper()
	if err := os.RemoveAll(filepath.Dir(d.blobFile(i, oid, tid))); err != nil {
		d.t.Fatal(err)
	}
}

func TestLogHasAnEncryptedBlobThatOneBackendHasLost(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 2)
	m := d.fill()
	first, second := d.encryptedBlob(m, 20, 0), d.encryptedBlob(m, 21, 0)
	d.loseWithoutTrace(0, 20, first)
	d.loseWithoutTrace(1, 21, second)
	for txn, err := range m.Iterate(t.Context(), first, second) {
		if err != nil {
			t.Fatal(err)
		}
		for r, err := range txn.Records {
			if err != nil || (r.OpenBlob != nil) != (r.OID < 100) {
				t.Fatalf("object %v: has a blob: %v, %v", r.OID, r.OpenBlob != nil, err)
			}
			if r.OpenBlob != nil {
				blob, err := r.OpenBlob(t.Context())
				if err != nil {
					t.Fatal(err)
				}
				blob.Close()
			}
		}
	}
}

func TestVerificationRestoresAnEncryptedBlob(t *testing.T) {
	t.Parallel()
	for _, blobs := range []bool{false, true} {
		d := newDisks(t, 2)
		m := d.fill()
		tid := d.encryptedBlob(m, 20, 0)
		d.loseWithoutTrace(1, 20, tid)
		if report := verify(t, m, raidstorage.VerifyOptions{Blobs: blobs}); report.Findings != 1 || report.Repaired != 1 || len(report.Degraded) > 0 {
			t.Errorf("the report is %+v", report)
		}
		wantBlob(t, d.storage("b2"), 20, tid)
	}
}

func TestFullRecoveryRestoresAnEncryptedBlob(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 2)
	m := d.fill()
	tid := d.encryptedBlob(m, 20, 0)
	d.disable("b2")
	d.loseWithoutTrace(1, 20, tid)
	if err := m.RecoverWith(t.Context(), "b2", raidstorage.RecoverOptions{Full: true}); err != nil {
		t.Fatal(err)
	}
	wantBlob(t, d.storage("b2"), 20, tid)
}

func TestEncryptedBlobThatAllBackendsHaveLostIsNotOverlooked(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 2)
	m := d.fill()
	lost := d.encryptedBlob(m, 20, 0)
	last := d.encryptedBlob(m, 20, lost)
	d.lose(0, 20, lost)
	d.lose(1, 20, lost)
	if report := verify(t, m, raidstorage.VerifyOptions{}); report.LostBlobs == nil || report.LostBlobs.Count != 1 {
		t.Errorf("the report is %+v", report)
	}
	if _, err := past.MirrorOf(m).Rewind(t.Context(), past.RewindOptions{To: lost}); !errors.Is(err, past.ErrMissingBlob) {
		t.Errorf("rewind: %v, want a refusal", err)
	}
	_, err := storage.Update(t.Context(), m, storage.Meta{}, func(txn storage.Txn) error { return storage.Undo(t.Context(), txn, last) })
	if _, refused := errors.AsType[*storage.UndoError](err); !refused {
		t.Errorf("undo: %v, want a refusal", err)
	}
}
