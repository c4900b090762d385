//go:build long

package staging

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/placement"
	"github.com/zeoraid/raidstorage/internal/server/restoring/transfer"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestInstallSurvivesACrashAtEveryStep(t *testing.T) {
	for _, shape := range []string{"plain", "other disks", "missing", "damaged", "lawn"} {
		t.Run(shape, func(t *testing.T) {
			t.Parallel()
			for steps := 1; crashInstall(t, shape, steps); steps++ {
			}
		})
	}
}

// crashInstall reports whether the installation had that many steps.
func crashInstall(t *testing.T, shape string, steps int) (crashed bool) {
	ctx, s, source := t.Context(), newSite(t), newSite(t)
	if shape == "lawn" {
		testutil.Must(t, errors.Join(s.db.Close(), os.WriteFile(filepath.Join(s.BlobDir, ".layout"), []byte("lawn"), 0o600)))
		s.open()
	}
	s.add(3)
	at, old, place := source.add(2), contents(t, s.live()), s.db.BlobPlace().ID
	testutil.Must(t, errors.Join(s.db.Close(), os.WriteFile(s.Path+placement.MarkerSuffix, nil, 0o600)))
	rename, target := os.Rename, filepath.Join(t.TempDir(), "real.fs")
	switch shape {
	case "missing":
		testutil.Must(t, os.Remove(s.Path))
	case "damaged":
		testutil.Must(t, os.WriteFile(s.Path, []byte("not a database"), 0o600))
	case "other disks":
		testutil.Must(t, errors.Join(os.Rename(s.Path, target), os.Symlink(target, s.Path)))
		rename = func(from, to string) error {
			for _, disk := range []string{s.BlobDir, target} {
				if strings.HasPrefix(from, disk) != strings.HasPrefix(to, disk) {
					return syscall.EXDEV
				}
			}
			return os.Rename(from, to)
		}
	}
	s.mustStage(source.live(), at)
	func() {
		defer func() {
			if crashed = steps == 0; crashed {
				_ = recover()
			}
		}()
		_, err := (&installer{Backend: s.Backend, rename: rename, step: func() {
			if steps--; steps == 0 {
				panic("crash")
			}
		}}).run(ctx)
		testutil.Must(t, err)
	}()
	if crashed {
		_, err := filestorage.Backend("a", s.Path, filestorage.Options{BlobDir: s.BlobDir}).Open(ctx)
		wantError(t, err, "has not finished")
		wantError(t, s.Discard(), "has not finished")
		if last, err := s.Staged(ctx); last != at {
			t.Fatalf("staged %v, %v", last, err)
		}
		s.mustStage(source.live(), at)
	}
	saved, err := (&installer{Backend: s.Backend, rename: rename, step: func() {}}).run(ctx)
	testutil.Must(t, err)
	if (saved == s.Path+".tr0") != (crashed && shape != "missing") {
		t.Fatalf("saved %q", saved)
	}
	wantContents(t, s.live(), contents(t, source.live()))
	if shape != "missing" && shape != "damaged" {
		wantContents(t, s.saved(0), old)
	}
	for path, want := range map[string]bool{
		s.stagingDir(): false, s.stagedBlobDir(): false, s.Path + placement.MarkerSuffix: false, s.Path + ".index": true, s.Path + ".tr0.blobs": true,
		target: shape == "other disks", filepath.Join(s.BlobDir, "0x65"): shape == "lawn",
	} {
		if osfile.Exists(path) != want {
			t.Fatalf("%s exists: %v", path, !want)
		}
	}
	if s.open(); s.db.BlobPlace().ID != place {
		t.Fatal("the blob directory has lost its id")
	}
	return crashed
}

func TestStageResumesOnlyTheSameHistory(t *testing.T) {
	s, a, b := newSite(t), newSite(t), newSite(t)
	early, endA, endB := a.add(1), a.add(2), b.add(2)
	interrupt := func() {
		testutil.Must(t, s.Discard())
		j := job(a.live(), endA)
		j.BeforePublish = func() error { return context.Canceled }
		_, err := s.Stage(t.Context(), j)
		wantError(t, err, "canceled")
		if last, err := s.Staged(t.Context()); last != 0 || err != nil {
			t.Fatalf("staged %v, %v", last, err)
		}
	}
	interrupt()
	if result := s.mustStage(a.live(), endA); result.Transactions != 0 {
		t.Errorf("copied again: %+v", result)
	}
	again := job(a.live(), endA)
	again.Progress = func(transfer.Result) { t.Error("complete data was not reused") }
	_, err := s.Stage(t.Context(), again)
	testutil.Must(t, err)
	interrupt()
	s.mustStage(a.live(), early)
	interrupt()
	s.mustStage(b.live(), endB)
	if saved := s.restore(a.live(), endA); saved != "" {
		t.Errorf("an empty backend was saved as %s", saved)
	}
	wantContents(t, s.live(), contents(t, a.live()))
}
