package deadline

import (
	"context"
	"io"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/opening"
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

// Progress is the moving deadline of a call whose size is not known in advance, such as a
// comparison or the copy of a transaction. It travels in the call's context, so that the progress
// of other calls to the same backend does not count.
type Progress struct {
	timeout time.Duration
	start   time.Time
	latest  atomic.Int64 // time from start to the latest report, plus its allowance
	outer   *Progress    // of the enclosing call; may be nil
	notify  func()       // extends the timeout of an enclosing Backend.Open; may be nil
}

type progressKey struct{}

// WithProgress starts a deadline that passes when no progress is reported for timeout. The caller
// enforces it; [Policy.SinceProgress] does both.
func WithProgress(ctx context.Context, timeout time.Duration) (context.Context, *Progress) {
	p := &Progress{timeout: timeout, start: time.Now(), outer: ProgressOf(ctx)}
	if opening.Observed(ctx) {
		p.notify = func() { opening.Progress(ctx) }
	}
	return context.WithValue(ctx, progressKey{}, p), p
}

// ProgressOf returns the Progress of the call that ctx belongs to, or nil if it has none.
func ProgressOf(ctx context.Context) *Progress {
	p, _ := ctx.Value(progressKey{}).(*Progress)
	return p
}

// Report records that the call, and every call that encloses it, has made a step. The next step
// may take allowance longer than the timeout. Report does nothing if p is nil.
func (p *Progress) Report(allowance time.Duration) {
	if p != nil && p.notify != nil {
		p.notify()
	}
	for ; p != nil; p = p.outer {
		if latest := int64(time.Since(p.start) + allowance); latest > p.latest.Load() {
			p.latest.Store(latest)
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
