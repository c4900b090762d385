package logcopy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"time"

	"github.com/zeoraid/raidstorage/internal/checksum"
	"github.com/zeoraid/raidstorage/internal/compare"
	"github.com/zeoraid/raidstorage/internal/pickleref"
	"github.com/zeoraid/raidstorage/storage"
)

// Copy appends to target the transactions of source that it lacks, as raidstorage.Copy describes.
func Copy(ctx context.Context, target, source storage.Storage, allowMissingBlobs bool) (storage.TID, error) {
	refuse := func(format string, args ...any) error {
		return &storage.InvalidError{Op: "copy " + source.Name() + " to " + target.Name(), Reason: fmt.Sprintf(format, args...)}
	}
	last, err := target.LastTID(ctx)
	if err != nil {
		return 0, err
	}
	horizon := last // a later packed transaction means that a pack has overtaken the target
	if last == 0 {
		horizon, err = compare.PackHorizon(ctx, source)
	} else if same, failed := compare.SameAt(ctx, target, source, last); !same {
		err = cmp.Or(failed, refuse("the destination's last transaction %v is not in the source, or was removed by a pack", last))
	}
	if err != nil {
		return 0, err
	}
	packed := refuse("the source was packed beyond the end of the destination; copy to an empty storage")
	last, err = AppendAll(ctx, target, last, func(yield func(*storage.Transaction, error) bool) {
		for txn, err := range source.Iterate(checksum.Verifying(ctx), last+1, storage.MaxTID) {
			switch {
			case err != nil:
			case txn.Status == storage.StatusPacked && txn.TID > horizon:
				err = packed
			case !allowMissingBlobs:
				txn = requireBlobs(txn)
			}
			if !yield(txn, err) {
				return
			}
		}
	})
	if err != nil {
		return 0, err
	}
	// A pack beyond the end of the iteration removes revisions that are current at that end.
	if _, overtaken, err := compare.FirstFrom(ctx, source, last+1, storage.MaxTID); err != nil || overtaken {
		return 0, cmp.Or(err, packed)
	}
	return last, nil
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

// requireBlobs returns txn with records that fail instead of losing their blobs.
func requireBlobs(txn *storage.Transaction) *storage.Transaction {
	out := *txn
	out.Records = func(yield func(storage.Record, error) bool) {
		for rec, err := range txn.Records {
			if open := rec.OpenBlob; open != nil {
				rec.OpenBlob = func(ctx context.Context) (io.ReadCloser, error) {
					blob, err := open(ctx)
					if _, lost := errors.AsType[*storage.NotFoundError](err); lost {
						err = &MissingBlobError{rec.OID, rec.TID}
					}
					return blob, err
				}
			} else if err == nil && pickleref.IsBlob(rec.Data) { // the source has no blob directory
				err = &MissingBlobError{rec.OID, rec.TID}
			}
			if !yield(rec, err) {
				return
			}
		}
	}
	return &out
}
