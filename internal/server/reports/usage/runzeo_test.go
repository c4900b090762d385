package usage_test

import (
	"os"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/server/reports/usage"
	"github.com/zeoraid/raidstorage/internal/testkit/runzeofile"
)

func TestBlobWithTwoRecordsCountsOnce(t *testing.T) {
	t.Parallel()
	const old, live = runzeofile.OldSize, runzeofile.LiveSize
	dir := t.TempDir()
	path := runzeofile.Write(t, dir+"/Data.fs", dir+"/blobs")
	s := must(filestorage.Open(t.Context(), dir+"/Data.fs", filestorage.Options{BlobDir: dir + "/blobs"}))
	defer s.Close()
	r := scan(t, s, usage.Options{})
	if r.Total.LiveBlobBytes != live || r.Total.OldBlobBytes != old || r.Packs[0].BlobBytes != old {
		t.Errorf("the total is %+v, and the pack %+v", r.Total, r.Packs[0])
	}
	if r.Days[0].BlobBytes != old+live || r.LargestTransactions[0].BlobBytes != live {
		t.Errorf("the growth is %+v, and the largest transaction %+v", r.Days, r.LargestTransactions[0])
	}
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	if missing := scan(t, s, usage.Options{}).MissingBlobs; missing != 1 {
		t.Errorf("%d blobs are missing, want 1", missing)
	}
}
