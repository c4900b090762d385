//go:build interop

package zeoclient_test

import (
	"context"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// TestAServerOfAMappingStorageIsRefusedAtTheStart: it would join, and fail every vote.
func TestAServerOfAMappingStorageIsRefusedAtTheStart(t *testing.T) {
	t.Parallel()
	server := startRunzeoAs(t, shortDir(t), 1, "", "-c", `import sys
open(sys.argv[-1], "a").write("<mappingstorage mapping>\n</mappingstorage>\n<demostorage demo>\n</demostorage>\n")
from ZEO.runzeo import main
main()`)
	for _, section := range []string{"mapping", "demo"} {
		cfg := raidstorage.Config{StateDir: t.TempDir(), Timeouts: raidstorage.Timeouts{Open: 5 * time.Second}}
		for _, name := range []string{"1", section} {
			opts := zeoclient.Options{Addresses: []string{server.address}, Storage: name, TempDir: t.TempDir()}
			cfg.Backends = append(cfg.Backends, storage.Backend{Name: "member " + name, Open: func(ctx context.Context) (storage.Storage, error) {
				return zeoclient.Open(ctx, opts)
			}})
		}
		m, err := raidstorage.Open(t.Context(), cfg)
		if err == nil {
			t.Errorf("a mirror with a %sstorage has started", section)
			_ = m.Close()
		} else if !strings.Contains(err.Error(), "member "+section) || !strings.Contains(err.Error(), "cannot be a mirror backend") {
			t.Errorf("the error is %v", err)
		}
	}
}

// TestServersThatAreAllSilentAreKept: that is the load of this machine, or the network.
func TestServersThatAreAllSilentAreKept(t *testing.T) {
	t.Parallel()
	servers := map[string]*runzeo{"1": startRunzeo(t, shortDir(t), 1, ""), "2": startRunzeo(t, shortDir(t), 1, "")}
	m := mirrorOf(t, servers, nil)
	storagetest.Commit(t, m, map[storage.OID]string{1: storagetest.Pickled("before")})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	events := m.Watch(ctx)
	signal := func(s syscall.Signal) {
		for _, server := range servers {
			if err := server.cmd.Process.Signal(s); err != nil {
				t.Error(err)
			}
		}
	}
	signal(syscall.SIGSTOP)
	for reported := map[string]bool{}; len(reported) < 2; {
		e, ok := <-events
		if !ok || e.Kind == raidstorage.EventState && e.To != raidstorage.StateInSync {
			signal(syscall.SIGCONT)
			t.Fatalf("told %v, %+v", reported, e)
		}
		reported[e.Backend] = e.Kind == raidstorage.EventState
	}
	signal(syscall.SIGCONT)
	storagetest.Commit(t, m, map[storage.OID]string{2: storagetest.Pickled("after")})
	if in := m.Status().Membership.InSync; len(in) != 2 {
		t.Errorf("in sync are %v", in)
	}
}
