package mirrortests

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// Rule S8: no other backend is left to contradict it.
func TestLastBackendThatReturnsWithAnotherDatabaseServesNothing(t *testing.T) {
	scenario(t, 1, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "ours")
		letPass(time.Minute)
		w.Disks[0] = memstorage.New("b1")
		w.MustCommit(w.Disks[0], 1, "theirs")
		w.Backend("b1").CutOff()
		_, err := mirrorfixture.Commit(m, 2, "refused")
		wantSame(t, "committed", err == nil, false)
		letPass(time.Minute)
		_, err = m.LoadBefore(t.Context(), 1, raidstorage.MaxTID)
		mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "load", err)
	})
}

// Rule O8: a deleted file exists only while it is open, and no health check has noticed the deletion yet.
func TestDeletedLastFileIsSavedBeforeItIsReopened(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := newDisks(t, 1)
		d.cfg.RetryMin, d.cfg.RetryMax = time.Second, time.Minute
		d.fill()
		wantSame(t, "delete", os.Remove(d.file(0)), nil)
		d.faulty("b1").Inject(storagetest.Fault{Call: storagetest.CallVote})
		_, err := mirrorfixture.Commit(d.m, 1, "refused")
		wantSame(t, "committed", err == nil, false)
		letPass(time.Second)
		paths, _ := filepath.Glob(d.file(0) + "*")
		for _, path := range paths {
			if contents, _ := os.ReadFile(path); strings.Contains(string(contents), "the last one") {
				return
			}
		}
		t.Errorf("none of %v has the database", paths)
	})
}
