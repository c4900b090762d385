//go:build interop

package zeoclient_test

import (
	"context"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// mirrorOf opens a mirror of servers, which the test's end closes.
func mirrorOf(t testing.TB, servers map[string]*runzeo, change func(*raidstorage.Config)) *raidstorage.Mirror {
	t.Helper()
	cfg := raidstorage.Config{StateDir: t.TempDir(), TempDir: t.TempDir()}
	for _, name := range []string{"1", "2"} {
		opts := zeoclient.Options{Addresses: []string{servers[name].address}, TempDir: t.TempDir()}
		cfg.Backends = append(cfg.Backends, storage.Backend{Name: name, Open: func(ctx context.Context) (storage.Storage, error) {
			return zeoclient.Open(ctx, opts)
		}})
	}
	if change != nil {
		change(&cfg)
	}
	m, err := raidstorage.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := m.Close(); err != nil {
			t.Error(err)
		}
	})
	return m
}

// waitState waits, without asking the members for anything, until one is in a state.
func waitState(t testing.TB, m *raidstorage.Mirror, name string, want raidstorage.State) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	events := m.Watch(ctx)
	for {
		for _, b := range m.Status().Backends {
			if b.Name == name && b.State == want {
				return
			}
		}
		if _, ok := <-events; !ok {
			t.Fatalf("%s is not %v: %+v", name, want, m.Status().Backends)
		}
	}
}

// TestAServerThatComesBackEmptyInIdleTime: it is away for so short a time that no call fails.
func TestAServerThatComesBackEmptyInIdleTime(t *testing.T) {
	t.Parallel()
	dirs := map[string]string{"1": shortDir(t), "2": shortDir(t)}
	servers := map[string]*runzeo{"1": startRunzeo(t, dirs["1"], 1, ""), "2": startRunzeo(t, dirs["2"], 1, "")}
	m := mirrorOf(t, servers, func(cfg *raidstorage.Config) { cfg.AutoRecover = raidstorage.AutoRecoverOff })
	for n := range 20 {
		storagetest.Commit(t, m, map[storage.OID]string{storage.OID(n): storagetest.Pickled("x")})
	}
	servers["2"].kill()
	empty(t, dirs["2"])
	servers["2"] = startRunzeo(t, dirs["2"], 1, "")
	waitState(t, m, "2", raidstorage.StateFailed)
	if err := m.Recover(t.Context(), "2"); err != nil {
		t.Fatal(err)
	}
	compareServers(t, servers, 20)
}

// TestAnOldClientWritesToOneServerInIdleTime: as in a migration in which some clients still
// have the address of the old server.
func TestAnOldClientWritesToOneServerInIdleTime(t *testing.T) {
	t.Parallel()
	servers := map[string]*runzeo{"1": startRunzeo(t, shortDir(t), 1, ""), "2": startRunzeo(t, shortDir(t), 1, "")}
	m := mirrorOf(t, servers, nil)
	storagetest.Commit(t, m, map[storage.OID]string{1: storagetest.Pickled("ours")})
	old := open(t, zeoclient.Options{Addresses: []string{servers["2"].address}, TempDir: t.TempDir()})
	storagetest.Commit(t, old, map[storage.OID]string{1: storagetest.Pickled("foreign")})
	if err := old.Close(); err != nil {
		t.Error(err)
	}
	waitState(t, m, "2", raidstorage.StateFailed)
}
