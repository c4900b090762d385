package deadline

import (
	"context"
	"io"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/pausetimer"
	"github.com/zeoraid/raidstorage/internal/base/silence"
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

// Progress is the moving deadline of a call.
type Progress = silence.Progress

// WithProgress starts a deadline that passes when no progress is reported for timeout. The caller
// enforces it; [WithTimeout] does both.
func WithProgress(ctx context.Context, timeout time.Duration) (context.Context, *Progress) {
	return silence.With(ctx, timeout)
}

// WithTimeout returns a context that expires when the call that gets it has reported no progress
// for timeout. Each report postpones its Deadline.
func WithTimeout(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	ctx, p := WithProgress(ctx, timeout)
	return pausetimer.WithExtensibleTimeout(ctx, timeout, p.Remaining)
}

// Observe returns a context whose progress also calls observe, as a server needs to pass it on to its
// client. observe may be called concurrently, and must be quick.
func Observe(ctx context.Context, observe func()) context.Context {
	return silence.Observe(ctx, observe)
}

// ProgressOf returns the Progress of the call that ctx belongs to, or nil if it has none.
func ProgressOf(ctx context.Context) *Progress { return silence.Of(ctx) }

// Report records that the call of ctx has made a step, such as a read from its disk. A call must
// report only work that it has completed itself, never that it is still waiting.
func Report(ctx context.Context) { silence.Of(ctx).Report(0) }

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
