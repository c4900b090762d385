//go:build long && linux

package staging

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/internal/disk/savedlog"
	"github.com/zeoraid/raidstorage/internal/testkit/fsynctest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// After a crash, the journal must not claim a phase whose changes were lost.
func TestEachPhaseOfAnInstallationIsDurableBeforeTheJournalAdvances(t *testing.T) {
	fsynctest.Run(t, func(disk *fsynctest.Disk) {
		s := newSite(t)
		at := s.add(1)
		s.add(1)
		testutil.Must(t, s.db.Close())
		disk.Watch(filepath.Dir(s.Path))
		s.mustStage(s.live(), at)
		disk.WantDurable("*.lock")

		disk.Watch(filepath.Dir(s.Path))
		in := &installer{Backend: s.Backend, rename: os.Rename}
		begun := -1
		in.step = func() {
			if in.Phase > begun {
				begun = in.Phase
				disk.WantDurable("*.lock")
			}
		}
		_, err := in.run(t.Context())
		testutil.Must(t, err)
		disk.WantOrder("create Data.fs.installing", "create Data.fs.tr0", "create Data.fs.rewritten", "create Data.fs", "remove Data.fs.installing")
		disk.WantDurable("*.lock")
	})
}

// In an installation on one disk, the journal's own fsync would cover for these.
func TestEachStepOfAnInstallationIsDurable(t *testing.T) {
	fsynctest.Run(t, func(disk *fsynctest.Disk) {
		in := &installer{rename: os.Rename, step: func() {}}
		for name, step := range map[string]func(from, to string) error{
			"move":       in.move,
			"move blobs": func(from, to string) error { return in.moveBlobs(filepath.Dir(from), filepath.Dir(to)) },
			"copy":       copyFile,
			"link":       symlink,
			"remove":     func(from, _ string) error { return remove(from) },
			"directory":  func(_, to string) error { return makeDir(filepath.Join(to, "below"), 0o700) },
			"note":       func(from, _ string) error { return savedlog.WriteNote(from, savedlog.Note{Size: 1}) },
			"mark":       func(from, _ string) error { return savedlog.MarkReplacedBlobs(from) },
		} {
			t.Log(name)
			from, to := filepath.Join(t.TempDir(), "0x00"), filepath.Join(t.TempDir(), "0x00")
			testutil.Must(t, os.WriteFile(from, []byte("contents"), 0o600))
			disk.Watch(filepath.Dir(filepath.Dir(from))) // it contains both
			testutil.Must(t, step(from, to))
			disk.WantDurable()
		}
	})
}
