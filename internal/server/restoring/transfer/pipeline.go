package transfer

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
	"github.com/zeoraid/raidstorage/storage"
)

// Limits of the transactions that are staged ahead of the one that is being written to a file.
const (
	maxStaged      = 256
	maxStagedBytes = 16 << 20
)

// flushDelay bounds how long a transaction in a partial file is not durable, and so how much a killed
// copy must read again. The file itself flushes by the size of the records, which omits the blobs.
const flushDelay = 250 * time.Millisecond

// pipeline commits staged transactions in order in another goroutine, so that reading the source and
// making blobs durable overlap with writing the log. Its methods belong to one goroutine, on which
// they also call committed.
type pipeline struct {
	todo, done chan stagedTxn
	writer     sync.WaitGroup
	committed  func(stagedTxn)
	window     int   // the limit of count. It starts at 1, so that a destination that refuses to commit receives little
	count      int   // transactions in flight
	bytes      int64 // their weight
	err        error // of the first failed commit
	failed     error // the first error of the writer, which owns the field until it ends
}

type stagedTxn struct {
	*logcopy.Staged
	digest   uint64
	size     int64   // for Result.Bytes
	progress float64 // for Result.Done
	hasBlobs bool
	err      error
}

// startPipeline returns a pipeline that appends to a log that ends at last, with at most depth
// transactions in flight. The caller must not commit through w until it has called close.
// digests is nil unless the log is a partial file.
func startPipeline(ctx context.Context, w *logcopy.Writer, digests *digestFile, last storage.TID, depth int, committed func(stagedTxn)) *pipeline {
	p := &pipeline{todo: make(chan stagedTxn, depth), done: make(chan stagedTxn, depth), committed: committed, window: 1}
	p.writer.Go(func() {
		var flush <-chan time.Time
		var group []stagedTxn
		for {
			select {
			case <-flush:
				flush = nil
				if p.failed == nil {
					p.failed = cmp.Or(digests.file.Sync(), w.Flush(ctx))
				}
			case txn, ok := <-p.todo:
				if !ok {
					return
				}
				group = append(group[:0], txn)
				for range len(p.todo) {
					group = append(group, <-p.todo)
				}
				if p.failed == nil && digests != nil {
					p.failed = digests.add(group)
					if flush == nil {
						flush = time.After(flushDelay)
					}
				}
				p.commit(ctx, w, group, last)
				last = group[len(group)-1].TID
				clear(group)
			}
		}
	})
	return p
}

// commit appends transactions to a log that ends at last, and passes each to done. Small ones share a
// write. One with blobs commits alone, so that the failure of a blob names its transaction.
func (p *pipeline) commit(ctx context.Context, w *logcopy.Writer, group []stagedTxn, last storage.TID) {
	committed := 0
	count := func(int64) { committed++ }
	for _, txn := range group {
		switch {
		case p.failed != nil:
			_ = txn.Abort(ctx) // the first error counts
		case len(group) > 1 && !txn.hasBlobs:
			p.failed = w.Submit(ctx, txn.Staged, last, count)
		default:
			p.failed = w.Commit(ctx, txn.Staged, last)
			if p.failed == nil {
				committed++
			}
		}
		last = txn.TID
	}
	if len(group) > 1 { // a server gets one at a time, and its reply is not awaited
		p.failed = cmp.Or(p.failed, w.Wait(ctx))
	}
	for i, txn := range group {
		if i >= committed {
			txn.err = p.failed
		}
		p.done <- txn
	}
}

// add queues txn, and waits until there is room for another. It returns the error of any commit so far.
func (p *pipeline) add(txn stagedTxn) error {
	p.count, p.bytes = p.count+1, p.bytes+txn.Weight()
	p.todo <- txn
	for len(p.done) > 0 || p.count == p.window || p.bytes > maxStagedBytes {
		p.collect(<-p.done)
	}
	return p.err
}

func (p *pipeline) collect(txn stagedTxn) {
	p.count, p.bytes = p.count-1, p.bytes-txn.Weight()
	if p.err = cmp.Or(p.err, txn.err); p.err == nil {
		p.window = min(p.window+1, cap(p.todo))
		p.committed(txn)
	}
}

// close waits for the transactions in flight, and returns the error of the first that failed.
func (p *pipeline) close() error {
	close(p.todo)
	p.writer.Wait() // done has room for all
	for p.count > 0 {
		p.collect(<-p.done)
	}
	return p.failed
}
