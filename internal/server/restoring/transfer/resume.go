package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/storage"
)

// chooseBase selects the base of an archive from which to continue an existing destination that
// ends at last. The newest base lacks the history that a pack has removed, but an older one may
// have it.
//
// A destination that ends with a packed transaction may be an interrupted copy of a packed base. It
// then lacks the revisions that only later transactions of that base replace, so a base that was
// packed less cannot complete it.
func (c *copier) chooseBase(ctx context.Context, source *location.Archived, dest storage.Storage, last storage.TID) error {
	_, packed, err := compare.FirstFrom(ctx, dest, last, last)
	if err != nil || packed && c.related { // the first round has chosen
		return err
	}
	fits := func() (bool, error) {
		if !packed || !hasLaterHorizon(ctx, source.Archive, max(last, source.Point.Horizon)) {
			return true, nil
		}
		has, errDest := countRecords(ctx, dest, last)
		needs, errSource := countRecords(ctx, source, last)
		return has >= needs, errors.Join(errDest, errSource)
	}
	if last < source.Point.Horizon && !source.Target.FullHistory {
		source.Target.FullHistory = true
		if err := source.Refresh(ctx); err != nil {
			return err
		}
		if ok, err := fits(); ok || err != nil {
			return err
		}
		source.Target.FullHistory = false
		if err := source.Refresh(ctx); err != nil {
			return err
		}
	}
	if ok, err := fits(); ok || err != nil {
		return err
	}
	return location.Refuse("complete an interrupted copy with its original -at, or "+newDestHint,
		"%s holds a packed state that lacks revisions of %v, and cannot be continued to %s", dest.Name(), c.Source, describe(source.Point.TID))
}

// hasLaterHorizon reports whether a may have a base that was packed beyond tid.
func hasLaterHorizon(ctx context.Context, a *archive.Archive, tid storage.TID) bool {
	timelines, err := a.Timelines(ctx)
	for _, t := range timelines {
		if t.Bases == 0 {
			continue
		}
		if p, err := a.Resolve(ctx, archive.Target{Run: t.Run}); err != nil || p.Horizon > tid {
			return true
		}
	}
	return err != nil
}

func countRecords(ctx context.Context, s storage.Storage, through storage.TID) (n int, _ error) {
	log := compare.NewCursor(ctx, s.Iterate(loadhint.IgnoreBlobs(ctx), 0, through), compare.WithoutBlobs)
	defer log.Close()
	for {
		txn, ok, err := log.Next()
		if !ok {
			return n, err
		}
		n += len(txn.Records)
	}
}

// compareEarlier compares what the destination already holds, up to last, with the source, and
// reports the blobs that it lacks. The copy that wrote it may have ended before its comparison.
func (c *copier) compareEarlier(ctx context.Context, last storage.TID) error {
	missing, err := c.compareRange(ctx, wholeLog(), last)
	c.reportAllMissing(missing)
	return err
}

// span is a range of a log, including both ends.
type span struct{ from, through storage.TID }

func wholeLog() span { return span{0, storage.MaxTID} }

// compareRange compares a range of the destination, which ends at last, with the source, and returns
// the blobs that it lacks.
func (c *copier) compareRange(ctx context.Context, r span, last storage.TID) ([]compare.BlobID, error) {
	dest, errDest := newSide(ctx, c.dest, r, func(tid storage.TID) { c.Progress(Result{Last: tid, Comparing: true}) })
	dest.adapt = withUncheckedBlobs
	source, errSource := newSide(ctx, c.source, r, func(storage.TID) {})
	source.adapt = c.withoutDamagedBlobs
	if c.NoBlobs {
		source.adapt = compare.WithoutBlobs
	}
	var fork compare.Fork
	err := errors.Join(errDest, errSource)
	if err == nil {
		fork, err = compare.LastCommon(ctx, dest, lenient{source}, storage.MaxTID, true)
	}
	if err != nil {
		return nil, fmt.Errorf("compare %v with %v: %w", c.Dest, c.Source, err)
	}
	if fork.Extra > 0 || len(fork.LostBlobs) > 0 { // a pack of either side may have interfered
		if c.Source.Kind != location.Archive {
			if packed, err := logcopy.PackedAfter(ctx, c.source, source.horizon); packed || err != nil {
				return nil, cmp.Or(err, errPacked)
			}
		}
		if packed, err := logcopy.PackedAfter(ctx, c.dest, dest.horizon); packed || err != nil {
			return nil, cmp.Or(err, fmt.Errorf("%v was packed during the comparison", c.Dest))
		}
	}
	if fork.Extra > 0 {
		return nil, location.Refuse("do not use it; "+newDestHint, "%w: transaction %v is not the same in %s, which ends at %v",
			ErrDiffers, fork.First, c.dest.Name(), last)
	}
	if c.NoBlobs {
		return nil, nil
	}
	return fork.LostBlobs, nil
}

// withUncheckedBlobs returns a transaction of the destination for a comparison, which would skip a blob that is refused
// as damaged.
func withUncheckedBlobs(txn *storage.Transaction) *storage.Transaction {
	out := *txn
	out.Records = func(yield func(storage.Record, error) bool) {
		for rec, err := range txn.Records {
			if open := rec.OpenBlob; open != nil {
				rec.OpenBlob = func(ctx context.Context) (io.ReadCloser, error) { return open(heal.WithMode(ctx, heal.Unchecked)) }
			}
			if !yield(rec, err) {
				return
			}
		}
	}
	return &out
}

// side is a range of a log that is being compared. A pack can drop the transactions that follow the
// last one that it marks as packed, so a side presents the next one as packed too.
type side struct {
	storage.Storage
	span
	horizon, next storage.TID
	progress      func(storage.TID)
	adapt         func(*storage.Transaction) *storage.Transaction // may be nil
}

func newSide(ctx context.Context, s storage.Storage, r span, progress func(storage.TID)) (d side, err error) {
	d = side{Storage: s, span: r, progress: progress}
	if a, ok := s.(*location.Archived); ok { // without downloading records
		if d.horizon = a.Point.Horizon; d.horizon != 0 {
			for info, err := range a.Point.Metadata(ctx, d.horizon+1, storage.MaxTID) {
				d.next = info.TID
				return d, err
			}
		}
	} else if d.horizon, err = compare.PackHorizon(ctx, s); d.horizon != 0 && err == nil {
		d.next, _, err = compare.FirstFrom(ctx, s, d.horizon+1, storage.MaxTID)
	}
	return d, err
}

// Iterate yields nothing before the range. Only an iteration without an end stops with the range,
// because the search for the pack horizon must look beyond it.
func (d side) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	if through == storage.MaxTID {
		through = d.through
	}
	return func(yield func(*storage.Transaction, error) bool) {
		for txn, err := range d.Storage.Iterate(ctx, max(from, d.from), through) {
			if err == nil {
				if d.adapt != nil {
					txn = d.adapt(txn)
				}
				d.progress(txn.TID)
				if txn.TID == d.next {
					marked := *txn
					marked.Status, txn = storage.StatusPacked, &marked
				}
			}
			if !yield(txn, err) {
				return
			}
		}
	}
}
