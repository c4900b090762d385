package logcopy

import (
	"cmp"
	"context"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
)

// A pack of the source can overtake a copy. The library then refuses to go on. The command continues,
// and leaves a log with a gap: packed transactions that follow unpacked ones.

// PackedAfter reports whether s has been packed to a later transaction than tid.
func PackedAfter(ctx context.Context, s storage.Storage, tid storage.TID) (bool, error) {
	_, packed, err := compare.FirstFrom(ctx, s, tid+1, storage.MaxTID)
	return packed, err
}

// PackGuard detects a pack that overtakes an iteration, and distinguishes it from a gap that the log had before.
type PackGuard struct {
	source  storage.Storage
	horizon storage.TID
	gap     storage.TID // the first packed transaction after horizon, or 0
}

// NewPackGuard returns a guard for a source that is known to be packed no further than horizon.
func NewPackGuard(source storage.Storage, horizon storage.TID) *PackGuard {
	return &PackGuard{source: source, horizon: horizon}
}

// Check returns [loadhint.ErrPacked] if the next transaction shows a new pack.
func (g *PackGuard) Check(ctx context.Context, txn storage.Meta) error {
	if txn.Status != storage.StatusPacked || txn.TID <= g.horizon || g.gap != 0 {
		return nil
	}
	g.gap = txn.TID
	return g.Finish(ctx)
}

// Finish is called after the last transaction. It detects a pack that Check has taken for a further gap.
func (g *PackGuard) Finish(ctx context.Context) error {
	if g.gap == 0 {
		return nil
	}
	// A pack would have left no unpacked transaction before the gap.
	if packed, err := PackedAfter(ctx, g.source, g.horizon); packed || err != nil {
		return cmp.Or[error](err, loadhint.ErrPacked)
	}
	// Neither may a restore, or another replica, have shown the log as it was before that pack.
	if _, packed, err := compare.FirstFrom(ctx, g.source, g.gap, g.gap); !packed || err != nil {
		return cmp.Or[error](err, loadhint.ErrPacked)
	}
	return nil
}

// Deletions returns a transaction with the given tid that deletes the objects of target of which source has
// no record, or nil if there are none. It stands for the deletions that a pack has removed from source before
// they were copied. It reads both logs once, because a load for each object would cost a seek or a round trip.
func Deletions(ctx context.Context, target, source storage.Storage, tid storage.TID) (*storage.Transaction, error) {
	const anyPosition = 1 // the index serves as a sorted set
	removed := oidindex.New()
	err := eachRecord(ctx, target, func(rec storage.Record) {
		if len(rec.Data) == 0 {
			removed.Remove(rec.OID)
		} else {
			removed.Set(rec.OID, anyPosition)
		}
	})
	if err == nil {
		err = eachRecord(ctx, source, func(rec storage.Record) { removed.Remove(rec.OID) })
	}
	if err != nil || removed.Len() == 0 {
		return nil, err
	}
	removed.Sort()
	return &storage.Transaction{
		Meta: storage.Meta{
			TID:         tid,
			Status:      storage.StatusPacked,
			Description: []byte("delete the objects that a pack has removed from the source of this copy"),
		},
		Records: func(yield func(storage.Record, error) bool) {
			for entry := range removed.From(0) {
				if !yield(storage.Record{OID: entry.OID, TID: tid}, nil) {
					return
				}
			}
		},
	}, nil
}

// eachRecord visits all records of s. It fails at damage, which could make an object seem absent.
func eachRecord(ctx context.Context, s storage.Storage, visit func(storage.Record)) error {
	for txn, err := range compare.Undamaged(s, s.Iterate(loadhint.IgnoreBlobs(ctx), 0, storage.MaxTID)) {
		if err != nil {
			return err
		}
		for rec, err := range txn.Records {
			if err != nil {
				return err
			}
			visit(rec)
		}
	}
	return nil
}
