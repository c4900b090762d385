//go:build unix

package staging

import (
	"context"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// mirrorOf serves sites until stop is called. With exported, each is behind the exporter of a cluster host.
func mirrorOf(t *testing.T, exported bool, sites ...*site) (_ *raidstorage.Mirror, stop func()) {
	cfg := raidstorage.Config{Membership: &raidstorage.MemoryRegister{}}
	var hosts []*remote.Exporter
	for i, s := range sites {
		testutil.Must(t, s.db.Close())
		b := filestorage.Backend(fmt.Sprint("b", i), s.Path, filestorage.Options{BlobDir: s.BlobDir})
		if exported {
			host := remote.NewExporter(b.Open)
			hosts = append(hosts, host)
			b.Open = func(ctx context.Context) (storage.Storage, error) { return host.Export(ctx, 1) }
		}
		cfg.Backends = append(cfg.Backends, b)
	}
	m, err := raidstorage.Open(t.Context(), cfg)
	testutil.Must(t, err)
	stop = func() {
		m.Close()
		for _, host := range hosts {
			host.Close()
		}
	}
	t.Cleanup(stop)
	testutil.Must(t, m.WaitFor(t.Context(), raidstorage.Optimal))
	return m, stop
}

// tryVote makes m notice deleted files.
func tryVote(t *testing.T, m *raidstorage.Mirror) {
	if txn, err := m.Begin(t.Context(), storage.Meta{}); err == nil {
		_, _ = txn.Vote(t.Context())
		_ = txn.Abort(t.Context())
	}
}

func TestDeletedRedundantReplicaIsNotSaved(t *testing.T) {
	for _, c := range []struct{ exported, refill bool }{{}, {refill: true}, {true, true}} {
		a, b := newSite(t), newSite(t)
		a.add(1)
		m, stop := mirrorOf(t, c.exported, a, b)
		if testutil.Must(t, os.Remove(a.Path)); c.refill {
			tryVote(t, m)
			testutil.Eventually(t, time.Minute, 10*time.Millisecond, "the resync", func() bool { return osfile.Exists(a.Path) })
		}
		if stop(); len(location.SavedFiles(a.Path)) > 0 {
			t.Errorf("%+v: the file was saved", c)
		}
	}
}
