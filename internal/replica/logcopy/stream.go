package logcopy

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/storage"
)

// Streamer is a storage on another host that can receive a log without a round trip for each
// transaction or blob (rule N3).
type Streamer interface {
	// NewStream returns nil if that host does not accept streams. applied is called, from another
	// goroutine, with the weight of each transaction that the host has appended.
	NewStream(applied func(weight int64)) Stream
}

// Stream sends transactions to a host, which appends them with a [Writer] of its own. Its methods
// report the host's progress to the deadline of their context. After a failure of the host or the
// connection, all later calls fail, and the host holds a prefix of what was sent.
type Stream interface {
	// Append sends txn, to be appended if the log ends at last. It waits only if the host is
	// behind, and may return the error of an earlier transaction. If the records or blobs of txn
	// cannot be read, the host discards it, and the stream remains usable.
	Append(ctx context.Context, txn *storage.Transaction, last storage.TID) error
	// Flush waits until everything that was sent is durable.
	Flush(ctx context.Context) error
}

// send is Append for a target that receives a stream.
func (w *Writer) send(ctx context.Context, txn *storage.Transaction, last storage.TID) (weight int64, err error) {
	size, metered := &meter{progress: deadline.ProgressOf(ctx)}, *txn
	metered.Records = func(yield func(storage.Record, error) bool) {
		for rec, err := range txn.Records {
			size.record(&rec)
			if !yield(rec, err) {
				return
			}
		}
		size.flush()
	}
	if err := w.stream.Append(ctx, &metered, last); err != nil {
		return 0, err
	}
	w.pending++
	return MetaWeight(txn.Meta) + size.bytes.Load(), nil
}

// Batches reports whether transactions may be committed in the background; see [NewBatchWriter].
func (w *Writer) Batches() bool { return w.batcher != nil }

// Streams reports whether the target receives a stream. If a call was canceled or abandoned, such a
// target may still be appending, and must be closed before its log is examined.
func (w *Writer) Streams() bool { return w.stream != nil }
