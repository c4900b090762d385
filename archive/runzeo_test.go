package archive_test

import (
	"os"
	"testing"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/runzeofile"
)

func TestLostBlobWithTwoRecordsCountsOnce(t *testing.T) {
	t.Parallel()
	s, dir := newSite(t, archive.Options{}), t.TempDir()
	s.ok(os.Remove(runzeofile.Write(t, dir+"/Data.fs", dir+"/blobs")))
	db, err := filestorage.Open(t.Context(), dir+"/Data.fs", filestorage.Options{BlobDir: dir + "/blobs"})
	s.ok(err)
	defer db.Close()
	ar := s.archiver()
	s.ok(ar.Sync(t.Context(), archive.Source{Storage: db}))
	s.count("lost blobs in the status", int(ar.Status().LostBlobs), 1)
	report, err := s.open().Verify(t.Context(), archive.VerifyOptions{Full: true, Source: db})
	if err != nil || report.LostBlobs != 1 || report.Blobs != 1 {
		t.Errorf("Verify = %+v, %v", report, err)
	}
}
