//go:build long

package transfer

import (
	"errors"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// Without rule B15: A diverged staging file passes for the original, or a backup without blobs
// looks complete.
func TestRefreshReusesOnlyTheBlobsThatAreRight(t *testing.T) {
	forEachSource(t, plainBlobRecord, 8, func(t *testing.T, s *blobSite) {
		mustRun(t, s.job("old"))
		s.wantSent(t, 8)
		old := filepath.Join(s.dir, "old")
		create(t, file(s.dir, "old")) // as its server does
		replaceFile(t, s.path("old", 0), blobText(0)[1:]+"!")
		replaceFile(t, s.path("old", 1), blobText(1)[1:])
		replaceFile(t, s.path("old", 2), blobText(2)+"c")
		replaceFile(t, s.path("old", 3), blobText(4))
		testutil.Must(t, errors.Join(os.Remove(s.path("old", 4)), os.Mkdir(s.path("old", 4), 0o777)))
		replaceFile(t, filepath.Join(old, blobdir.File(blobdir.Lawn, 5, s.tids[5])), blobText(5))
		testutil.Must(t, os.Remove(s.path("old", 5)))
		stray := blobdir.File(blobdir.Bushy, 6, s.tids[7])
		replaceFile(t, filepath.Join(old, stray), "only in staging")
		s.add(t, 1)
		before := describeTree(t, old)

		r := mustRun(t, s.refresh("old", "new"))
		if r.Blobs != 9 || r.ReusedBlobs != 3 || r.ReusedBytes != 3*blobSize || r.TransferredBytes != 6*blobSize {
			t.Errorf("the refresh returned %+v", r)
		}
		s.wantSent(t, 6)
		if osfile.Exists(filepath.Join(s.dir, "new", stray)) || !maps.Equal(before, describeTree(t, old)) {
			t.Error("the new directory has a stray blob, or the old one has changed")
		}
		testutil.Must(t, os.RemoveAll(old))
		s.wantBlobs(t, "new")

		if r := mustRun(t, s.refresh("new", "newer")); r.ReusedBlobs != 9 || r.TransferredBytes != 0 {
			t.Errorf("the second refresh returned %+v", r)
		}
		s.wantSent(t, 0)
		s.wantBlobs(t, "newer")
	})
}

func TestCopyWithoutBlobsReadsNoneAndNeverPassesForComplete(t *testing.T) {
	for name, record := range map[string]string{"plain": plainBlobRecord, "encrypted": ".esecret"} {
		t.Run(name, func(t *testing.T) {
			forEachSource(t, record, 3, func(t *testing.T, s *blobSite) {
				bare := s.job("bare")
				bare.NoBlobs = true
				interrupt(t, bare)
				wantRefused(t, s.job("bare"), "was started with -no-blobs")
				wantRefused(t, s.refresh("db", "bare"), "was started with -no-blobs")
				testutil.Must(t, os.Remove(bare.Dest.Target+".partial.digests")) // so the source is compared
				r := mustRun(t, bare)
				if r.Last != s.tids[2] || r.Blobs+r.MissingBlobs != 0 || r.BlobsUnknown {
					t.Errorf("the copy returned %+v", r)
				}
				if used, err := holdsBlobs(bare.Dest.BlobDir); used || err != nil {
					t.Errorf("the copy has blobs: %v", err)
				}
				s.wantSent(t, 0)

				continued := s.job("bare")
				continued.AllowMissingBlobs = true
				if _, err := Run(t.Context(), continued); err == nil || !strings.Contains(err.Error(), "was copied with -no-blobs") {
					t.Errorf("the continuation returned %v", err)
				}
				wantRefused(t, newJob(bare.Dest, file(s.dir, "second")), "was copied with -no-blobs")

				interrupt(t, s.job("full"))
				bare.Dest = file(s.dir, "full")
				wantRefused(t, bare, "was started without -no-blobs")

				testutil.Must(t, errors.Join(os.RemoveAll(filepath.Join(s.dir, "db", "0x00")), os.RemoveAll(filepath.Join(s.dir, "archive", "blobs"))))
				bare.Dest, bare.Source.BlobDir = file(s.dir, "lost"), filepath.Join(s.dir, "absent")
				mustRun(t, bare)
			})
		})
	}
}
