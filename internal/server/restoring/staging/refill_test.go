package staging

import (
	"os"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

func TestStagingLinksThePrivateBlobsOfItsOwnBackend(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	at := s.add(1)
	s.mustStage(s.live(), at)
	_, live := blobdir.Find([]string{s.BlobDir}, s.next, at)
	if _, staged := blobdir.Find([]string{s.stagedBlobDir()}, s.next, at); !os.SameFile(live, staged) {
		t.Errorf("the blob with the mode %v was copied", live.Mode())
	}
}

func TestSpaceOfARefillCountsWhatTheBackendLacks(t *testing.T) {
	t.Parallel()
	const mega = 1 << 20
	s := newSite(t)
	first, live, cut := s.add(1), s.add(1), s.add(1)
	testutil.Must(t, s.db.TruncateAfter(t.Context(), live, cut))
	blob := func(dir string, oid storage.OID, tid storage.TID) [][3]uint64 {
		path, _ := blobdir.Find([]string{dir}, oid, tid)
		testutil.Must(t, os.Chmod(path, 0o600))
		testutil.Must(t, os.Truncate(path, mega))
		return [][3]uint64{{uint64(oid), uint64(tid), mega}}
	}
	inUse, saved := blob(s.BlobDir, s.next-1, live), blob(s.Path+".tr0.blobs", s.next, cut)
	for name, test := range map[string]struct {
		refills []Refill
		megas   int64
	}{
		"a live blob":              {[]Refill{{Blobs: inUse}}, 0},
		"a saved blob":             {[]Refill{{LastKept: first, Blobs: saved}}, 0},
		"a saved blob, staged":     {[]Refill{{Staged: true, Blobs: saved}}, 1},
		"another blob":             {[]Refill{{Blobs: [][3]uint64{{1, uint64(live), mega}}}}, 1},
		"a blob of another size":   {[]Refill{{Blobs: [][3]uint64{{inUse[0][0], inUse[0][1], 2 * mega}}}}, 2},
		"a longer log":             {[]Refill{{Log: 3 * mega}}, 3},
		"two backends of one disk": {[]Refill{{Log: mega}, {Log: mega, Staged: true}}, 2},
	} {
		var disks Disks
		for _, r := range test.refills {
			disks.Add(t.Context(), "backend a", s.Backend, s.db, &r)
		}
		with := func(free int64) string {
			return disks.shortage(func(string) (int64, int64, error) { return free, 1, nil })
		}
		if enough, short := with(test.megas*mega+2*blockSize), with(max(0, test.megas*mega-1)); enough != "" || !strings.Contains(short, "backend a") {
			t.Errorf("%s: with %d MiB: %q; with less: %q", name, test.megas, enough, short)
		}
	}
}
