package minimal_test

import (
	"context"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/examples/minimal"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestConformance(t *testing.T) {
	storagetest.Run(t, storagetest.Fixture{
		Open: func(testing.TB) storage.Storage { return minimal.New("minimal") },
	})
}

func TestCanBeMirrored(t *testing.T) {
	storagetest.RunMirrored(t, func(testing.TB, string) storage.Backend {
		return storage.Backend{Open: func(context.Context) (storage.Storage, error) { return minimal.New("minimal"), nil }}
	})
}

func TestJoinsAMirror(t *testing.T) {
	t.Parallel()
	m := storagetest.NewMirror(t, "a")
	storagetest.Commit(t, m, map[storage.OID]string{1: "before"})
	backend := storage.Backend{
		Name: "minimal",
		Open: func(context.Context) (storage.Storage, error) { return minimal.New("minimal"), nil },
	}
	if err := m.Add(t.Context(), backend); err != nil {
		t.Fatal(err)
	}
	if err := m.WaitFor(t.Context(), raidstorage.Optimal); err != nil {
		t.Fatal(err)
	}
	m.Fail("a")
	if rev, err := storage.Load(t.Context(), m, 1); err != nil || string(rev.Data) != "before" {
		t.Errorf("Load = %q, %v", rev.Data, err)
	}
}
