package zeoclient

import (
	"context"
	"sync"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// The Python server keeps the last transaction of an iterator that is released before its end, until the
// client disconnects. Before ZEO 5.4, that includes an open data file. The client therefore advances such
// iterators to their end if that is near, and gives a near end to a search that it has seen before.

const (
	maxSkipped   = 256 // transactions that are skipped to reach the end
	maxSkipping  = 32  // iterations of a connection that do so at a time
	maxEarlyEnds = 1024
)

// earlyEnds remembers the transaction at which a search of headers has stopped, by the search's first tid.
type earlyEnds struct {
	mu   sync.Mutex
	ends map[storage.TID]storage.TID
}

func (e *earlyEnds) add(from, end storage.TID) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.ends == nil || len(e.ends) == maxEarlyEnds {
		e.ends = make(map[storage.TID]storage.TID)
	}
	e.ends[from] = end
}

// expected returns the tid at which a search of the given range will probably stop.
func (e *earlyEnds) expected(from, through storage.TID) storage.TID {
	e.mu.Lock()
	defer e.mu.Unlock()
	if end, ok := e.ends[from]; ok && end >= from {
		return min(end, through)
	}
	return through
}

// drop abandons the requests for p and releases its record iterator on the server.
func (it *iteration) drop(p *pendingTxn) {
	for _, f := range append(p.ahead, p.record) {
		if f != nil {
			it.c.forget(f.call)
			it.inFlight--
		}
	}
	switch {
	case p.ended:
	case p.started:
		it.free(p.id)
	default:
		it.freeLater(p.start)
	}
}

// release frees the server's iterators when the iteration ends.
func (it *iteration) release(ctx context.Context) {
	for _, p := range it.window {
		it.drop(p)
	}
	if it.scout != nil && !it.scout.call.sent {
		it.scout = nil
	}
	leaks := it.c.info.python && it.found && !it.scoutEnded && !it.failed
	if leaks && it.startSkipping(ctx) {
		return
	}
	it.releaseNow()
}

// startSkipping runs skipToEnd in the background, unless ctx ends while too many others do.
func (it *iteration) startSkipping(ctx context.Context) bool {
	select {
	case it.c.skipping <- struct{}{}: // even if ctx has ended
	default:
		select {
		case it.c.skipping <- struct{}{}:
		case <-ctx.Done():
			return false
		case <-it.c.done:
			return false
		}
	}
	return it.c.spawn(func() {
		defer func() { <-it.c.skipping }()
		it.skipToEnd(context.Background()) // the connection's timeout applies
	})
}

// skipToEnd advances both iterators to their end, if that is near, and releases them.
func (it *iteration) skipToEnd(ctx context.Context) {
	defer it.free(it.startMain.value)
	defer it.free(it.startScout.value)
	if it.scout != nil {
		if it.c.wait(ctx, it.scout.call) != nil {
			return
		}
		it.scoutEnded = it.scout.value == nil
	}
	if it.scoutEnded || it.exhaust(ctx, it.startScout.value, maxSkipped) {
		it.exhaust(ctx, it.startMain.value, maxSkipped+1) // the scout was one ahead
	}
}

// exhaust advances an iterator up to limit times, and reports whether it has ended.
func (it *iteration) exhaust(ctx context.Context, id int64, limit int) bool {
	isEnd := func(v zeowire.Value) (bool, error) { return v.IsNone(), nil }
	for range limit {
		if ended, err := request(ctx, it.c, zeowire.IteratorNext, isEnd, zeowire.Int(id)); ended || err != nil {
			return ended
		}
	}
	return false
}

// releaseNow releases both iterators without waiting for the server.
func (it *iteration) releaseNow() {
	if it.scout != nil {
		it.c.forget(it.scout.call)
	}
	if it.scoutEnded && !it.failed {
		it.finish()
		return
	}
	for _, f := range []*future[int64]{it.startScout, it.startMain} {
		if f != nil && !(f == it.startScout && it.scoutEnded) {
			it.freeLater(f)
		}
	}
}

// finish advances the main iterator to its end without waiting for the reply.
func (it *iteration) finish() {
	main := zeowire.Int(it.startMain.value)
	next := it.c.newCall(zeowire.IteratorNext, nil)
	_ = it.c.post(func(w *zeowire.Writer) error {
		if err := next.encode(w, main); err != nil {
			return err
		}
		return w.Message(zeowire.AsyncCall(zeowire.IteratorGC, zeowire.List(main)))
	})
}

// free releases an iterator on the server.
func (it *iteration) free(id int64) {
	// An error means that the connection is closed, which releases its iterators.
	_ = it.c.post(asyncCall(zeowire.IteratorGC, zeowire.List(zeowire.Int(id))))
}

// freeLater releases an iterator as soon as its id is known.
func (it *iteration) freeLater(f *future[int64]) {
	if f.ready() {
		if f.call.err == nil {
			it.free(f.value)
		}
		return
	}
	if !f.call.sent {
		return
	}
	it.c.spawn(func() {
		if it.c.wait(context.Background(), f.call) == nil {
			it.free(f.value)
		}
	})
}
