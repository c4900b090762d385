//go:build long

package raidstorage_test

import (
	"context"
	"sync"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// A mirror of backends without optional interfaces passes the conformance suite with
// correspondingly fewer capabilities.
func TestMirrorOfPlainBackendsConforms(t *testing.T) {
	t.Parallel()
	var mu sync.Mutex
	under := make(map[raidstorage.Storage]*mirrorfixture.Memories)
	start := func(t testing.TB, mem *mirrorfixture.Memories) raidstorage.Storage {
		cfg := mem.Config()
		for i := range cfg.Backends {
			open := cfg.Backends[i].Open
			cfg.Backends[i].Open = func(ctx context.Context) (raidstorage.Storage, error) {
				s, err := open(ctx)
				return mirrorfixture.Plain{Storage: s}, err
			}
		}
		m := mirrorfixture.Open(t, cfg)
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
		Open: func(t testing.TB) raidstorage.Storage { return start(t, mirrorfixture.NewMemories(2)) },
		Reopen: func(t testing.TB, s raidstorage.Storage) raidstorage.Storage {
			if err := s.Close(); err != nil {
				t.Errorf("Close: %v", err)
			}
			return start(t, of(s))
		},
		Second:       func(_ testing.TB, s raidstorage.Storage) raidstorage.Storage { return of(s).Another() },
		Capabilities: storagetest.Notifier,
	})
}
