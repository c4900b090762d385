package mirrortests

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// limitPacks configures a backup, and returns a function that sets its last archived tid. Its
// progress is unknown until then.
func (w *world) limitPacks() (archive func(raidstorage.TID)) {
	var archived atomic.Uint64
	w.Config.PackLimit = func() (raidstorage.TID, error) {
		if tid := archived.Load(); tid != 0 {
			return raidstorage.TID(tid), nil
		}
		return 0, errors.New("store unreachable")
	}
	return func(tid raidstorage.TID) { archived.Store(uint64(tid)) }
}

func TestK11PackWaitsForTheBackup(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		archive := w.limitPacks()
		m := w.Start()
		tids := w.tree(m)
		archive(tids[0])
		time.AfterFunc(50*time.Second, func() {
			w.MustCommit(m, 1, storagetest.Pickled("committed during the wait, and not archived"))
			archive(tids[2])
		})
		mustPack(t, m, raidstorage.MaxTID)
		w.wantPacked(tids[2])
	})
}

// Without rule K11: The pack removes revisions before the archiver has read them, and the archive
// has a gap. A ZEO server also removes later blobs of objects that were unreachable at the pack
// time.
func TestK11PackStopsAtTheArchivedTransaction(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		archive := w.limitPacks()
		m := w.Start()
		tids := w.tree(m)
		archive(tids[1])
		events := m.Watch(t.Context())
		mustPack(t, m, raidstorage.MaxTID)
		w.wantPacked(tids[1])
		for e := range events {
			if e.Pack != nil && e.Pack.Phase == raidstorage.PackComparing {
				if !e.Pack.Limited || e.Pack.Through != tids[1] {
					t.Errorf("progress = %+v, want a pack limited to %v", e.Pack, tids[1])
				}
				break
			}
		}
	})
}

func TestK11PackIsRefusedWhileTheBackupIsUnknown(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.limitPacks()
		m := w.Start()
		tids := w.tree(m)
		opts := raidstorage.PackOptions{Through: tids[2], GC: true}
		err := mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "Pack", m.Pack(t.Context(), opts))
		if text := err.Error(); !strings.Contains(text, "store unreachable") || !strings.Contains(text, "-ignore-backup") {
			t.Errorf("the error lacks the cause or the override: %v", err)
		}
		w.wantPacked(0)
		opts.IgnoreBackup = true
		if err := m.Pack(t.Context(), opts); err != nil {
			t.Fatal(err)
		}
		w.wantPacked(tids[2])
	})
}

func TestK11ZEOServersPackOnlyWhenEverythingIsArchived(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		archive := w.limitPacks()
		w.MakeZEOLike("b1", "b2")
		m := w.Start()
		tids := w.tree(m)
		time.Sleep(time.Second) // simulated time; keeps the pack time clear of the last transaction
		last := w.MustCommit(m, 1, storagetest.Pickled("not archived"))
		archive(tids[2])
		err := m.Pack(t.Context(), raidstorage.PackOptions{Through: tids[1], GC: true})
		mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "Pack", err)
		archive(last)
		mustPack(t, m, tids[1])
		w.wantPacked(tids[1])
	})
}

func TestK11InterruptedPackWaitsForTheBackup(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		tids := w.tree(m)
		w.observe("b1", storagetest.CallSwitch, w.Die)
		if err := m.Pack(t.Context(), raidstorage.PackOptions{Through: tids[2], GC: true}); err == nil {
			t.Fatal("the interrupted pack succeeded")
		}
		w.Crash(m)
		archive := w.limitPacks()
		archive(tids[0])
		w.Config.AutoRecover = raidstorage.AutoRecoverOn
		w.Start()
		time.Sleep(10 * time.Minute) // simulated time
		if w.Record().Unfinished == nil {
			t.Fatal("the pack was completed ahead of the backup")
		}
		archive(tids[2])
		time.Sleep(10 * time.Minute)
		synctest.Wait()
		w.wantPacked(tids[2])
	})
}
