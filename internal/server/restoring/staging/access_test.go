//go:build unix

package staging

import (
	"io/fs"
	"os"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/internal/disk/savedlog"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

func wantPerm(t *testing.T, path string, want fs.FileMode) {
	t.Helper()
	info, err := os.Stat(path)
	testutil.Must(t, err)
	if got := info.Mode().Perm(); got != want {
		t.Errorf("%s has mode %v, want %v", path, got, want)
	}
}

// The parent of the blob directory may be all that keeps other users out.
func TestOtherUsersReadSavedBlobsOnlyIfTheyCanReadTheLog(t *testing.T) {
	defer syscall.Umask(syscall.Umask(0o022))
	for name, rollBack := range map[string]func(s *site, first, last storage.TID){
		"restore": func(s *site, first, _ storage.TID) { s.restore(s.live(), first) },
		"truncation": func(s *site, first, last storage.TID) {
			testutil.Must(s.t, s.db.TruncateAfter(s.t.Context(), first, last))
		},
	} {
		t.Run(name, func(t *testing.T) {
			for logPerm, want := range map[fs.FileMode]fs.FileMode{0o600: 0o750, 0o644: 0o755} {
				s := newSite(t)
				testutil.Must(t, os.Chmod(s.Path, logPerm))
				testutil.Must(t, os.Chmod(s.BlobDir, 0o755))
				rollBack(s, s.add(1), s.add(1))
				wantPerm(t, s.Path+".tr0"+savedlog.BlobsSuffix, want)
				wantPerm(t, s.BlobDir, 0o755)
			}
		})
	}
}
