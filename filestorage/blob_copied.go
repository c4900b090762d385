package filestorage

import (
	"slices"

	"github.com/zeoraid/raidstorage/filestorage/internal/blobstore"
	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/storage"
)

// copiedBlobs records which blobs have records in the part of the log that a pack copies first, which is nearly all of it.
// The sweep then reads only the rest of the old and the new file. Its methods accept a nil receiver.
type copiedBlobs struct {
	*blobSet            // as listed before the copy
	before, kept []bool // whether the record is in the old file, and in the new one

	truncations uint64      // of the storage, when the pack began
	greatest    storage.TID // of the noted transactions
	next        int64       // where the next transaction begins, if none has been skipped

	// The end of that part in the old and in the new file. Both are 0 until it is complete.
	oldEnd, newEnd int64
}

// listBlobs returns nil if there are no blobs, or they cannot be listed. The sweep reports that.
func (in *packInput) listBlobs() *copiedBlobs {
	if in.s.blobs == nil {
		return nil
	}
	names, err := in.s.blobs.List(in.ctx)
	if err != nil {
		return nil
	}
	return &copiedBlobs{
		blobSet: newBlobSet(names), before: make([]bool, len(names)), kept: make([]bool, len(names)),
		truncations: in.truncations, next: datafs.MagicLen,
	}
}

func (c *copiedBlobs) isNoting() bool { return c != nil && c.oldEnd == 0 }

// noteTxn precedes noteRecord for the records of h.
func (c *copiedBlobs) noteTxn(h datafs.TxnHeader) {
	if c.isNoting() && h.Pos == c.next {
		c.next = h.Next()
	}
}

// noteRecord notes a record of the old file, and whether the new one has it.
func (c *copiedBlobs) noteRecord(rec datafs.RecordHeader, kept bool) {
	if !c.isNoting() {
		return
	}
	c.greatest = max(c.greatest, rec.TID)
	c.mark(c.before, rec)
	if kept {
		c.mark(c.kept, rec)
	}
}

// endAt completes the part. The copy skips the transactions that Python has marked as undone, and then leaves c unusable.
func (c *copiedBlobs) endAt(oldEnd, newEnd int64) {
	if c.isNoting() && c.next == oldEnd {
		c.oldEnd, c.newEnd = oldEnd, newEnd
	}
}

// transfer sets the marks of live for the noted part. It changes nothing if that part may have changed since, or if one of
// its blobs may have appeared, as by a repair.
func (c *copiedBlobs) transfer(live *liveBlobs) {
	if c == nil || c.oldEnd == 0 || c.truncations != live.r.truncations {
		return
	}
	before, kept := make([]bool, len(live.names)), make([]bool, len(live.names))
	for i, name := range live.names {
		if at, listed := slices.BinarySearchFunc(c.names, name, blobstore.Compare); listed {
			before[i], kept[i] = c.before[at], c.kept[at]
		} else if name.TID <= c.greatest {
			return
		}
	}
	live.before = before
	live.oldPos = c.oldEnd
	live.marks = kept
	live.pos = c.newEnd
}
