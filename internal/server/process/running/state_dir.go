package running

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/disk/mounts"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/portablefs"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/state/statedir"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
)

// AwayFiles returns the backend files that existed when the mirror last ran and are now missing, possibly
// because their disks are not mounted. It works only on a standalone server.
func AwayFiles(m *config.Mirror) (paths []string) {
	if !statedir.HasRecord(m.StateDir) {
		return nil
	}
	r, err := raidstorage.OpenFileRegister(m.StateDir)
	if err != nil {
		return nil // opening the mirror reports the error
	}
	defer r.Close() // nothing was written
	record, err := r.Load(context.Background())
	for _, v := range m.Members {
		f, isFile := v.Kind.(*config.FileStorage)
		isRecorded := isFile && err == nil && record.Identities[v.Name] == config.BackendIdentity(v, m.StateDir)
		if isRecorded && !osfile.MayExist(f.Path) && !mounts.IsPoint(filepath.Dir(f.Path)) {
			paths = append(paths, f.Path)
		}
	}
	return paths
}

// makeStateDir creates the state directory if it is missing. The files in it get the permissions
// of its lock file.
func makeStateDir(m *config.Mirror) error {
	if !m.UseUmask {
		return makeDir(m.StateDir, 0o700)
	}
	if err := makeDir(m.StateDir, 0o777); err != nil {
		return err
	}
	lock, err := os.OpenFile(filepath.Join(m.StateDir, "lock"), os.O_CREATE|os.O_RDWR, 0o666)
	if err != nil {
		return err
	}
	return lock.Close()
}

// makeDir creates a directory and its missing parents with the given permissions, less the umask.
// Each is fsynced in its parent; otherwise a crash could lose what was fsynced below it.
func makeDir(path string, mode fs.FileMode) error {
	err := os.Mkdir(path, mode)
	if errors.Is(err, fs.ErrNotExist) {
		if err := makeDir(filepath.Dir(path), mode); err != nil {
			return err
		}
		err = os.Mkdir(path, mode)
	}
	if errors.Is(err, fs.ErrExist) {
		if info, statErr := os.Stat(path); statErr == nil && info.IsDir() {
			return nil
		}
	}
	if err != nil {
		return err
	}
	return portablefs.SyncDir(filepath.Dir(path))
}

// createBackendDir applies create-dir to a local backend. The state directory must exist.
func createBackendDir(m *config.Mirror, backend config.Storage) error {
	dir := config.DirToCreate(m, backend)
	if dir == "" {
		return nil
	}
	err, ended := config.WithDiskTimeout(func() error { return makeDir(dir, 0o750) })
	switch {
	case !ended:
		return fmt.Errorf("create directory %s of backend %s: its disk does not respond", dir, backend.Name)
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("create directory of backend %s: %w; mount its disk, and run as root: %s", backend.Name, err, InstallCommand(dir))
	case err != nil:
		return fmt.Errorf("create directory of backend %s: %w", backend.Name, err)
	}
	marker := config.CreatedMarker(m, backend.Name)
	if err := os.WriteFile(marker, nil, 0o600); err != nil {
		return fmt.Errorf("state-dir: %w", err)
	}
	return osfile.SyncParent(marker)
}

// InstallCommand returns the command line that creates dirs for the user of this process. Without a mode, it would open
// them to all users, even those that exist by then.
func InstallCommand(dirs ...string) string {
	options := []string{"-d", "-m", "750", "-o", strconv.Itoa(os.Geteuid())}
	return cmdline.Other("install", append(options, dirs...)...)
}
