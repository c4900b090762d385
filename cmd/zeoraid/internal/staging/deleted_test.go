//go:build unix

package staging

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/cluster"
	"github.com/zeoraid/raidstorage/cmd/zeoraid/internal/location"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// mirrorOf serves sites until stop is called. With exported, each is behind the exporter of a cluster host.
func mirrorOf(t *testing.T, exported bool, sites ...*site) (_ *raidstorage.Mirror, stop func()) {
	cfg := raidstorage.Config{Membership: &raidstorage.MemoryRegister{}}
	var hosts []*cluster.Lender
	for i, s := range sites {
		check(t, s.db.Close())
		b := filestorage.Backend(fmt.Sprint("b", i), s.Path, filestorage.Options{BlobDir: s.BlobDir})
		if exported {
			host := cluster.NewLender(b.Open)
			hosts = append(hosts, host)
			b.Open = func(ctx context.Context) (storage.Storage, error) { return host.Lend(ctx, 1) }
		}
		cfg.Backends = append(cfg.Backends, b)
	}
	m, err := raidstorage.Open(t.Context(), cfg)
	check(t, err)
	stop = func() {
		m.Close()
		for _, host := range hosts {
			host.Close()
		}
	}
	t.Cleanup(stop)
	check(t, m.WaitFor(t.Context(), raidstorage.Optimal))
	return m, stop
}

// tryVote makes m notice deleted files.
func tryVote(t *testing.T, m *raidstorage.Mirror) {
	if txn, err := m.Begin(t.Context(), storage.Meta{}); err == nil {
		_, _ = txn.Vote(t.Context())
		_ = txn.Abort(t.Context())
	}
}

func TestDeletedLastReplicaCanBeRestored(t *testing.T) {
	for _, c := range []struct{ exported, vote, early bool }{{}, {early: true}, {vote: true, early: true}, {exported: true}, {exported: true, vote: true}} {
		t.Run(fmt.Sprintf("%+v", c), func(t *testing.T) {
			t.Parallel()
			a, b := newSite(t), newSite(t)
			first, last := a.add(1), a.add(1)
			want := contents(t, a.live())
			m, stop := mirrorOf(t, c.exported, a, b)
			check(t, m.Disable(t.Context(), "b1", "test")) // or it could be refilled from the open file
			check(t, os.Remove(a.Path))
			if c.vote {
				tryVote(t, m)
			}
			if c.early {
				testutil.Eventually(t, time.Minute, 10*time.Millisecond, "the copy", func() bool { return len(location.SavedFiles(a.Path)) > 0 })
			}
			if stop(); len(location.SavedFiles(a.Path)) != 1 {
				t.Fatalf("saved: %v", location.SavedFiles(a.Path))
			}
			a.restore(a.saved(0), first)
			a.restore(a.saved(0), last)
			wantContents(t, a.live(), want)
		})
	}
}

func TestShutdownSurvivesTheRemovalOfAllDirectories(t *testing.T) {
	for _, c := range []struct{ exported, vote bool }{{}, {vote: true}, {exported: true}, {true, true}} {
		a, b := newSite(t), newSite(t)
		a.setRoot()
		want := contents(t, a.live())
		m, stop := mirrorOf(t, c.exported, a, b)
		check(t, os.RemoveAll(filepath.Dir(a.Path)))
		check(t, os.RemoveAll(filepath.Dir(b.Path)))
		if c.vote {
			tryVote(t, m)
		}
		stop()
		saved := append(location.SavedFiles(filepath.Dir(a.Path)+"-Data.fs"), location.SavedFiles(filepath.Dir(b.Path)+"-Data.fs")...)
		if len(saved) == 0 {
			t.Fatalf("%+v: the database is lost", c)
		}
		wantContents(t, location.Location{Kind: location.Saved, Target: saved[0]}, want)
	}
}

func TestDeletedRedundantReplicaIsNotSaved(t *testing.T) {
	for _, c := range []struct{ exported, refill bool }{{}, {refill: true}, {true, true}} {
		a, b := newSite(t), newSite(t)
		a.add(1)
		m, stop := mirrorOf(t, c.exported, a, b)
		if check(t, os.Remove(a.Path)); c.refill {
			tryVote(t, m)
			testutil.Eventually(t, time.Minute, 10*time.Millisecond, "the resync", func() bool { return exists(a.Path) })
		}
		if stop(); len(location.SavedFiles(a.Path)) > 0 {
			t.Errorf("%+v: the file was saved", c)
		}
	}
}
