package compare

import (
	"context"
	"slices"

	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// FirstBetter reads the log and the blobs of source up to through. tid is the first transaction of which target may
// have a better copy, or 0, and before is the preceding transaction of source. It skips the transactions that only one
// side has, as after different packs. It also skips a transaction that target fails to read with an error that isDamage
// accepts, unless the copy on source is damaged or has lost a blob.
func FirstBetter(ctx context.Context, target, source storage.Storage, through storage.TID, isDamage func(error) bool) (before, tid storage.TID, err error) {
	theirs := NewCursor(ctx, source.Iterate(ctx, 0, through), nil)
	defer theirs.Close()
	strict := heal.WithMode(ctx, heal.Strict)
	open := func(from storage.TID) *Cursor { return NewCursor(strict, target.Iterate(strict, from, through), nil) }
	ours := open(0)
	defer func() { ours.Close() }()
	var own Summary
	for {
		other, more, err := theirs.Next()
		if !more {
			return before, 0, err
		}
		for more && own.TID < other.TID {
			own, more, err = ours.Next()
		}
		switch {
		case err != nil && !isDamage(err):
			return before, 0, err
		case err != nil && (other.Damaged || len(other.lostBlobs) > 0): // the rest of the transaction may be intact on target
			return before, other.TID, nil
		case err != nil:
			ours.Close()
			ours, own = open(other.TID+1), Summary{}
		case own.TID == other.TID && own.mayBeBetter(other):
			return before, own.TID, nil
		}
		before = other.TID
	}
}

// mayBeBetter reports whether s is not known to be damaged, and has something that other lacks or has differently.
func (s Summary) mayBeBetter(other Summary) bool {
	for _, oid := range slices.Concat(other.lostBlobs, other.opaque) {
		if _, hasBlob := s.Blobs[oid]; hasBlob {
			return true
		}
	}
	if s.Damaged {
		return false
	}
	for oid := range s.Records {
		if _, has := other.Records[oid]; has && !s.sameRecord(other, oid) || !has && !other.packed {
			return true
		}
	}
	return other.Damaged || s.Meta != other.Meta
}
