package transfer

import (
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/testkit/runzeofile"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestBlobWithTwoRecordsCountsOnce(t *testing.T) {
	const size = runzeofile.OldSize + runzeofile.LiveSize
	dir := t.TempDir()
	source := file(dir, "db")
	runzeofile.Write(t, source.Target, source.BlobDir)
	store := archive.Dir(filepath.Join(dir, "archive"))
	_, err := archive.Init(t.Context(), store, archive.Options{})
	testutil.Must(t, err)
	archived := location.Location{Kind: location.Archive, Target: store.Name()}
	for _, job := range []Job{newJob(source, file(dir, "copy")), newJob(source, archived), newJob(archived, file(dir, "restored"))} {
		if r, err := Run(t.Context(), job); err != nil || r.Blobs != 2 || r.Bytes < size || r.Bytes > size+1000 {
			t.Errorf("copy from %v to %v = %+v, %v", job.Source, job.Dest, r, err)
		}
	}
}
