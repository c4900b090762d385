package daemon

import (
	"context"
	"os"
	"runtime"
	"sync"
	"time"

	diskturns "github.com/zeoraid/raidstorage/internal/disk/turns"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
)

// A thread keeps its Go processor during a system call of a few milliseconds. On a small machine, a job's reads and its
// computing can thus hold all of them, and clients wait although the cores are idle. Further processors prevent that. They
// also lower the peak rate of loads by a fifth, so the server has them only while a job takes turns with clients.
const (
	jobProcessors    = 8
	jobProcessorsFor = 5 * time.Second
)

// WithJobProcessors returns a context for the server of this process, which then has more Go processors while a job takes
// turns. It changes nothing if GOMAXPROCS is set.
func WithJobProcessors(ctx context.Context) context.Context {
	if os.Getenv("GOMAXPROCS") != "" {
		return ctx
	}
	disks := &diskturns.Disks{OnTurn: new(processors).raise}
	return openargs.With(ctx, func(a *openargs.Args) { a.Disks = disks })
}

type processors struct {
	mu    sync.Mutex
	lower *time.Timer // nil until the first raise
}

// raise ensures jobProcessors for another jobProcessorsFor.
func (p *processors) raise() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.lower != nil {
		p.lower.Reset(jobProcessorsFor)
	}
	if runtime.GOMAXPROCS(0) >= jobProcessors {
		return
	}
	runtime.GOMAXPROCS(jobProcessors)
	if p.lower == nil {
		// Without the closure, the goroutine would count as the runtime's own, for which synctest does not wait.
		p.lower = time.AfterFunc(jobProcessorsFor, func() { runtime.SetDefaultGOMAXPROCS() })
	}
}
