package storage

import (
	"context"
	"fmt"
	"iter"

	"github.com/zeoraid/raidstorage/internal/base/horizon"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
)

// whyMissing finds out why the log of s, which ends at last, lacks transaction tid (rule E7). head was filled by
// the call of LastTID that returned last. earlier was filled by a call at a time when the history contained tid.
//
// If a pack has removed tid, the error is nil, and packedBeyond reports whether that pack went beyond tid.
func whyMissing(ctx context.Context, s Storage, head, earlier *loadhint.Head, tid, last TID) (packedBeyond bool, err error) {
	lastPacked, firstUnpacked, err := packedPart(ctx, s, last)
	switch {
	case err != nil:
		return false, err
	case max(lastPacked, TID(head.Packed)) > tid:
		return true, nil
	case firstUnpacked > lastPacked && firstUnpacked < tid: // an unpacked transaction precedes tid, so no pack has removed tid
		return false, &RolledBackError{Storage: s.Name(), TID: tid}
	case TID(head.Packed) == tid || earlier.Unbroken():
		return false, nil
	case lastPacked != 0:
		return false, &InvalidError{Op: "read " + s.Name(), Reason: fmt.Sprintf("transaction %v is not in the log, whose packed part ends at %v: "+
			"either the pack has removed it, or the database was restored to that point", tid, lastPacked)}
	}
	return false, &RolledBackError{Storage: s.Name(), TID: tid}
}

// checkHistory returns an error if a restore has removed transaction tid, which was the last tid when head was
// filled. It reads nothing unless the storage has signaled since then that its history may have been replaced.
func checkHistory(ctx context.Context, s Storage, head *loadhint.Head, tid TID) error {
	if tid == 0 || !head.Broken() {
		return nil
	}
	currentHead := &loadhint.Head{Position: uint64(tid)}
	last, err := s.LastTID(currentHead.Context(ctx))
	if err != nil || last == tid {
		return err
	}
	header, err := firstHeader(ctx, s, tid, tid)
	if err == nil && header.TID != tid {
		_, err = whyMissing(ctx, s, currentHead, head, tid, last)
	}
	return err
}

// packedPart returns the last packed transaction and the first unpacked one of a log that ends at last.
// Each is 0 if there is none. After a concurrent pack, both may be the same packed transaction.
func packedPart(ctx context.Context, s Storage, last TID) (packed, next TID, err error) {
	readRange := func(from, through TID) iter.Seq2[TID, error] { return packedTIDs(ctx, s, from, through) }
	packed, err = horizon.Find(readRange, last)
	if err != nil {
		return 0, 0, err
	}
	first, err := firstHeader(ctx, s, packed+1, last)
	if first.Status == StatusPacked { // another pack has completed meanwhile
		packed = first.TID
	}
	return packed, first.TID, err
}

// packedTIDs yields the tids in a range, and stops before the first transaction that is not packed.
func packedTIDs(ctx context.Context, s Storage, from, through TID) iter.Seq2[TID, error] {
	return func(yield func(TID, error) bool) {
		for txn, err := range s.Iterate(loadhint.HeadersOnly(ctx), from, through) {
			if err != nil {
				yield(0, err)
				return
			}
			if txn.Status != StatusPacked || !yield(txn.TID, nil) {
				return
			}
		}
	}
}

// firstHeader returns the tid and status of the first transaction in a range, or the zero value.
func firstHeader(ctx context.Context, s Storage, from, through TID) (Meta, error) {
	for txn, err := range s.Iterate(loadhint.HeadersOnly(ctx), from, through) {
		if err != nil {
			return Meta{}, err
		}
		return Meta{TID: txn.TID, Status: txn.Status}, nil
	}
	return Meta{}, nil
}
