//go:build unix

package daemon

import (
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/config"
)

func TestRestoreCreatesNoDirectoryForOtherUsers(t *testing.T) {
	defer syscall.Umask(syscall.Umask(0))
	for umask, want := range map[fs.FileMode]fs.FileMode{0o022: 0o750, 0o002: 0o770, 0o077: 0o700} {
		dir := filepath.Join(t.TempDir(), "var", "filestorage")
		if err := BecomeServer(&config.Config{Runner: config.Runner{Umask: &umask}}, []string{dir}); err != nil {
			t.Fatal(err)
		}
		for _, path := range []string{dir, filepath.Dir(dir)} {
			info, err := os.Stat(path)
			if err != nil {
				t.Fatal(err)
			}
			if got := info.Mode().Perm(); got != want {
				t.Errorf("with the umask %03o, %s has mode %v, want %v", umask, path, got, want)
			}
		}
	}
}
