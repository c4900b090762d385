package raidstorage_test

import (
	"context"
	"fmt"
	"sync"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storagetest"
)

// mirrorCapabilities are the capabilities of a mirror whose backends support everything.
const mirrorCapabilities = storagetest.All &^ storagetest.Truncater &^ storagetest.StagedPacker

// TestMirrorConforms runs the conformance suite on mirrors of one, two and three backends.
func TestMirrorConforms(t *testing.T) {
	t.Parallel()
	for n := 1; n <= 3; n++ {
		t.Run(fmt.Sprintf("%d backends", n), func(t *testing.T) {
			t.Parallel()
			under := make(map[raidstorage.Storage]*mirrorfixture.Memories)
			var mu sync.Mutex
			start := func(t testing.TB, mem *mirrorfixture.Memories) raidstorage.Storage {
				m := mirrorfixture.Open(t, mem.Config())
				mu.Lock()
				defer mu.Unlock()
				under[m] = mem
				return m
			}
			of := func(s raidstorage.Storage) *mirrorfixture.Memories {
				mu.Lock()
				defer mu.Unlock()
				return under[s]
			}
			storagetest.Run(t, storagetest.Fixture{
				Open: func(t testing.TB) raidstorage.Storage { return start(t, mirrorfixture.NewMemories(n)) },
				Reopen: func(t testing.TB, s raidstorage.Storage) raidstorage.Storage {
					if err := s.Close(); err != nil {
						t.Errorf("Close: %v", err)
					}
					return start(t, of(s))
				},
				Second:       func(_ testing.TB, s raidstorage.Storage) raidstorage.Storage { return of(s).Another() },
				Capabilities: mirrorCapabilities,
			})
		})
	}
}

func TestMirrorOfMirrorsConforms(t *testing.T) {
	t.Parallel()
	var mu sync.Mutex
	under := make(map[raidstorage.Storage]*mirrorfixture.Memories)
	storagetest.Run(t, storagetest.Fixture{
		Open: func(t testing.TB) raidstorage.Storage {
			inner := mirrorfixture.NewMemories(2)
			s := mirrorfixture.Open(t, mirrorOf(inner))
			mu.Lock()
			defer mu.Unlock()
			under[s] = inner
			return s
		},
		Second: func(_ testing.TB, s raidstorage.Storage) raidstorage.Storage {
			mu.Lock()
			defer mu.Unlock()
			return under[s].Another()
		},
		Capabilities: mirrorCapabilities,
	})
}

func mirrorOf(inner *mirrorfixture.Memories) raidstorage.Config {
	return raidstorage.Config{Membership: &raidstorage.MemoryRegister{}, Backends: []raidstorage.Backend{{Name: "m1",
		Open: func(ctx context.Context) (raidstorage.Storage, error) { return raidstorage.Open(ctx, inner.Config()) }}}}
}

// TestMain checks for leaked goroutines after all tests.
func TestMain(m *testing.M) { testutil.RunWithLeakCheck(m) }
