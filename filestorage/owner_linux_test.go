package filestorage_test

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/filefixture"
)

// A backup may read the database through its group. With the server's group instead, other users
// could read the packed file and the backup could not.
func TestNewFilesInheritTheGroupOfTheDataFile(t *testing.T) {
	t.Parallel()
	path, group := place(t, "tree.fs", ""), 4321
	if os.Geteuid() != 0 {
		groups, err := os.Getgroups()
		if err != nil {
			t.Fatal(err)
		}
		group = append(groups, os.Getegid())[0]
	}
	fresh := filepath.Join(t.TempDir(), "Data.fs")
	err := errors.Join(os.Chown(path, -1, group), os.Chmod(path, 0o640), os.Chmod(filepath.Dir(fresh), 0o777))
	for _, dir := range []string{filepath.Dir(path), filepath.Dir(fresh)} {
		err = errors.Join(err, os.Chmod(filepath.Dir(dir), 0o755))
	}
	if err != nil {
		t.Fatal(err)
	}
	err = asUserOf(group, func() error {
		_, err := filestorage.Recover(t.Context(), path, fresh, filestorage.InspectOptions{})
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	if got := int(stat(t, fresh).Sys().(*syscall.Stat_t).Gid); got != group {
		t.Errorf("the new file belongs to group %d, want %d", got, group)
	}
}

var asUserOf = filefixture.AsUserOf
