package transfer

import (
	"context"
	"errors"
	"path/filepath"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/storage"
)

// noBlobsMarker is the file that marks the blob directory of a copy without blobs. The records alone
// do not show that: they may be encrypted, and the copy may get new blobs.
const noBlobsMarker = ".raidstorage-no-blobs"

// checkBlobOptions refuses a job that omits or reuses blobs, unless it writes a new file once.
func checkBlobOptions(job Job) error {
	option, hint := "-no-blobs", "a backup or a replica without blobs would look complete; copy to a new file"
	switch {
	case job.NoBlobs && job.ReuseBlobs != "":
		return location.Refuse("", "-no-blobs and -reuse-blobs exclude each other")
	case job.ReuseBlobs != "":
		option, hint = "-reuse-blobs", "a continued copy already transfers only what is new; omit the flag, or copy to a new file"
	case !job.NoBlobs:
		return nil
	}
	switch {
	case job.Follow:
		return location.Refuse(hint, "%s and -follow exclude each other", option)
	case job.Dest.Kind != location.File || osfile.Exists(job.Dest.Target):
		return location.Refuse(hint, "%s needs a new file as the destination, which %v is not", option, job.Dest)
	case job.Dest.BlobDir == "":
		return location.Refuse(destBlobDirHint(job)+"; a server needs it even if it is empty", "%s needs a new blob directory for %v", option, job.Dest)
	}
	return nil
}

// checkHasBlobs refuses a file that was copied without its blobs.
func checkHasBlobs(l location.Location, hint string) error {
	marker := filepath.Join(l.BlobDir, noBlobsMarker)
	if l.Kind != location.File || l.BlobDir == "" || !osfile.Exists(marker) {
		return nil
	}
	return location.Refuse(hint+"; if the blobs have been added since, remove "+marker, "%v was copied with -no-blobs", l)
}

// checkSameOmission records whether an empty partial file is to get blobs. It refuses to continue
// one that ends at last with the other choice.
func (c *copier) checkSameOmission(last storage.TID) error {
	f := c.unfinished
	marker := filepath.Join(f.blobDir, noBlobsMarker)
	switch {
	case f.blobDir == "" || osfile.Exists(marker) == c.NoBlobs:
		return nil
	case last != 0 && c.NoBlobs:
		return refuseResume("omit the flag to resume; "+restartHint, "%s was started without -no-blobs", f.partial())
	case last != 0:
		return refuseResume("add the flag to resume; "+restartHint, "%s was started with -no-blobs", f.partial())
	case c.NoBlobs:
		return writeDurably(marker, "This database was copied with -no-blobs.\n")
	}
	return errors.Join(remove(marker), osfile.SyncParent(marker))
}

// checkSegments returns what [archive.Point.Check] does, but does not look for blobs.
func checkSegments(ctx context.Context, source *location.Archived) (sum archive.Summary, _ error) {
	for info, err := range source.Point.Metadata(ctx, 0, storage.MaxTID) {
		if err != nil {
			return sum, err
		}
		sum.Transactions++
		sum.Bytes += info.Size
	}
	return sum, nil
}
