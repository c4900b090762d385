package usage

import (
	"context"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/internal/inspect/objgraph"
	"github.com/zeoraid/raidstorage/storage"
)

// Limits of the entries on their way from the reader of the log to the tracker. They let the reader
// continue while the graph parses its pending records.
const (
	batchEntries = 512
	batchBytes   = 256 << 10
	maxBatches   = 32
)

// entry is a record or, if start is set, the start of transaction TID.
type entry struct {
	storage.Record
	start          bool
	size, blobSize int64 // in the log; for a start, that of the metadata
	blobGrowth     int64 // blobSize, or 0 if an earlier record has the same file
}

// tracker follows the objects through the log. That takes as long as reading the log, so it runs in
// its own goroutine, and the reader may use only the field objects meanwhile.
type tracker struct {
	now *state
	// retained is the pack that keeps Options.Days of history. It is nil until the log has passed
	// packTime.
	retained *packModel
	packTime storage.TID
	classes  []Class // by objgraph.Class; every record counts as old until the end
	objects  atomic.Int64
}

// run applies batches until the channel is closed, and returns them to spare. It fails only if ctx is done.
func (t *tracker) run(ctx context.Context, batches <-chan []entry, spare chan<- []entry) error {
	for batch := range batches {
		if batch == nil {
			continue
		}
		for i := range batch {
			if err := t.apply(ctx, &batch[i]); err != nil {
				return err
			}
		}
		t.objects.Store(int64(len(t.now.objects)))
		clear(batch)
		select {
		case spare <- batch[:0]:
		default:
		}
	}
	return nil
}

func (t *tracker) apply(ctx context.Context, e *entry) error {
	if e.start && t.retained == nil && e.TID > t.packTime {
		t.retained = newPackModel(t.now.snapshot(), t.packTime)
	}
	t.now.bytes += e.size
	t.now.blobBytes += e.blobGrowth
	if e.start {
		t.now.begin(e.TID, e.size)
		return nil
	}
	class := t.now.graph.Class(t.now.set(e.Record, e.blobSize))
	for int(class) >= len(t.classes) {
		t.classes = append(t.classes, Class{Class: t.now.graph.ClassName(objgraph.Class(len(t.classes)))})
	}
	c := &t.classes[class]
	c.OldRevisions++
	c.OldBytes += e.size
	c.OldBlobBytes += e.blobGrowth
	if t.retained == nil {
		return nil
	}
	return t.retained.later(ctx, e.Record, e.blobSize)
}

// batcher passes entries to a tracker.
type batcher struct {
	batches, spare chan []entry // full ones, and empty ones for reuse
	batch          []entry
	bytes          int
}

// newBatcher allocates all batches, so that the memory of a scan does not depend on how far the tracker
// has ever fallen behind. Besides those in the queue, the reader and the tracker each hold one.
func newBatcher() batcher {
	b := batcher{batches: make(chan []entry, maxBatches), spare: make(chan []entry, maxBatches+2)}
	for range cap(b.spare) {
		b.spare <- make([]entry, 0, batchEntries)
	}
	b.batch = <-b.spare
	return b
}

func (b *batcher) add(ctx context.Context, e entry) error {
	b.batch, b.bytes = append(b.batch, e), b.bytes+len(e.Data)
	if len(b.batch) < batchEntries && b.bytes < batchBytes {
		return nil
	}
	return b.flush(ctx)
}

// flush sends the batch. Empty batches follow one with a large record, so that the capacity of the
// channel also limits its bytes.
func (b *batcher) flush(ctx context.Context) error {
	for range min(max(b.bytes/batchBytes, 1), maxBatches) {
		select {
		case b.batches <- b.batch:
			b.batch = nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	select {
	case b.batch = <-b.spare:
	default:
		b.batch = make([]entry, 0, batchEntries)
	}
	b.bytes = 0
	return nil
}
