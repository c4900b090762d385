package transfer

import (
	"context"
	"fmt"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/storage"
)

// Replacing a blob adds no transaction, so a copy to an archive must look for such blobs (rule B10).

// copyReplacedBlobs gives the destination archive the blobs that an operator has replaced in the source. earlier is the
// last transaction that the archive had before this round.
func (c *copier) copyReplacedBlobs(ctx context.Context, earlier storage.TID) error {
	if !c.mayLackReplacedBlobs() && !c.mustCompareBlobs(earlier) {
		return nil
	}
	var unread int
	var firstErr error
	visited := func(id compare.BlobID, err error) {
		if c.Source.Kind == location.Archive {
			c.warnOnce(fmt.Sprintf("a replaced blob is missing or damaged in %v, so %v may have its old contents", c.Source, c.Dest))
			return
		}
		c.Progress(Result{Last: id.TID, Comparing: true})
		if err == nil {
			return
		}
		unread++
		if firstErr == nil {
			firstErr = fmt.Errorf("the blob of object %v at %v was not compared: %w", id.OID, id.TID, err)
		}
	}
	copied, err := opening.Private[*archive.Archiver]().CopyReplaced(ctx, c.archiver, c.source, earlier, visited)
	if unread > 0 {
		c.warnOnce(fmt.Sprintf("%v cannot deliver %d of the archived blobs; %v", c.Source, unread, firstErr))
	}
	if err != nil {
		return fmt.Errorf("copy the replaced blobs of %v: %w", c.Source, err)
	}
	c.decayed, c.hasReplacedBlobsOf = copied.Decayed, copied.Covers
	if copied.Replaced {
		c.Warn(fmt.Sprintf("blobs were replaced in %v, so %v has a new base; its earlier bases keep the old contents", c.Source, c.Dest))
	}
	return nil
}

// mustCompareBlobs reports whether all blobs must be read, because the source does not list the replaced ones. As with other
// destinations, a follower omits that, because it must catch up at once.
func (c *copier) mustCompareBlobs(earlier storage.TID) bool {
	_, unsupported := storage.Can[storage.BlobLoader](c.source)
	return c.Source.Kind != location.Archive && unsupported == nil && earlier != 0 && !c.Follow
}

// checkNoneDecayed fails a complete copy if copyReplacedBlobs has left blobs different, which only an operator can judge.
func (c *copier) checkNoneDecayed() error {
	if len(c.decayed) == 0 {
		return nil
	}
	const hint = "restore the archive to a new file, and take the blob from there; " +
		"if it was replaced on purpose, replace it again with a line appended, or copy to a new archive"
	first := c.decayed[0]
	return location.Refuse(hint, "%w: %v has all transactions, but keeps its own contents for %d of the blobs, which may have decayed in %v; "+
		"the first is that of object %v at %v", ErrDiffers, c.Dest, len(c.decayed), c.Source, first.OID, first.TID)
}

// mayLackReplacedBlobs reports whether a source archive may have replaced blobs that were not copied yet.
func (c *copier) mayLackReplacedBlobs() bool {
	source, isArchive := c.source.(*location.Archived)
	return isArchive && c.archiver != nil && (c.hasReplacedBlobsOf == nil || !c.hasReplacedBlobsOf(source.Point))
}
