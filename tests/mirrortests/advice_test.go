package mirrortests

import (
	"context"
	"errors"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestRefusedStartExplainsHowToBeginWithAnEmptyDatabase(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.cfg.StartQuorum = 2
		d.reopenWithStateDir()
		d.stop()
		wantAdvice := func(situation string, want bool) {
			t.Helper()
			_, err := raidstorage.Open(t.Context(), d.cfg)
			hint := mirrorfixture.WantErr[*raidstorage.StartError](t, situation, err).Hint
			if strings.Contains(hint, "move the state directory "+d.cfg.StateDir) != want {
				t.Errorf("%s: the hint is %q", situation, hint)
			}
		}
		empty := func(i int) {
			wantSame(t, "empty", errors.Join(os.RemoveAll(d.dirs[i]), os.Mkdir(d.dirs[i], 0o700)), nil)
		}
		empty(0)
		wantAdvice("one backend has the data", false)
		empty(1)
		open := d.cfg.Backends[1].Open
		d.cfg.Backends[1].Open = func(context.Context) (raidstorage.Storage, error) { return nil, syscall.EACCES }
		wantAdvice("one backend is inaccessible", false)
		d.cfg.Backends[1].Open = open
		wantAdvice("all are empty", true)

		wantSame(t, "move", os.Rename(d.cfg.StateDir, t.TempDir()+"/old"), nil)
		d.cfg.StateDir = t.TempDir()
		last, err := mirrorfixture.Open(t, d.cfg).LastTID(t.Context())
		wantSame(t, "last transaction", err, nil)
		wantSame(t, "last transaction", last, 0)
	})
}

func TestUndoThatLacksABlobNamesTheRepair(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		backup := new(blobBackup)
		first := d.fillAndBackUp(backup)
		changed := storagetest.Transact(t, d.m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
			return storage.StoreBlob(t.Context(), txn, 16, first, []byte(blobRecord), strings.NewReader("changed"))
		})
		d.lose(0, 16, first)
		d.lose(1, 16, first)
		undo := func() error {
			_, err := storage.Update(t.Context(), d.m, storage.Meta{}, func(txn storage.Txn) error {
				return storage.Undo(t.Context(), txn, changed)
			})
			return err
		}
		if refused := mirrorfixture.WantErr[*raidstorage.UndoError](t, "undo", undo()); !strings.Contains(refused.Reason, "verify -repair") {
			t.Errorf("the undo was refused with %q", refused.Reason)
		}
		_, err := d.m.Verify(t.Context(), raidstorage.VerifyOptions{Repair: true})
		wantSame(t, "repair", err, nil)
		wantSame(t, "undo after the repair", undo(), nil)
	})
}
