// Package background runs a goroutine until its owner stops it.
package background

import (
	"context"
	"sync"
)

// Go calls run in a new goroutine, with a context derived from ctx. The function stop cancels that
// context and waits for run to return. It may be called more than once.
func Go(ctx context.Context, run func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() { run(ctx) })
	return func() {
		cancel()
		running.Wait()
	}
}
