package mirrortests

import (
	"errors"
	"os"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
)

// Rule V8: the contents of a packed transaction are not compared, but its tid is.
func TestPackedTargetWithALateForeignTransactionDoesNotJoin(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		last := w.tree(m)[2]
		mustPack(t, m, last)
		wantSame(t, "disable", m.Disable(t.Context(), "b2", "test"), nil)
		w.beforeBegin(1, func() { w.commitForeign(1, last+1) })
		wantSame(t, "recovered", m.Recover(t.Context(), "b2") == nil, false)
		w.WantInSync("b1")
	})
}

// Rule O9: the copy destroys the evidence.
func TestRestoredBackupIsNotOverwrittenUntilTheWarningIsStored(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "in the backup")
		backup := w.snapshot(1)
		w.MustCommit(m, 1, "later")
		w.Backend("b2").CutOff()
		w.MustCommit(m, 1, "missed")
		synctest.Wait()
		w.Disks[1] = backup
		w.Register.On(func(next raidstorage.Membership) mirrorfixture.RegisterFault {
			if len(next.Overwritten) > 0 {
				return mirrorfixture.RegisterFails
			}
			return mirrorfixture.RegisterWorks
		})
		wantSame(t, "the store's error", errors.Is(m.Recover(t.Context(), "b2"), mirrorfixture.ErrRegister), true)
		wantSame(t, "transactions on b2", len(w.Log("b2")), 1)
	})
}

func TestReplacementWithAnOldDifferenceIsRefusedAgain(t *testing.T) {
	t.Parallel()
	withReplacement(t, raidstorage.AutoRecoverOff, func(t *testing.T, w *world, m *raidstorage.Mirror, next raidstorage.Backend) {
		w.commitForeign(2, 1)
		copyLog(t, w.Disks[0], w.Disks[2])
		wantSame(t, "replace", m.Replace(t.Context(), "b2", next), nil)
		for range 2 {
			mirrorfixture.WantErr[*raidstorage.DivergedError](t, "Recover", m.Recover(t.Context(), "b2"))
		}
	})
}

func TestReplacementGetsItsMissingBlobsAtTheSecondAttempt(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.cfg.AutoRecover = raidstorage.AutoRecoverOff
		d.fillDocuments()
		d.cfg.Backends = append(d.cfg.Backends, d.emptyBackend("b2"))
		wantSame(t, "copy by hand", errors.Join(os.CopyFS(d.dirs[2], os.DirFS(d.dirs[1])), os.Remove(d.documentFiles(2)[0])), nil)
		var repairs atomic.Int64
		d.wrapBackend(2, func(s storage.Storage) storage.Storage { return fewRepairs{s.(*filestorage.Storage), &repairs} })
		next := d.cfg.Backends[2]
		d.cfg.Backends = d.cfg.Backends[:2]
		d.startAndSettle("b1", "b2")
		wantSame(t, "replace", d.m.Replace(t.Context(), "b2", next), nil)
		wantSame(t, "the first attempt fails", d.m.Recover(t.Context(), "b2") != nil, true)
		repairs.Store(documents)
		wantSame(t, "recover", d.m.Recover(t.Context(), "b2"), nil)
		wantSame(t, "blobs", len(d.documentFiles(2)), documents)
	})
}
