package etcd

// A takeover sends several requests for each mirror at once, and each request costs etcd far more than the operations
// in it. A term therefore combines a burst into a few transactions. Each has the conditions of all its parts, so it
// executes all of them or none, and is as safe to repeat as they are. If it is rejected, each part is sent alone.

import (
	"context"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
)

const (
	// maxUnbatched is the number of concurrent requests that are sent at once. A single mirror stays below it.
	maxUnbatched = 4
	// batchWindow is how long a batch waits for further parts.
	batchWindow = 10 * time.Millisecond
	// maxBatch bounds the parts of a batch. Most have one or two operations, and etcd allows 128 by default.
	maxBatch = 50
)

// batcher combines the concurrent transactions of one term.
type batcher struct {
	// send executes a transaction on condition that the term is current.
	send func(context.Context, txn) (*txnResponse, error)

	mu      sync.Mutex // guards the fields below, and the parts of the open batch
	callers int
	open    *batch // nil unless a batch takes further parts
}

type batch struct {
	parts int
	all   txn           // it has no Failure
	done  chan struct{} // closed when the fields below are set

	response *txnResponse // nil unless all parts have succeeded
	err      error        // applies to all parts
	unknown  bool         // the parts may have been applied, although response is nil
}

// do is like b.send. The transaction is sent after the call has begun, so it also confirms the term (rule H4).
func (b *batcher) do(ctx context.Context, x txn) (*txnResponse, error) {
	if ctx.Err() != nil {
		return b.send(ctx, x) // which fails without a request
	}
	joined, offset, isFirst := b.enter(x)
	defer b.leave()
	if joined == nil {
		return b.send(ctx, x)
	}
	if isFirst {
		b.flush(ctx, joined)
	}
	select {
	case <-joined.done:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if joined.err != nil {
		return nil, joined.err
	}
	if joined.response != nil {
		own := *joined.response
		own.Responses = own.Responses[offset : offset+len(x.Success)]
		return &own, nil
	}
	o, err := b.send(ctx, x)
	if o != nil && joined.unknown {
		o.retried = true
	}
	return o, err
}

// enter counts a caller, and adds x to a batch if there are many. offset is the place of its operations.
func (b *batcher) enter(x txn) (joined *batch, offset int, isFirst bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.callers++
	if b.callers <= maxUnbatched {
		return nil, 0, false
	}
	if b.open == nil || b.open.parts == maxBatch {
		b.open = &batch{done: make(chan struct{})}
	}
	joined, offset = b.open, len(b.open.all.Success)
	joined.parts++
	joined.all.Compare = append(joined.all.Compare, x.Compare...)
	joined.all.Success = append(joined.all.Success, x.Success...)
	return joined, offset, joined.parts == 1
}

func (b *batcher) leave() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.callers--
}

// flush waits for further parts, and sends the batch. If ctx ends first, the other callers send their parts themselves.
func (b *batcher) flush(ctx context.Context, full *batch) {
	defer close(full.done)
	_ = backoff.Sleep(ctx, batchWindow)
	b.mu.Lock()
	if b.open == full {
		b.open = nil
	}
	b.mu.Unlock()
	o, err := b.send(ctx, full.all)
	switch {
	case err == nil && o.Succeeded && len(o.Responses) == len(full.all.Success):
		full.response = o
	case err == nil:
		full.unknown = o.retried || o.Succeeded
	case ctx.Err() != nil || errtype.Is[*serverError](err): // it may be too large, or write a key twice
		full.unknown = true
	default: // etcd is unreachable, or the term has ended
		full.err = err
	}
}
