package remote_test

import (
	"context"
	"path/filepath"
	"sync"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// opener is the type of raidstorage.Backend.Open.
type opener = func(context.Context) (raidstorage.Storage, error)

// inMemory opens handles on one database.
func inMemory(db *memstorage.Storage) opener {
	return func(context.Context) (raidstorage.Storage, error) { return db.Another("lent"), nil }
}

// inFile opens a file in a directory.
func inFile(dir string, opts filestorage.Options) opener {
	return func(ctx context.Context) (raidstorage.Storage, error) {
		opts := opts
		opts.MustExist = raidstorage.MustExist(ctx)
		return filestorage.Open(ctx, filepath.Join(dir, "Data.fs"), opts)
	}
}

// newExporter returns an Exporter that is closed after the test.
func newExporter(t testing.TB, open opener) *remote.Exporter {
	t.Helper()
	l := remote.NewExporter(open)
	t.Cleanup(func() {
		if err := l.Close(); err != nil {
			t.Errorf("closing the exporter: %v", err)
		}
	})
	return l
}

// export returns a local session for a term.
func export(t testing.TB, l *remote.Exporter, term uint64) raidstorage.Storage {
	t.Helper()
	s, err := l.Export(t.Context(), term)
	if err != nil {
		t.Fatalf("term %d: %v", term, err)
	}
	return s
}

// exported describes a leader's session with a backend.
type exported struct {
	exporter *remote.Exporter
	term     uint64
	db       *memstorage.Storage // the backend, if it is in memory
	// address is where remote leaders connect.
	address string
}

// exportFixture returns a conformance fixture for sessions. fresh creates the backend for the first
// session. Each later session has the next term, and some are requested twice, which reopens the
// backend.
func exportFixture(capabilities storagetest.Capability, fresh func(testing.TB) exported, lend func(testing.TB, exported) raidstorage.Storage) storagetest.Fixture {
	var taken sync.Map // maps each storage to its exported value
	take := func(t testing.TB, next exported) raidstorage.Storage {
		t.Helper()
		s := lend(t, next)
		taken.Store(s, next)
		return s
	}
	of := func(s raidstorage.Storage) exported {
		l, _ := taken.Load(s)
		return l.(exported)
	}
	return storagetest.Fixture{
		Capabilities: capabilities,
		Open:         func(t testing.TB) raidstorage.Storage { return take(t, fresh(t)) },
		Reopen: func(t testing.TB, s raidstorage.Storage) raidstorage.Storage {
			t.Helper()
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
			next := of(s)
			if next.term%2 == 0 {
				lend(t, next)
			}
			next.term++
			return take(t, next)
		},
		Second: func(_ testing.TB, s raidstorage.Storage) raidstorage.Storage { return of(s).db.Another("second") },
	}
}

// freshMemory and freshFile return new backends.
func freshMemory(t testing.TB) exported {
	db := memstorage.New("member")
	return exported{exporter: newExporter(t, inMemory(db)), term: 1, db: db}
}

func freshFile(t testing.TB) exported {
	dir := t.TempDir()
	opts := filestorage.Options{Durability: filestorage.NoSync, BlobDir: filepath.Join(dir, "blobs")}
	return exported{exporter: newExporter(t, inFile(dir, opts)), term: 1}
}
