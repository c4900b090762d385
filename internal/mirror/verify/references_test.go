package verify_test

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/mirror/verify"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestReferencesComeFromTheCorrectReplicas(t *testing.T) {
	t.Parallel()
	m := newMirror(t, 3)
	m.last++
	for _, r := range m.all {
		storagetest.Transact(t, r, storage.Meta{TID: m.last}, func(txn storage.Txn) error {
			m.check(txn.Store(t.Context(), 0, 0, []byte(storagetest.Pickled("", 0x4142))))
			return txn.Store(t.Context(), 0x4142, 0, []byte(storagetest.Pickled("")))
		})
	}
	m.damage(0, "AB"+"cpersistent", "XY"+"cpersistent") // the root's reference
	if r := m.run(verify.Options{KeepAll: true, MaxObjects: 10}); r.Findings == 0 || r.References.Dangling != 0 || r.References.Error != "" {
		t.Errorf("%d findings, references %+v", r.Findings, r.References)
	}
	if r := m.run(verify.Options{KeepAll: true, MaxObjects: 1}); r.References.Dangling != 0 || r.References.Error == "" {
		t.Errorf("with too many objects: %+v", r.References)
	}
}
