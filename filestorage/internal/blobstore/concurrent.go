package blobstore

import (
	"context"
	"sync"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/fdlimit"
)

// maxHelpers is the usual size of a set of helpers. It exceeds the blobs of an image with its scales, and
// bounds the open files and the buffers.
const maxHelpers = 16

// helpers has an element for each goroutine that works for a caller of run. A disk serves concurrent
// fsyncs in about the time of one.
type helpers chan struct{}

// newHelpers returns up to n helpers, each of which may have a file open.
func newHelpers(n int) helpers { return make(helpers, fdlimit.Concurrency(n)) }

// run calls step for the numbers below n, and reports each success as progress. A step for which no
// helper is free runs in the caller's goroutine, so callers that share h never wait for each other.
//
// After a failure, or once ctx is done, run starts no further step. It waits for all that it has started,
// and returns their errors.
func (h helpers) run(ctx context.Context, n int, step func(i int) error) (failures []error) {
	var running sync.WaitGroup
	var mu sync.Mutex // guards failures
	proceed := func(err error) bool {
		mu.Lock()
		defer mu.Unlock()
		if err != nil {
			failures = append(failures, err)
		}
		return len(failures) == 0
	}
	do := func(i int) {
		if proceed(step(i)) {
			deadline.Report(ctx)
		}
	}
	for i := 0; i < n && proceed(ctx.Err()); i++ {
		if isLast := i == n-1; isLast || !h.tryAcquire() {
			do(i)
			continue
		}
		running.Go(func() {
			do(i)
			<-h
		})
	}
	running.Wait()
	return failures
}

func (h helpers) tryAcquire() bool {
	select {
	case h <- struct{}{}:
		return true
	default:
		return false
	}
}
