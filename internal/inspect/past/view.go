package past

import (
	"context"
	"errors"
	"io"
	"iter"
	"math"
	"reflect"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/call/answer"
	"github.com/zeoraid/raidstorage/internal/inspect/txnsearch"
	"github.com/zeoraid/raidstorage/storage"
)

// View is a read-only storage that ends at an earlier transaction of another storage. It copies
// nothing and holds no resources.
//
// A view does not hold back packs. Each read therefore checks afterwards that no pack can have
// affected its result, and otherwise returns a [*storage.InvalidError] (rule E2).
//
// A view reports the storage's present size. It has no undo log, and cannot iterate over current records.
type View struct {
	moment
	name string
}

// Open returns a view of s at a time. It returns a [*storage.InvalidError] if the time is in the
// future, before the first transaction, or in history that a pack has removed.
func Open(ctx context.Context, name string, s storage.Storage, at storage.TID, now time.Time) (*View, error) {
	m, err := locate(ctx, "storage "+name, s, at, now)
	if err != nil {
		return nil, err
	}
	return &View{m, name}, nil
}

// Name implements [storage.Storage].
func (v *View) Name() string { return v.name }

// LastTID implements [storage.Storage].
func (v *View) LastTID(ctx context.Context) (storage.TID, error) {
	if head := loadhint.HeadOf(ctx); head != nil {
		head.Frozen = true
	}
	return v.tid, nil
}

// Supports implements [storage.Wrapper].
func (v *View) Supports(capability reflect.Type) bool { return storage.Supports(v.base, capability) }

// checked returns err, the result of a read, unless a pack may have caused that result. replaced
// reports that the read returned data that later transactions have replaced.
func (v *View) checked(ctx context.Context, replaced bool, err error) error {
	packed := v.checkHorizon()
	mayHaveMissedPack := err == nil && replaced && v.mirror == nil
	if packed == nil && (answer.IsNotFound(err) || mayHaveMissedPack) {
		packed = v.probe(ctx)
	}
	if packed != nil {
		return packed
	}
	return err
}

// LoadBefore implements [storage.Storage].
func (v *View) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	rev, err := v.base.LoadBefore(ctx, oid, min(before, v.tid+1))
	if missing, ok := errors.AsType[*storage.NotFoundError](err); ok && missing.Later {
		// An object that was created after the view does not exist in it.
		_, atEnd := v.base.LoadBefore(ctx, oid, v.tid+1)
		if missing, ok := errors.AsType[*storage.NotFoundError](atEnd); ok && missing.Later {
			err = &storage.NotFoundError{OID: oid}
		}
	}
	if err := v.checked(ctx, rev.Next != 0, err); err != nil {
		return storage.Revision{}, err
	}
	if rev.Next > v.tid {
		rev.Next = 0
	}
	return rev, nil
}

// OpenBlob implements [storage.BlobLoader].
func (v *View) OpenBlob(ctx context.Context, oid storage.OID, serial storage.TID) (io.ReadCloser, error) {
	loader, err := storage.Can[storage.BlobLoader](v.base)
	if err != nil {
		return nil, err
	}
	if serial > v.tid {
		return nil, &storage.NotFoundError{OID: oid, Serial: serial}
	}
	blob, err := loader.OpenBlob(ctx, oid, serial) // a pack can remove a blob, but not change it
	if err != nil {
		return nil, v.checked(ctx, false, err)
	}
	return blob, nil
}

// maxLaterRevisions limits the revisions after the view that History reads past, because a storage
// lists them all in memory.
const maxLaterRevisions = 1 << 18

// History implements [storage.Historian].
func (v *View) History(ctx context.Context, oid storage.OID, limit int) ([]storage.TxnInfo, error) {
	historian, err := storage.Can[storage.Historian](v.base)
	if err != nil {
		return nil, err
	}
	limit = min(max(limit, 0), math.MaxInt-maxLaterRevisions)
	for later := 16; later <= maxLaterRevisions; later *= 4 {
		infos, err := historian.History(ctx, oid, limit+later)
		if err := v.checked(ctx, true, err); err != nil {
			return nil, err
		}
		complete := len(infos) < limit+later
		infos = slices.DeleteFunc(infos, func(i storage.TxnInfo) bool { return i.TID > v.tid })
		switch {
		case complete && len(infos) == 0:
			return nil, v.checked(ctx, true, &storage.NotFoundError{OID: oid})
		case complete || len(infos) >= limit:
			return infos[:min(len(infos), limit)], nil
		}
	}
	return nil, v.refuse("cannot list the history of object %v, which has more than %d later revisions", oid, maxLaterRevisions)
}

// Iterate implements [storage.Storage].
func (v *View) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return probed(ctx, v, v.base.Iterate(ctx, from, min(through, v.tid)))
}

// SearchLog implements [txnsearch.Searcher].
func (v *View) SearchLog(ctx context.Context, f txnsearch.Filter) iter.Seq2[txnsearch.Batch, error] {
	f.Until = min(f.Until, v.tid)
	return probed(ctx, v, txnsearch.Search(ctx, v.base, f))
}

// probed yields log, and an error if a pack has passed the view before or meanwhile.
func probed[T any](ctx context.Context, v *View, log iter.Seq2[T, error]) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		var none T
		if err := v.probe(ctx); err != nil {
			yield(none, err)
			return
		}
		for item, err := range log {
			if !yield(item, err) || err != nil {
				return
			}
		}
		if err := v.probe(ctx); err != nil {
			yield(none, err)
		}
	}
}

// Size implements [storage.Sizer]. It returns the present size, because the earlier one is unknown.
func (v *View) Size(ctx context.Context) (objects, bytes int64, err error) {
	return storage.Forwarder{Inner: v.base}.Size(ctx)
}

// Python2 implements [storage.Python2Holder].
func (v *View) Python2() bool { return storage.HoldsPython2(v.base) }

// NewOIDs returns a [*storage.ReadOnlyError].
func (v *View) NewOIDs(context.Context, int) ([]storage.OID, error) { return nil, v.readOnly() }

// Begin returns a [*storage.ReadOnlyError].
func (v *View) Begin(context.Context, storage.Meta) (storage.Txn, error) { return nil, v.readOnly() }

// Pack returns a [*storage.ReadOnlyError]. ZEO lets read-only clients request a pack.
func (v *View) Pack(context.Context, storage.PackOptions) error { return v.readOnly() }

func (v *View) readOnly() error { return &storage.ReadOnlyError{Storage: v.name} }

// Close does nothing. The underlying storage stays open.
func (v *View) Close() error { return nil }
