package transfer

import (
	"context"
	"errors"
	"fmt"

	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/storage"
)

// ErrDiffers reports that the comparison after a copy has found a difference.
var ErrDiffers = errors.New("the copy differs from the source")

// written describes the end of the destination's log, which has not been read back yet.
type written struct {
	after storage.TID // the last transaction that needs no reading back

	// The consecutive transactions that were read from the source. Only in an archive can others
	// precede them: those that an interrupted base had stored.
	first, last  storage.TID
	transactions int64
	sum          uint64  // of their digests
	unread       blobSet // their blobs that an archiver has not read
}

func (w *written) add(tid storage.TID, digest uint64) {
	if w.transactions == 0 {
		w.first = tid
	}
	w.last, w.transactions, w.sum = tid, w.transactions+1, w.sum+digest
}

// readBack reads what has been written to dest, and compares it with what was read from the source.
// An archive verifies the rest with its own checksums.
func (c *copier) readBack(ctx context.Context, dest storage.Storage) error {
	want, got, d := c.written, new(written), c.newDigester()
	progress := c.result
	progress.Comparing = true
	var n int64
	for txn, err := range dest.Iterate(ctx, want.after+1, storage.MaxTID) {
		var missing []compare.BlobID
		if err == nil {
			missing, err = d.read(ctx, txn)
		}
		if err != nil {
			return fmt.Errorf("read back %v: %w", c.Dest, err)
		}
		compared := got.transactions < want.transactions && (got.transactions > 0 || txn.TID == want.first)
		if compared {
			digest, _ := d.finish(txn.Meta, want.unread)
			got.add(txn.TID, digest)
			progress.Done = float64(got.transactions) / float64(want.transactions)
		}
		for _, blob := range missing {
			if !compared || want.unread[blob] {
				c.reportMissing(storage.Record{OID: blob.OID, TID: blob.TID})
			}
		}
		n++
		c.readFurthest, progress.Last = max(c.readFurthest, n), txn.TID
		c.Progress(progress)
		if got.transactions == want.transactions && txn.TID == c.result.Last {
			break
		}
	}
	if got.sum != want.sum {
		return location.Refuse("do not use it; "+newDestHint, "%w: %s does not return the %d transactions through %v as they were written",
			ErrDiffers, dest.Name(), want.transactions, c.result.Last)
	}
	c.written = nil
	return nil
}
