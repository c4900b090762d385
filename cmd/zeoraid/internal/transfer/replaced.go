package transfer

import (
	"context"
	"fmt"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/cmd/zeoraid/internal/location"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/mirror/compare"
	"github.com/zeoraid/raidstorage/storage"
)

// Replacing a blob adds no transaction, so a copy to an archive must look for such blobs (rule B10).

// copyReplacedBlobs gives the destination archive the blobs that an operator has replaced in the source. earlier is the
// last transaction that the archive had before this round.
func (c *copier) copyReplacedBlobs(ctx context.Context, earlier storage.TID) (err error) {
	var replaced bool
	if source, isArchive := c.source.(*location.Archived); isArchive {
		replaced, err = c.copyAccepted(ctx, source)
	} else {
		replaced, err = c.copyChanged(ctx, earlier)
	}
	if err != nil {
		return fmt.Errorf("copy the replaced blobs of %v: %w", c.Source, err)
	}
	if replaced {
		c.Warn(fmt.Sprintf("blobs were replaced in %v, so %v has a new base; its earlier bases keep the old contents", c.Source, c.Dest))
	}
	return nil
}

// copyAccepted is copyReplacedBlobs for an archive, which lists those blobs.
func (c *copier) copyAccepted(ctx context.Context, source *location.Archived) (replaced bool, _ error) {
	return opening.Private[*archive.Archiver]().CopyAccepted(ctx, c.archiver, source.Point, func() {
		c.warnOnce(fmt.Sprintf("a replaced blob is missing or damaged in %v, so %v may have its old contents", c.Source, c.Dest))
	})
}

// copyChanged is copyReplacedBlobs for any other source, whose blobs must all be read. As with other destinations, a
// follower omits that, because it must catch up at once.
func (c *copier) copyChanged(ctx context.Context, earlier storage.TID) (replaced bool, err error) {
	source, unsupported := storage.Can[storage.BlobLoader](c.source)
	if unsupported != nil || earlier == 0 || c.Follow {
		return false, nil
	}
	var unread int
	var firstErr error
	visited := func(id compare.BlobID, err error) {
		c.Progress(Result{Last: id.TID, Comparing: true})
		if err == nil {
			return
		}
		unread++
		if firstErr == nil {
			firstErr = fmt.Errorf("the blob of object %v at %v was not compared: %w", id.OID, id.TID, err)
		}
	}
	replaced, c.decayed, err = opening.Private[*archive.Archiver]().CopyChanged(ctx, c.archiver, source, earlier, visited)
	if unread > 0 {
		c.warnOnce(fmt.Sprintf("%v cannot deliver %d of the archived blobs; %v", c.Source, unread, firstErr))
	}
	return replaced, err
}

// checkNoneDecayed fails a complete copy if copyChanged has left blobs different, which only an operator can judge.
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

// mayLackReplacedBlobs reports whether a followed archive has replaced blobs that were not copied yet.
func (c *copier) mayLackReplacedBlobs() bool {
	source, isArchive := c.source.(*location.Archived)
	return isArchive && c.archiver != nil && !opening.Private[*archive.Archiver]().HasCopiedAccepted(c.archiver, source.Point)
}
