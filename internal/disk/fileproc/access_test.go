//go:build unix

package fileproc_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/disk/fileproc"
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
	check(t, err)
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
			check(t, err, statErr)
			group := int(info.Sys().(*syscall.Stat_t).Gid)
			put := func(top string, filePerm, dirPerm fs.FileMode) {
				t.Helper()
				check(t, store.Put(t.Context(), top+"/dir/file", strings.NewReader("x"), 1))
				wantAccess(t, filepath.Join(root, top), dirPerm, group)
				wantAccess(t, filepath.Join(root, top, "dir"), dirPerm, group)
				wantAccess(t, filepath.Join(root, top, "dir/file"), filePerm, group)
			}
			wantAccess(t, header, 0o600, group)
			put("private", 0o600, 0o700)

			group = otherGroup()
			copies, _ := filepath.Glob(filepath.Join(root, "header/*"))
			for _, file := range append(copies, header) {
				check(t, os.Chown(file, -1, group), os.Chmod(file, 0o640))
			}
			put("shared", 0o640, 0o750)
			check(t, os.Chmod(header, 0o555))
			put("write-protected", 0o644, 0o755)
			check(t, os.Remove(header))
			put("lost", 0o640, 0o750)
		}
	}
}

func TestSetAccessFollowsNoLink(t *testing.T) {
	file := filepath.Join(t.TempDir(), "file")
	check(t, os.WriteFile(file, nil, 0o600), os.Symlink(file, file+".link"))
	p := newProcess(t)
	info, err := p.Stat(file)
	check(t, err)
	if p.SetAccess(file+".link", info.Owner, 0o644) == nil {
		t.Error("the link was accepted")
	}
	wantAccess(t, file, 0o600, info.Owner.Group)
}
