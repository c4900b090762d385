package logcopy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/txlink"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
)

// Records are copied where bytes cannot be (rule V17): from or to a ZEO server or a wrapped storage, to an
// asynchronous backend, and to a log that is no prefix of the source, as after a pack.

// Copy appends to target the transactions of source that it lacks, as raidstorage.Copy describes.
func Copy(ctx context.Context, target, source storage.Storage, allowMissingBlobs bool) (storage.TID, error) {
	refuse := func(format string, args ...any) error {
		return &storage.InvalidError{Op: "copy " + source.Name() + " to " + target.Name(), Reason: fmt.Sprintf(format, args...)}
	}
	var head loadhint.Head
	last, err := target.LastTID(new(loadhint.Head).Context(ctx))
	if err != nil {
		return 0, err
	}
	head.Position = uint64(last)
	end, err := source.LastTID(head.Context(ctx))
	if err != nil {
		return 0, err
	}
	if end < last && storage.TID(head.Origin) >= last {
		return 0, refuse("the source is a delayed replica that has yet to reach the destination's last transaction %v", last)
	}
	packed := refuse("the source was packed beyond the end of the destination; copy to an empty storage")
	horizon, err := acceptedHorizon(ctx, target, source, &head, last)
	switch {
	case errors.Is(err, errOvertaken), errors.Is(err, loadhint.ErrPacked):
		err = packed
	case errors.Is(err, ErrIncomplete):
		err = refuse("the destination ends in packed transactions, and lacks objects that the source has: the source was " +
			"restored to a state before a pack, or the destination was packed with garbage collection; copy to an empty storage")
	}
	if err != nil {
		return 0, err
	}
	from, confirmed, guard := last, last == 0, NewPackGuard(source, horizon)
	last, err = AppendAll(ctx, target, last, func(yield func(*storage.Transaction, error) bool) {
		for txn, err := range Resume(loadhint.IntactRecords(checksum.Verifying(ctx)), source, from, storage.MaxTID) {
			if err == nil && !confirmed && head.Broken() { // the source may have been restored since the check
				err = checkSameAt(ctx, target, source, from)
			}
			confirmed = true
			if err == nil {
				err = guard.Check(ctx, txn.Meta)
				txn = guardBlobs(ctx, source, txn, allowMissingBlobs)
			}
			if !yield(txn, err) {
				return
			}
		}
	})
	if err == nil {
		err = guard.Finish(ctx)
	}
	if errors.Is(err, loadhint.ErrPacked) {
		err = packed
	}
	if err != nil {
		return 0, err
	}
	// A pack beyond the end of the iteration removes revisions that are current at that end.
	if overtaken, err := PackedAfter(ctx, source, last); err != nil || overtaken {
		return 0, cmp.Or(err, packed)
	}
	return last, nil
}

var (
	errOvertaken = errors.New("a pack has overtaken the target")
	// ErrIncomplete is the result of [CheckComplete].
	ErrIncomplete = errors.New("a pack has removed objects from the target only")
)

// acceptedHorizon returns the last transaction of source that may be packed, for a target that ends at
// last. A later one means that a pack has overtaken the target.
func acceptedHorizon(ctx context.Context, target, source storage.Storage, head *loadhint.Head, last storage.TID) (storage.TID, error) {
	if last != 0 {
		if err := checkSameAt(ctx, target, source, last); err != nil {
			return 0, err
		}
		packed, err := PackedAfter(ctx, source, last)
		if err != nil {
			return 0, err
		}
		if !packed && storage.TID(head.Packed) <= last {
			return last, CheckComplete(ctx, target, source, last)
		}
	}
	horizon, err := compare.PackHorizon(ctx, source)
	if err != nil || last == 0 {
		return horizon, err
	}
	// A first copy that has stopped within the packed part has exactly what a new one would have.
	same, err := samePrefix(ctx, target, source, last)
	if err == nil && !same {
		err = errOvertaken
	}
	return horizon, err
}

// CheckComplete returns ErrIncomplete if target ends at last in packed transactions, and lacks a revision
// that is current there in source. Their pack may have gone beyond last, and been lost in a restore.
func CheckComplete(ctx context.Context, target, source storage.Storage, last storage.TID) error {
	if _, packed, err := compare.FirstFrom(ctx, target, last, last); err != nil || !packed {
		return err
	}
	if same, err := samePrefix(ctx, target, source, last); err != nil || same {
		return err
	}
	for txn, err := range source.Iterate(loadhint.IgnoreBlobs(ctx), 0, last) { // target may have had a pack of its own
		if err != nil {
			return err
		}
		for rec, err := range txn.Records {
			if err != nil {
				return err
			}
			have, err := serialAt(ctx, target, rec.OID, last)
			want := have
			if err == nil && have < rec.TID {
				want, err = serialAt(ctx, source, rec.OID, last)
			}
			if err != nil || have != want {
				return cmp.Or(err, ErrIncomplete)
			}
		}
	}
	return nil
}

// serialAt returns the serial that oid has after transaction tid, or 0 if it does not exist.
func serialAt(ctx context.Context, s storage.Storage, oid storage.OID, tid storage.TID) (storage.TID, error) {
	rev, err := s.LoadBefore(ctx, oid, tid+1)
	if errtype.Is[*storage.NotFoundError](err) {
		return 0, nil
	}
	return rev.Serial, err
}

// checkSameAt returns an error unless source has the last transaction of target.
func checkSameAt(ctx context.Context, target, source storage.Storage, last storage.TID) error {
	if same, err := compare.SameAt(ctx, target, source, last); same || err != nil {
		return err
	}
	horizon, err := compare.PackHorizon(ctx, source)
	if err != nil {
		return err
	}
	next, packed, err := compare.FirstFrom(ctx, source, horizon+1, last)
	if err != nil {
		return err
	}
	refusal := &storage.InvalidError{Op: "copy " + source.Name() + " to " + target.Name(),
		Reason: fmt.Sprintf("the destination's last transaction %v is not in the source", last)}
	if !packed && (horizon == 0 || next != 0) {
		return fmt.Errorf("%w: %w", refusal, &storage.RolledBackError{Storage: source.Name(), TID: last})
	}
	refusal.Reason += ", or was removed by a pack"
	return refusal
}

// samePrefix reports whether both logs have the same packed transactions and records up to last. It stops
// at the first difference.
func samePrefix(ctx context.Context, a, b storage.Storage, last storage.TID) (bool, error) {
	ctx = loadhint.IgnoreBlobs(ctx)
	next, stop := iter.Pull2(b.Iterate(ctx, 0, last))
	defer stop()
	for txn, err := range a.Iterate(ctx, 0, last) {
		other, otherErr, ok := next()
		if err := errors.Join(err, otherErr); err != nil || !ok || txn.Status != storage.StatusPacked || other.Status != txn.Status {
			return false, err
		}
		mine, err := compare.Summarize(ctx, compare.WithoutBlobs(txn))
		theirs, otherErr := compare.Summarize(ctx, compare.WithoutBlobs(other))
		if err := errors.Join(err, otherErr); err != nil || mine.Digest != theirs.Digest {
			return false, err
		}
	}
	return true, nil
}

// AppendAll appends log to target, which ends at last, makes it durable, and returns the new last tid.
func AppendAll(ctx context.Context, target storage.Storage, last storage.TID, log iter.Seq2[*storage.Transaction, error]) (storage.TID, error) {
	w := NewWriter(target, true)
	defer w.Abandon(ctx)
	for txn, err := range log {
		if err == nil {
			_, err = w.Append(ctx, txn, last)
		}
		if err != nil {
			return 0, err
		}
		last = txn.TID
	}
	if err := w.Flush(ctx); err != nil {
		return 0, err
	}
	return last, nil
}

// Abandon waits briefly for a finish that an interrupted copy has left in flight. Otherwise the
// server could append that transaction after the next copy has examined the end of its log.
func (w *Writer) Abandon(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
	defer cancel()
	_ = w.Wait(ctx) // the copy has failed already, or has flushed
}

// MissingBlobError reports that the source lacks a blob. It does not wrap the
// [*storage.NotFoundError], for which a [Writer] would drop the blob.
type MissingBlobError struct {
	OID storage.OID
	TID storage.TID
}

func (e *MissingBlobError) Error() string {
	return fmt.Sprintf("the blob of object %v in transaction %v is missing", e.OID, e.TID)
}

// guardBlobs returns txn with records that fail instead of losing their blobs. allowMissing excuses only
// the blobs that source has lost, not those that a pack has removed meanwhile.
func guardBlobs(ctx context.Context, source storage.Storage, txn *storage.Transaction, allowMissing bool) *storage.Transaction {
	var listed txlink.BlobList
	if _, err := storage.Can[storage.BlobLoader](source); err != nil {
		listed = txlink.BlobListOf(txlink.Of(source))
	}
	out := *txn
	out.Records = func(yield func(storage.Record, error) bool) {
		for rec, err := range txn.Records {
			if open := rec.OpenBlob; open != nil {
				rec.OpenBlob = func(ctx context.Context) (io.ReadCloser, error) {
					blob, err := open(ctx)
					if !errtype.Is[*storage.NotFoundError](err) {
						return blob, err
					}
					if !allowMissing {
						err = &MissingBlobError{rec.OID, rec.TID}
					}
					return nil, cmp.Or(CheckNotPacked(ctx, source, rec.OID, rec.TID), err)
				}
			} else if err == nil && !allowMissing {
				err = checkNoBlob(ctx, listed, rec)
			}
			if !yield(rec, err) {
				return
			}
		}
	}
	return &out
}

// checkNoBlob returns an error if rec, for which its source offers no blob, has one. The source then has no blob directory.
func checkNoBlob(ctx context.Context, listed txlink.BlobList, rec storage.Record) error {
	hasBlob, err := listed.Has(ctx, uint64(rec.OID), uint64(rec.TID))
	if hasBlob || pickleref.IsBlob(rec.Data) {
		return &MissingBlobError{rec.OID, rec.TID}
	}
	return err
}

// CheckNotPacked returns [loadhint.ErrPacked] if s no longer has the record of oid in transaction tid.
func CheckNotPacked(ctx context.Context, s storage.Storage, oid storage.OID, tid storage.TID) error {
	if _, err := s.LastTID(new(loadhint.Head).Context(ctx)); err != nil { // a read-only file has yet to see the pack
		return err
	}
	if serial, err := serialAt(ctx, s, oid, tid); err != nil || serial == tid {
		return err
	}
	if horizon, err := compare.PackHorizon(ctx, s); err != nil || horizon == 0 { // tids that step back also hide a record
		return err
	}
	return loadhint.ErrPacked
}
