package memstorage_test

import (
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestBackendAfterARestart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx, register, kept := t.Context(), &raidstorage.MemoryRegister{}, memstorage.Backend("a")
		open := func(backends ...storage.Backend) (*raidstorage.Mirror, error) {
			return raidstorage.Open(ctx, raidstorage.Config{Membership: register, Backends: backends})
		}
		m, err := open(kept, memstorage.Backend("b"))
		if err != nil {
			t.Fatal(err)
		}
		storagetest.Commit(t, m, map[storage.OID]string{1: "data"})
		m.Close()

		if m, err := open(memstorage.Backend("a"), memstorage.Backend("b")); err == nil {
			m.Close()
			t.Fatal("the mirror started although all its data is lost")
		}

		if m, err = open(kept, memstorage.Backend("b")); err != nil {
			t.Fatal(err)
		}
		defer m.Close()
		if err := m.WaitFor(ctx, raidstorage.Optimal); err != nil {
			t.Fatal(err)
		}
		for range 2 { // reads alternate between the backends
			if rev, err := storage.Load(ctx, m, 1); err != nil || string(rev.Data) != "data" {
				t.Errorf("Load = %q, %v", rev.Data, err)
			}
		}
	})
}
