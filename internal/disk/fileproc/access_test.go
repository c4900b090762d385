//go:build unix

package fileproc_test

import (
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/disk/fileproc"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// otherGroup returns a group that this user can give to a file, if possible not the default one.
func otherGroup() int {
	if os.Geteuid() == 0 {
		return 4242
	}
	groups, _ := os.Getgroups()
	for _, group := range groups {
		if group != os.Getegid() {
			return group
		}
	}
	return os.Getegid()
}

func wantAccess(t *testing.T, path string, perm fs.FileMode, group int) {
	t.Helper()
	info, err := os.Stat(path)
	testutil.Must(t, err)
	if got := int(info.Sys().(*syscall.Stat_t).Gid); info.Mode().Perm() != perm || got != group {
		t.Errorf("%s has mode %v and group %d, want %v and %d", path, info.Mode(), got, perm, group)
	}
}

func TestNewFilesOfAnArchiveFollowItsHeaderUnderAnyUmask(t *testing.T) {
	defer syscall.Umask(syscall.Umask(0))
	for _, umask := range []int{0, 0o077} {
		syscall.Umask(umask)
		for _, p := range []*fileproc.Process{nil, newProcess(t)} {
			root := filepath.Join(t.TempDir(), "site")
			store, header := newStore(p, root), filepath.Join(root, "archive.json")
			_, err := archive.Init(t.Context(), store, archive.Options{})
			info, statErr := os.Stat(root)
			testutil.Must(t, err, statErr)
			group := int(info.Sys().(*syscall.Stat_t).Gid)
			put := func(top string, filePerm, dirPerm fs.FileMode) {
				t.Helper()
				testutil.Must(t, store.Put(t.Context(), top+"/dir/file", strings.NewReader("x"), 1))
				wantAccess(t, filepath.Join(root, top), dirPerm, group)
				wantAccess(t, filepath.Join(root, top, "dir"), dirPerm, group)
				wantAccess(t, filepath.Join(root, top, "dir/file"), filePerm, group)
			}
			wantAccess(t, header, 0o600, group)
			put("private", 0o600, 0o700)

			group = otherGroup()
			copies, _ := filepath.Glob(filepath.Join(root, "header/*"))
			for _, file := range append(copies, header) {
				testutil.Must(t, os.Chown(file, -1, group), os.Chmod(file, 0o640))
			}
			testutil.Must(t, os.Remove(filepath.Join(root, ".tmp"))) // as in a copy of the archive
			put("shared", 0o640, 0o750)
			wantAccess(t, filepath.Join(root, ".tmp"), 0o750, group)
			testutil.Must(t, os.Chmod(header, 0o555))
			put("write-protected", 0o644, 0o755)
			testutil.Must(t, os.Remove(header))
			put("lost", 0o640, 0o750)
		}
	}
}

// observedStore returns a store in root that calls before ahead of the calls for an incomplete file.
func observedStore(t *testing.T, root string, before func(call, file string) error) archive.Store {
	return newStore(fileproc.Intercepted(t, func(call, path string) syscall.Errno {
		if filepath.Dir(path) == filepath.Join(root, ".tmp") {
			if err := before(call, path); err != nil {
				t.Error(err)
			}
		}
		return 0
	}), root)
}

// With the option umask=000, sshfs shows every file with the mode 777, and passes chmod on.
func TestArchiveStaysPrivateOnAMountThatShowsOtherModes(t *testing.T) {
	const shown = 0o777
	root := t.TempDir()
	_, err := archive.Init(t.Context(), archive.Dir(root), archive.Options{})
	testutil.Must(t, err, os.Chmod(filepath.Join(root, "archive.json"), shown), os.Remove(filepath.Join(root, ".tmp")))
	var actual fs.FileMode // while the file has the shown mode
	store := observedStore(t, root, func(call, file string) error {
		if actual != 0 {
			err := os.Chmod(file, actual)
			actual = 0
			return err
		}
		info, err := os.Stat(file)
		if err != nil || call != "lstat" {
			return err
		}
		actual = info.Mode()
		return os.Chmod(file, shown)
	})
	testutil.Must(t, putText(t, store, "log/file", "x"))
	for name, want := range map[string]fs.FileMode{".tmp": 0o700, "log": 0o700, "log/file": 0o600} {
		info, err := os.Stat(filepath.Join(root, name))
		testutil.Must(t, err)
		if got := info.Mode().Perm(); got != want {
			t.Errorf("%s has mode %v, want %v", name, got, want)
		}
	}
}

// On rclone mount, the upload would stall for 5 s.
func TestUploadSetsNoModeOfAnOpenFile(t *testing.T) {
	var calls []string
	store := observedStore(t, t.TempDir(), func(call, _ string) error {
		if call == "close" || call == "set access" {
			calls = append(calls, call)
		}
		return nil
	})
	testutil.Must(t, putText(t, store, "archive.json", "{}"))
	if want := []string{"close", "set access"}; !slices.Equal(calls, want) {
		t.Errorf("got the calls %q, want %q", calls, want)
	}
}

func TestArchiverWarnsOnceIfTheGroupOfTheHeaderCannotReadNewFiles(t *testing.T) {
	type test struct {
		name            string
		header, file    fs.FileMode
		group, warnings int
	}
	shared, own := otherGroup(), os.Getegid()
	tests := []test{
		{"private", 0o600, 0o700, own, 0},
		{"shared", 0o640, 0o640, shared, 0},
		{"fixed mode", 0o770, 0o770, shared, 0},
		{"public", 0o644, 0o644, own, 0},
		{"mode refused", 0o640, 0o600, shared, 1},
	}
	if shared != own {
		tests = append(tests, test{"group refused", 0o640, 0o640, own, 1})
	}
	for _, tt := range tests {
		var log strings.Builder
		root := t.TempDir()
		header := filepath.Join(root, "archive.json")
		_, err := archive.Init(t.Context(), archive.Dir(root), archive.Options{})
		testutil.Must(t, err, os.Chown(header, -1, shared), os.Chmod(header, tt.header))
		store := observedStore(t, root, func(_, file string) error { // like a file system that ignores chown and chmod
			return errors.Join(os.Chown(file, -1, tt.group), os.Chmod(file, tt.file))
		})
		_, err = archive.NewArchiver(store, archive.Config{Logger: slog.New(slog.NewTextHandler(&log, nil))})
		testutil.Must(t, err)
		for _, key := range []string{"a", "b"} {
			testutil.Must(t, putText(t, store, key, "x"))
		}
		if got := log.String(); strings.Count(got, "\n") != tt.warnings || strings.Count(got, "hint=") != tt.warnings {
			t.Errorf("%s: want %d warnings with a hint, got %q", tt.name, tt.warnings, got)
		}
	}
}

func TestSetAccessFollowsNoLink(t *testing.T) {
	file := filepath.Join(t.TempDir(), "file")
	testutil.Must(t, os.WriteFile(file, nil, 0o600), os.Symlink(file, file+".link"))
	p := newProcess(t)
	info, err := p.Stat(file)
	testutil.Must(t, err)
	if p.SetAccess(file+".link", info.Owner, 0o644) == nil {
		t.Error("the link was accepted")
	}
	wantAccess(t, file, 0o600, info.Owner.Group)
}
