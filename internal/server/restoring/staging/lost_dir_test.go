//go:build unix

package staging

import (
	"path/filepath"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestStagingRecreatesNoDataDirectoryForOtherUsers(t *testing.T) {
	defer syscall.Umask(syscall.Umask(0o022))
	source := newSite(t)
	lost := filepath.Join(t.TempDir(), "var")
	b := Backend{Path: filepath.Join(lost, "filestorage", "Data.fs"), BlobDir: filepath.Join(lost, "blobs"), UseUmask: true}
	_, err := b.Stage(t.Context(), job(source.live(), source.add(1)))
	testutil.Must(t, err)
	wantPerm(t, lost, 0o750)
	wantPerm(t, filepath.Dir(b.Path), 0o750)
	wantPerm(t, b.BlobDir, 0o755)
}
