package storage

import (
	"iter"
	"math"
)

// ObjectInfo describes an object, as [Tx.Stat] returns it.
type ObjectInfo struct {
	// TID is the transaction that wrote this revision. It changes with every write, so it can serve as an ETag,
	// and its method Time returns the modification time. It is 0 after an uncommitted change.
	TID      TID
	Size     int64 // the length of the data
	BlobSize int64 // the length of the blob, or -1 if the object or the storage has none
}

// Stat describes oid, or returns a [*NotFoundError] if the object does not exist. It counts as a read of the object.
//
// Stat opens the blob for its size, and fails if [Tx.OpenBlob] would. A file reads at most 16 KiB for that, but a
// ZEO client downloads it; see [BlobReader].
func (tx *Tx) Stat(oid OID) (ObjectInfo, error) {
	rev, err := tx.read(tx.ctx, oid)
	if err != nil {
		return ObjectInfo{}, err
	}
	o := tx.find(oid)
	if o == nil { // a view keeps no objects
		o = new(loaded(oid, rev))
	}
	info := ObjectInfo{TID: rev.Serial, Size: int64(len(rev.Data))}
	if info.BlobSize, tx.err = tx.blobSize(o); tx.err != nil {
		return ObjectInfo{}, tx.err
	}
	return info, nil
}

// blobSize returns the size of the blob of o, which exists, or -1.
func (tx *Tx) blobSize(o *object) (int64, error) {
	loader, err := Can[BlobLoader](tx.s)
	if err != nil {
		return -1, nil
	}
	if o.guessed {
		if err := tx.replaceGuess(o); err != nil {
			return 0, err
		}
	}
	blob, err := tx.blobOf(loader, o)
	if blob == nil {
		return -1, err
	}
	defer blob.Close() // only read
	return blob.Size()
}

// firstHistoryPage is the number of revisions that History asks for first. A [Historian] cannot resume, so
// each further request repeats the earlier ones, and asks for historyGrowth times as many.
const (
	firstHistoryPage = 16
	historyGrowth    = 4
)

// History yields the transactions in the snapshot that wrote oid, newest first, as far as packs have kept them. Size
// is the length of the object's data, which is 0 only for a deletion. [ViewAt] reads a revision by its TID.
//
// The sequence is read on demand, so the caller may stop early. It omits the changes of tx itself, and counts
// as a read of the object. It ends after an error: a [*NotFoundError] if there is no revision, or
// an [*UnsupportedError] unless the storage is a [Historian].
func (tx *Tx) History(oid OID) iter.Seq2[TxnInfo, error] {
	return func(yield func(TxnInfo, error) bool) {
		tx.known(oid) // Transact must notice a new revision
		found := false
		for info := range tx.history(oid) {
			found = true
			if !yield(info, nil) {
				return
			}
		}
		if tx.err != nil {
			yield(TxnInfo{}, tx.err)
		} else if !found {
			yield(TxnInfo{}, &NotFoundError{OID: oid})
		}
	}
}

// history yields the revisions of oid in the snapshot. It leaves a failure in tx.err.
func (tx *Tx) history(oid OID) iter.Seq[TxnInfo] {
	return func(yield func(TxnInfo) bool) {
		before := tx.tid + 1
		for limit := firstHistoryPage; tx.err == nil; limit = min(limit, math.MaxInt/historyGrowth) * historyGrowth {
			var page []TxnInfo
			page, tx.err = tx.historyPage(oid, limit)
			for _, info := range page {
				if info.TID >= before {
					continue
				}
				before = info.TID
				if info.Size == 0 && tx.err == nil {
					info.Size, tx.err = tx.sizeAt(oid, info.TID)
				}
				if tx.err != nil || !yield(info) {
					return
				}
			}
			if len(page) < limit {
				return
			}
		}
	}
}

// historyPage returns the latest revisions of oid, including those after the snapshot.
func (tx *Tx) historyPage(oid OID, limit int) ([]TxnInfo, error) {
	historian, err := Can[Historian](tx.s)
	if err != nil {
		return nil, err
	}
	page, err := historian.History(tx.ctx, oid, limit)
	if err != nil && !isNotFound(err) {
		return nil, err
	}
	return page, tx.checkNotPacked(oid)
}

// sizeAt returns the size of the revision of oid in transaction tid. A Historian reports 0 for an undo too.
func (tx *Tx) sizeAt(oid OID, tid TID) (int64, error) {
	rev, err := tx.s.LoadBefore(tx.ctx, oid, tid+1)
	if err != nil && isNotFound(err) {
		return 0, tx.checkNotPacked(oid)
	}
	return int64(len(rev.Data)), err
}
