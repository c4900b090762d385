package mirrortests

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// stateDisk is a mirror of two backends whose state directory is below the directory disk.
type stateDisk struct {
	*world
	m           *raidstorage.Mirror
	disk, state string
}

const storedReferrers = `{"other":{}}`

func withStateDisk(t *testing.T, f func(t *testing.T, s *stateDisk)) {
	scenario(t, 2, func(t *testing.T, w *world) {
		s := &stateDisk{world: w, disk: filepath.Join(t.TempDir(), "disk")}
		s.state = filepath.Join(s.disk, "var", "state")
		w.Config.Membership, w.Config.StateDir = nil, s.state
		s.m = w.Start()
		w.MustCommit(s.m, 0, "root")
		book, _ := s.m.Notebook()
		s.must(book.WriteNote(t.Context(), "referrers", json.RawMessage(storedReferrers)), s.m.Close())
		s.m = w.Start() // which does not read that note
		w.MustCommit(s.m, 1, "before")
		s.idle()
		f(t, s)
	})
}

func (s *stateDisk) must(errs ...error) {
	s.T.Helper()
	testutil.Must(s.T, errs...)
}

// exchangeDisk moves the disk to the suffix .old, and leaves one with only the parent of the state directory.
func (s *stateDisk) exchangeDisk() error {
	return errors.Join(os.Rename(s.disk, s.disk+".old"), os.MkdirAll(filepath.Dir(s.state), 0o700))
}

func (s *stateDisk) file(name string) string {
	text, _ := os.ReadFile(filepath.Join(s.state, name))
	return string(text)
}

// idle lets simulated time pass, until the checkpoint is saved and the reserved tids have run out.
func (s *stateDisk) idle() {
	time.Sleep(time.Minute)
	synctest.Wait()
}

func (s *stateDisk) commitLater(oid raidstorage.OID) error {
	s.idle()
	_, err := mirrorfixture.Commit(s.m, oid, "later")
	return err
}

func (s *stateDisk) wantRefused(cause string) {
	s.T.Helper()
	if err := s.commitLater(2); err == nil || !strings.Contains(err.Error(), cause) {
		s.T.Fatalf("commit: got %v, want a refusal with %q", err, cause)
	}
	mirrorfixture.WantData(s.T, s.m, 1, "before")
}

// wantRecreated checks that the mirror commits and holds the lock, and that its next start misses nothing.
func (s *stateDisk) wantRecreated(inSync ...string) {
	t := s.T
	t.Helper()
	id := s.m.Status().Membership.Mirror
	s.must(s.commitLater(2))
	oids, err := s.m.NewOIDs(t.Context(), 1)
	s.must(err)
	_, err = raidstorage.OpenFileRegister(s.state)
	mirrorfixture.WantErr[*raidstorage.InvalidError](t, "open the directory of the running mirror", err)
	s.must(s.m.Close())

	stored, err := raidstorage.OpenFileRegister(s.state)
	s.must(err)
	marks, marksErr := stored.Reserve(t.Context(), raidstorage.Marks{}, raidstorage.Marks{})
	note, noteErr := stored.ReadNote(t.Context(), "referrers")
	s.must(marksErr, noteErr, stored.Close())
	if marks.OID < oids[0] || string(note) != storedReferrers {
		t.Errorf("after oid %v, the marks are %+v and the referrers %s", oids[0], marks, note)
	}
	record := s.Start().Status().Membership
	if record.Mirror != id || strings.Join(record.InSync, " ") != strings.Join(inSync, " ") {
		t.Errorf("mirror %s has restarted as %s, with %v in sync", id, record.Mirror, record.InSync)
	}
}

// Without rule F5: the disk of B2 and the state directory is replaced. Commits fail for ever, or the mirror stores an
// empty record in the new directory, and fails B1.
func TestLostStateDirectoryIsRecreated(t *testing.T) {
	t.Parallel()
	for name, lose := range map[string]func(*stateDisk) error{
		"gone":        func(s *stateDisk) error { return os.RemoveAll(s.disk) },
		"empty":       func(s *stateDisk) error { return errors.Join(os.RemoveAll(s.disk), os.MkdirAll(s.state, 0o755)) },
		"only record": func(s *stateDisk) error { return os.Remove(s.state + "/membership.json") },
		"only lock":   func(s *stateDisk) error { return os.Remove(s.state + "/lock") },
		"copied": func(s *stateDisk) error {
			return errors.Join(os.Rename(s.disk, s.disk+".old"), os.CopyFS(s.disk, os.DirFS(s.disk+".old")))
		},
	} {
		t.Run(name, func(t *testing.T) {
			withStateDisk(t, func(t *testing.T, s *stateDisk) {
				_, err := s.m.NewOIDs(t.Context(), 1)
				s.must(err, lose(s))
				s.SetDown(true, "b2")
				s.Backend("b2").CutOff()
				s.wantRecreated("b1")
			})
		})
	}
}

func TestRecoverFillsANewDiskAsSoonAsTheStateDirectoryIsBack(t *testing.T) {
	withStateDisk(t, func(t *testing.T, s *stateDisk) {
		s.must(s.m.Close())
		open := s.Config.Backends[1].Open
		var isEmpty atomic.Bool
		s.Config.Backends[1].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			if isEmpty.Load() && storage.MustExist(ctx) {
				return nil, fs.ErrNotExist
			}
			return open(ctx)
		}
		s.m = s.Start()
		s.idle()
		isEmpty.Store(true)
		s.must(os.RemoveAll(s.disk), os.WriteFile(s.disk, nil, 0o600))
		s.Backend("b2").CutOff()
		s.wantRefused("cannot recreate state directory")
		s.idle()
		s.must(os.Remove(s.disk), s.m.Recover(t.Context(), "b2"))
		isEmpty.Store(false)
		s.wantRecreated("b1", "b2")
	})
}

func TestStateDirectoryIsNotRecreatedUnderAnotherLock(t *testing.T) {
	withStateDisk(t, func(t *testing.T, s *stateDisk) {
		s.must(os.RemoveAll(s.disk))
		other, err := raidstorage.OpenFileRegister(s.state)
		s.must(err)
		s.wantRefused("another process holds its lock")
		if text := s.file("membership.json") + s.file("marks.json"); text != "" {
			t.Errorf("the mirror has written %s", text)
		}
		s.must(other.Close())
		s.wantRecreated("b1", "b2")
	})
}

func TestOlderRecordIsNeitherAdoptedNorOverwritten(t *testing.T) {
	t.Parallel()
	for name, putBack := range map[string]func(s *stateDisk, old string) error{
		"disk": func(s *stateDisk, old string) error { return errors.Join(os.RemoveAll(s.disk), os.Rename(old, s.disk)) },
		"file": func(s *stateDisk, old string) error {
			return os.Rename(old+"/var/state/membership.json", s.state+"/membership.json")
		},
	} {
		t.Run(name, func(t *testing.T) {
			withStateDisk(t, func(t *testing.T, s *stateDisk) {
				s.must(s.exchangeDisk(), s.m.Disable(t.Context(), "b2", "failed"), putBack(s, s.disk+".old"))
				files := func() string { return s.file("membership.json") + s.file("marks.json") + s.file("acknowledged.json") }
				before := files()
				s.wantRefused("another membership record")
				if files() != before {
					t.Errorf("the old directory has changed from %s to %s", before, files())
				}
				s.must(os.Rename(s.state+"/membership.json", s.state+"/membership.json.other")) // as the error says
				s.wantRecreated("b1")
			})
		})
	}
}

func TestDirectoryOfAnotherMirrorIsLeftToIt(t *testing.T) {
	withStateDisk(t, func(t *testing.T, s *stateDisk) {
		s.must(os.RemoveAll(s.disk))
		for epoch := range uint64(2) {
			other, err := raidstorage.OpenFileRegister(s.state)
			s.must(err)
			s.must(other.CompareAndSet(t.Context(), raidstorage.Membership{Epoch: epoch + 1, Mirror: "other"}), other.Close())
			s.wantRefused("another membership record")
		}
	})
}

// The record need not change while the old disk is away.
func TestOlderMarksAreNotAdopted(t *testing.T) {
	withStateDisk(t, func(t *testing.T, s *stateDisk) {
		s.must(s.exchangeDisk())
		_, err := s.m.NewOIDs(t.Context(), 10)
		s.must(err, os.RemoveAll(s.disk), os.Rename(s.disk+".old", s.disk))
		s.wantRecreated("b1", "b2")
	})
}

func TestStateDirectoryBehindALinkIsRecreated(t *testing.T) {
	withStateDisk(t, func(t *testing.T, s *stateDisk) {
		s.Config.StateDir = s.disk + ".link"
		s.must(s.m.Close(), os.Symlink(s.state, s.Config.StateDir))
		s.m = s.Start()
		s.idle()
		s.must(os.RemoveAll(s.disk))
		s.wantRecreated("b1", "b2")
	})
}

func wantMissingPath(t testing.TB, path string) {
	t.Helper()
	if _, err := os.Lstat(path); !errors.Is(err, fs.ErrNotExist) {
		t.Fatalf("%s was created: %v", path, err)
	}
}

// The command mv would move the site into a new directory of its old name.
func TestRenamedSiteCanBeRenamedBack(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(*stateDisk) error{
		"it returns":         func(s *stateDisk) error { return os.Rename(s.disk+".old", s.disk) },
		"it keeps that name": func(s *stateDisk) error { return os.MkdirAll(filepath.Dir(s.state), 0o700) }, // as the error says
		"it is deleted":      func(s *stateDisk) error { return os.RemoveAll(s.disk + ".old") },
	} {
		t.Run(name, func(t *testing.T) {
			withStateDisk(t, func(t *testing.T, s *stateDisk) {
				s.must(os.Rename(s.disk, s.disk+".old"))
				s.wantRefused("was renamed")
				wantMissingPath(t, s.disk)
				s.must(end(s))
				s.wantRecreated("b1", "b2")
			})
		})
	}
}

func TestDeploymentThatExchangesDirectoriesIsNoMistakenRename(t *testing.T) {
	withStateDisk(t, func(t *testing.T, s *stateDisk) {
		s.must(os.Rename(s.disk, s.disk+".previous"), os.Mkdir(s.disk, 0o700))
		s.must(s.commitLater(3))

		s.must(os.Rename(s.disk+"/var", s.disk+"/var.old")) // the new release is protected like the first
		s.wantRefused("was renamed")
		s.must(os.Rename(s.disk+"/var.old", s.disk+"/var"))
		s.wantRecreated("b1", "b2")
	})
}

func TestStateDirectoryFollowsADeployment(t *testing.T) {
	t.Parallel()
	for name, deploy := range map[string]func(s *stateDisk, current, release string){
		"the old release stays": func(s *stateDisk, current, release string) {
			s.must(os.Remove(current), os.Symlink(release, current))
		},
		"the old release is renamed": func(s *stateDisk, current, release string) {
			s.must(os.Remove(current), os.Symlink(release, current), os.Rename(s.disk, s.disk+".old"))
		},
		"the link is missing for a while": func(s *stateDisk, current, release string) {
			s.must(os.Remove(current))
			s.wantRefused("cannot recreate state directory")
			wantMissingPath(s.T, current)
			s.must(os.Symlink(release, current))
		},
	} {
		t.Run(name, func(t *testing.T) {
			withStateDisk(t, func(t *testing.T, s *stateDisk) {
				current := filepath.Join(t.TempDir(), "current")
				s.state = filepath.Join(current, "var", "state")
				s.Config.StateDir = s.state
				s.must(s.m.Close(), os.Symlink(s.disk, current))
				s.m = s.Start()
				s.idle()
				deploy(s, current, t.TempDir())
				s.wantRecreated("b1", "b2")
			})
		})
	}
}

func TestHugeStateFileIsRefusedByName(t *testing.T) {
	withStateDisk(t, func(t *testing.T, s *stateDisk) {
		s.must(s.m.Close(), os.Truncate(s.state+"/marks.json", 1<<30))
		_, err := raidstorage.Open(t.Context(), s.Config)
		if err == nil || !strings.Contains(err.Error(), s.state+"/marks.json") || !strings.Contains(err.Error(), "larger than 64 MiB") {
			t.Errorf("Open: %v", err)
		}
	})
}
