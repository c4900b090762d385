package staging

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// The other server has started after the preview (rule K10).
func TestInstallLeavesTheBlobsOfAnotherOpenStorage(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	at, last := s.add(1), s.add(1)
	s.mustStage(s.live(), at)
	testutil.Must(t, s.db.Close())
	other, err := filestorage.Open(t.Context(), filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{BlobDir: s.BlobDir})
	testutil.Must(t, err)
	_, err = s.Install(t.Context())
	wantError(t, err, "another storage has the blob directory")
	_, err = os.Stat(filepath.Join(s.BlobDir, blobdir.File(blobdir.Bushy, s.next, last)))
	testutil.Must(t, err)
	testutil.Must(t, other.Close())
	s.open() // the refusal has left the backend usable
}
