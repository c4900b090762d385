package compare

// A pack removes revisions, transactions and objects. Two logs of one database may therefore
// differ at or before the pack horizon of either (rule V1), which the status of their transactions
// shows. In that range, a record that only one log has counts as removed by a pack of the other
// log, provided that the other log has a later revision of the object, or none. If it has only an
// earlier revision, it never had the record.

import (
	"context"
	"iter"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/horizon"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/storage"
)

// PackHorizon returns the last packed transaction of s, or 0 if there is none.
func PackHorizon(ctx context.Context, s storage.Storage) (storage.TID, error) {
	if inspector, ok := s.(Inspector); ok {
		return inspector.PackHorizon(ctx)
	}
	end, err := s.LastTID(ctx)
	if err != nil {
		return 0, err
	}
	return horizon.Find(func(from, through storage.TID) iter.Seq2[storage.TID, error] {
		return func(yield func(storage.TID, error) bool) {
			for txn, err := range s.Iterate(loadhint.HeadersOnly(ctx), from, through) {
				if err != nil {
					yield(0, err)
				}
				if err != nil || txn.Status != storage.StatusPacked || !yield(txn.TID, nil) {
					return
				}
			}
		}
	}, end)
}

// FirstFrom returns the first transaction of s in the given range, or 0 if there is none, and
// reports whether it is packed.
func FirstFrom(ctx context.Context, s storage.Storage, from, through storage.TID) (tid storage.TID, packed bool, err error) {
	for txn, err := range s.Iterate(loadhint.HeadersOnly(ctx), from, through) {
		if err != nil {
			return 0, false, err
		}
		return txn.TID, txn.Status == storage.StatusPacked, nil
	}
	return 0, false, nil
}

// Superseded reports whether the pack of s to horizon may have removed a record of oid in
// transaction tid.
func Superseded(ctx context.Context, s storage.Storage, oid storage.OID, tid, horizon storage.TID) (bool, error) {
	if tid > horizon {
		return false, nil
	}
	rev, err := s.LoadBefore(ctx, oid, horizon+1)
	if errtype.Is[*storage.NotFoundError](err) {
		return true, nil
	}
	return rev.Serial > tid, err
}

// SameAt reports whether both logs have transaction tid, and differ in it only by records that a
// pack of either log may have removed. It ignores blobs.
func SameAt(ctx context.Context, a, b storage.Storage, tid storage.TID) (bool, error) {
	p, err := newLogPair(ctx, a, b)
	if err != nil {
		return false, err
	}
	var sums [2]Summary
	for i, s := range []storage.Storage{a, b} {
		for txn, err := range s.Iterate(loadhint.IgnoreBlobs(ctx), tid, tid) {
			if err == nil {
				sums[i], err = Summarize(ctx, WithoutBlobs(txn))
			}
			if err != nil {
				return false, err
			}
		}
		if sums[i].TID != tid {
			return false, nil
		}
	}
	return p.same(ctx, sums[0], sums[1])
}

// packedLog is a log and its pack horizon.
type packedLog struct {
	storage.Storage
	horizon storage.TID
}

// mayHaveRemoved reports whether the pack of l explains that it lacks an entire transaction.
func (l packedLog) mayHaveRemoved(ctx context.Context, txn Summary) (bool, error) {
	if txn.TID > l.horizon {
		return false, nil
	}
	return l.explains(ctx, Summary{}, txn)
}

// explains reports whether the pack of l may have removed every record that other has and that
// own, its version of the same transaction, lacks.
func (l packedLog) explains(ctx context.Context, own, other Summary) (bool, error) {
	for oid := range other.Records {
		if _, ok := own.Records[oid]; ok {
			continue
		}
		if ok, err := Superseded(ctx, l.Storage, oid, other.TID, l.horizon); !ok || err != nil {
			return false, err
		}
	}
	return true, nil
}

// logPair is two logs that are being compared.
type logPair struct{ target, source packedLog }

func newLogPair(ctx context.Context, target, source storage.Storage) (p logPair, err error) {
	p.target.Storage, p.source.Storage = target, source
	if p.target.horizon, err = fromTarget(PackHorizon(ctx, target)); err == nil {
		p.source.horizon, err = PackHorizon(ctx, source)
	}
	return p, err
}

// same reports whether t and s, the target's and the source's transactions with one tid, are equal
// except for lost blobs and for records that a pack may have removed.
func (p logPair) same(ctx context.Context, t, s Summary) (bool, error) {
	if t.Digest == s.Digest {
		return true, nil
	}
	if t.Meta != s.Meta {
		return false, nil
	}
	for oid := range t.Records {
		if _, ok := s.Records[oid]; ok && !t.sameRecord(s, oid) {
			return false, nil
		}
	}
	if ok, err := p.source.explains(ctx, s, t); !ok || err != nil {
		return false, err
	}
	return fromTarget(p.target.explains(ctx, t, s))
}
