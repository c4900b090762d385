package deadline

import (
	"context"
	"io"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/base/pausetimer"
)

// The speed of the slowest server that is not considered broken.
const (
	timePerRecord  = time.Millisecond
	bytesPerSecond = 4 << 20
)

// Allowance returns how much longer than its timeout a request of this size may take.
func Allowance(records int, bytes int64) time.Duration {
	return time.Duration(records)*timePerRecord + TransferTime(bytes, bytesPerSecond)
}

// Progress is the moving deadline of a call. It travels in the call's context, so that the progress
// of other calls to the same backend does not count: a disk may serve reads while its writes hang.
type Progress struct {
	timeout time.Duration
	start   time.Time
	latest  atomic.Int64    // time from start to the latest report, plus its allowance
	outer   *Progress       // of the enclosing call; may be nil
	queue   *Queue          // of the worker that runs the call; may be nil
	observe func()          // see Observe; may be nil
	opens   context.Context // has the observers of an enclosing Backend.Open; may be nil
}

type progressKey struct{}

// link makes the reports to p reach the calls that parent belongs to.
func (p *Progress) link(parent context.Context) {
	p.outer = ProgressOf(parent)
	if opening.Observed(parent) {
		p.opens = parent
	}
}

// WithProgress starts a deadline that passes when no progress is reported for timeout. The caller
// enforces it; [WithTimeout] does both.
func WithProgress(ctx context.Context, timeout time.Duration) (context.Context, *Progress) {
	p := &Progress{timeout: timeout, start: time.Now()}
	p.link(ctx)
	return context.WithValue(ctx, progressKey{}, p), p
}

// WithTimeout returns a context that expires when the call that gets it has reported no progress
// for timeout.
func WithTimeout(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	ctx, p := WithProgress(ctx, timeout)
	return pausetimer.WithExtensibleTimeout(ctx, timeout, p.Remaining)
}

// Observe returns a context whose progress also calls observe, as a server needs to pass it on to its
// client. observe may be called concurrently, and must be quick.
func Observe(ctx context.Context, observe func()) context.Context {
	ctx, p := WithProgress(ctx, 0)
	p.observe = observe
	return ctx
}

// ProgressOf returns the Progress of the call that ctx belongs to, or nil if it has none.
func ProgressOf(ctx context.Context) *Progress {
	p, _ := ctx.Value(progressKey{}).(*Progress)
	return p
}

// Report records that the call of ctx has made a step, such as a read from its disk. A call must
// report only work that it has completed itself, never that it is still waiting.
func Report(ctx context.Context) {
	if p := ProgressOf(ctx); p != nil {
		p.Report(0)
	} else {
		opening.Progress(ctx)
	}
}

// Report records that the call, and every call that encloses it, has made a step. The next step
// may take allowance longer than the timeout. Report does nothing if p is nil.
func (p *Progress) Report(allowance time.Duration) {
	if p == nil {
		return
	}
	if p.opens != nil {
		opening.Progress(p.opens)
	}
	// Since reads only the monotonic clock, which halves the cost of a report for each record.
	for until := p.start.Add(time.Since(p.start) + allowance); p != nil; p = p.outer {
		if latest := int64(until.Sub(p.start)); latest > p.latest.Load() {
			p.latest.Store(latest)
			if p.queue != nil {
				p.queue.latest.Store(latest)
			}
		}
		if p.observe != nil {
			p.observe()
		}
	}
}

// ProgressReader returns a reader that reports each read of r to the Progress of ctx. It allows the
// time to make all the bytes durable.
func ProgressReader(ctx context.Context, r io.ReadCloser) io.ReadCloser {
	return &progressReader{ReadCloser: r, progress: ProgressOf(ctx)}
}

type progressReader struct {
	io.ReadCloser
	progress *Progress
	bytes    int64
}

// Read implements io.Reader.
func (r *progressReader) Read(p []byte) (int, error) {
	n, err := r.ReadCloser.Read(p)
	r.bytes += int64(n)
	r.progress.Report(Allowance(0, r.bytes))
	return n, err
}

// Remaining postpones the deadline by paused, a time in which the process did not run, and returns
// how long the call may continue without another report.
func (p *Progress) Remaining(paused time.Duration) time.Duration {
	return time.Duration(p.latest.Add(int64(paused))) + p.timeout - time.Since(p.start)
}
