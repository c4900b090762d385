package mirrortests

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
)

// replaced starts to replace a mirror's second file with the file at path, under a new identity.
func replaced(t *testing.T, d *disks, path string, auto raidstorage.AutoRecover) *raidstorage.Mirror {
	t.Helper()
	d.cfg.AutoRecover = auto
	d.cfg.RetryMax = 10 * time.Millisecond
	for i := range d.cfg.Backends {
		d.cfg.Backends[i].Identity = mirrorfixture.Name(i)
	}
	m := d.fill()
	next := raidstorage.Backend{Identity: "renamed", Open: func(ctx context.Context) (raidstorage.Storage, error) {
		return filestorage.Open(ctx, path, filestorage.Options{BlobDir: filepath.Join(filepath.Dir(path), "blobs")})
	}}
	if err := m.Replace(t.Context(), "b2", next); err != nil {
		t.Fatal(err)
	}
	return m
}

// recoverDuringReplacement requests the recovery of b2 while a change replaces its storage with next.
func (w *world) recoverDuringReplacement(m *raidstorage.Mirror, next raidstorage.Backend, opts raidstorage.RecoverOptions) error {
	recovered := make(chan error, 1)
	request := sync.OnceFunc(func() {
		go func() { recovered <- m.RecoverWith(w.T.Context(), "b2", opts) }()
		synctest.Wait()
	})
	w.Register.On(func(raidstorage.Membership) mirrorfixture.RegisterFault {
		request()
		return mirrorfixture.RegisterWorks
	})
	if err := m.Replace(w.T.Context(), "b2", next); err != nil {
		w.T.Fatal(err)
	}
	return <-recovered
}

func TestRecoverDuringAReplacementResyncsTheNewStorage(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "x")
		if err := w.recoverDuringReplacement(m, raidstorage.Backend{Open: w.Opener(1)}, raidstorage.RecoverOptions{}); err != nil {
			t.Fatal(err)
		}
		w.WantInSync("b1", "b2", "b3")
		w.WantEqual("b1", "b2", "b3")
	})
}

func TestRollbackDuringAReplacementLeavesTheNewStorageAlone(t *testing.T) {
	scenario(t, 4, func(t *testing.T, w *world) {
		m := w.StartOn(3)
		w.MustCommit(m, 1, "x")
		other := w.MustCommit(w.Disks[3], 1, "only here")
		err := w.recoverDuringReplacement(m, raidstorage.Backend{Open: w.Opener(3)}, raidstorage.RecoverOptions{Rollback: true})
		mirrorfixture.WantErr[*raidstorage.InvalidError](t, "RecoverWith", err)
		if last, err := w.Disks[3].LastTID(t.Context()); err != nil || last != other {
			t.Errorf("the new storage ends at %v, want %v: %v", last, other, err)
		}
	})
}

// A file cannot be opened twice, even under a new identity, so the old storage is closed first.
func TestReplacementWithTheSameFileClosesTheOldStorageFirst(t *testing.T) {
	t.Parallel()
	for link, auto := range []raidstorage.AutoRecover{raidstorage.AutoRecoverOn, raidstorage.AutoRecoverOff} {
		d := newDisks(t, 2)
		path := d.file(1)
		if link == 1 { // another name of the same file
			path = filepath.Join(t.TempDir(), "Data.fs")
			if err := errors.Join(os.Symlink(d.file(1), path), os.Symlink(filepath.Join(d.dirs[1], "blobs"), filepath.Join(filepath.Dir(path), "blobs"))); err != nil {
				t.Fatal(err)
			}
		}
		m := replaced(t, d, path, auto)
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		if err := m.Recover(ctx, "b2"); err != nil {
			t.Fatal(err)
		}
		wantStates(t, m, "b1", "b2")
		if is := m.Status().Membership.Identities["b2"]; is != "renamed" {
			t.Errorf("b2 is still %s", is)
		}
	}
}

// If another owner has the new file open, the current storage is kept.
func TestReplacementWithALockedFileKeepsTheOldStorage(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 2)
	path := filepath.Join(t.TempDir(), "Data.fs")
	other, err := filestorage.Open(t.Context(), path, filestorage.Options{})
	if err != nil {
		t.Fatal(err)
	}
	m := replaced(t, d, path, raidstorage.AutoRecoverOff)
	if err := m.Recover(t.Context(), "b2"); err == nil {
		t.Error("a file that is in use was taken")
	}
	wantStates(t, m, "b1", "b2")
	if err := other.Close(); err != nil {
		t.Fatal(err)
	}
	if err := m.Recover(t.Context(), "b2"); err != nil {
		t.Error(err)
	}
	wantStates(t, m, "b1", "b2")
}

// Once a replaced backend no longer counts as in sync, its old storage is not kept until the new
// one is ready. Recovery or replication targets the new storage.
func TestReplacedBackendThatLeavesTheInSyncSetSwitchesStorage(t *testing.T) {
	t.Parallel()
	for what, takeOut := range map[string]func(t *testing.T, m *raidstorage.Mirror) error{
		"disabled": func(t *testing.T, m *raidstorage.Mirror) error { return m.Disable(t.Context(), "b2", "maintenance") },
		"demoted":  func(t *testing.T, m *raidstorage.Mirror) error { return m.Demote(t.Context(), "b2") },
	} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			d := newDisks(t, 2)
			m := replaced(t, d, filepath.Join(t.TempDir(), "Data.fs"), raidstorage.AutoRecoverOff)
			if is := m.Status().Backends[1].Successor; is == "" {
				t.Error("the status does not show the new storage as the successor")
			}
			if err := takeOut(t, m); err != nil {
				t.Fatal(err)
			}
			if err := m.Recover(t.Context(), "b2"); err != nil {
				t.Fatal(err)
			}
			s := m.Status()
			if is := s.Membership.Identities["b2"]; is != "renamed" || s.Backends[1].Successor != "" {
				t.Errorf("b2 is still %s, and its successor %q", is, s.Backends[1].Successor)
			}
		})
	}
}
