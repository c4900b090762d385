package usage

import (
	"context"
	"fmt"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/storage"
)

// The phases of a Progress.
const (
	PhaseLog     = "log"     // reading the transactions
	PhaseObjects = "objects" // following references
	PhaseWaiting = "waiting" // for a pack of the mirror to finish
)

// Progress describes a running scan or search.
type Progress struct {
	Phase        string `json:"phase"`
	Transactions int64  `json:"transactions"`
	Objects      int64  `json:"objects"`
	Bytes        int64  `json:"bytes"`
	TotalBytes   int64  `json:"total_bytes"` // what Bytes will reach, or 0 if that is unknown
	// Done estimates the fraction of the work that is done, and Left the time left. Each is 0 if unknown.
	Done float64          `json:"done,omitempty"`
	Left storage.Duration `json:"left_ns,omitempty"`
}

// String describes the progress in one line.
func (p Progress) String() string {
	if p.Phase == PhaseWaiting {
		return "waiting for a pack to finish"
	}
	read := plaintext.Size(p.Bytes)
	if p.TotalBytes > 0 {
		read = fmt.Sprintf("%d%% of %s", min(100, p.Bytes*100/p.TotalBytes), plaintext.Size(p.TotalBytes))
	}
	if p.Transactions == 0 {
		return fmt.Sprintf("%s read, %d objects", read, p.Objects)
	}
	return fmt.Sprintf("%s read, %d transactions, %d objects", read, p.Transactions, p.Objects)
}

const (
	progressInterval = 200 * time.Millisecond
	// maxBurst is how far a reader may catch up after it has fallen behind its rate limit.
	maxBurst = time.Second
	// minSleep keeps small reads from sleeping one by one.
	minSleep = 10 * time.Millisecond
	// clockBytes is how much may be read between two looks at the clock.
	clockBytes = 32 << 10
)

// pacer applies the limits and reports progress.
type pacer struct {
	progress  Progress
	opts      Options
	began     time.Time // when reading the log began
	unpaid    int64     // bytes read since the last look at the clock
	due, last time.Time // when the bytes read so far are within the limit; the last report
}

// read accounts for n bytes, and waits as long as the rate limit requires.
func (p *pacer) read(ctx context.Context, n int64) error {
	if err := p.checkObjects(p.progress.Objects); err != nil {
		return err
	}
	rate := p.opts.BytesPerSecond
	if p.unpaid += n; p.unpaid < clockBytes && (rate == 0 || p.unpaid < rate/10) {
		return nil
	}
	n, p.unpaid = p.unpaid, 0
	now := time.Now()
	if now.Sub(p.last) >= progressInterval {
		p.report()
	}
	if rate == 0 {
		return ctx.Err()
	}
	if p.due.IsZero() {
		p.due = now
	} else if earliest := now.Add(-maxBurst); p.due.Before(earliest) {
		p.due = earliest
	}
	p.due = p.due.Add(time.Duration(float64(n) / float64(rate) * float64(time.Second)))
	if wait := p.due.Sub(now); wait >= minSleep {
		return backoff.Sleep(ctx, wait)
	}
	return ctx.Err()
}

func (p *pacer) checkObjects(n int64) error {
	if limit := p.opts.MaxObjects; limit > 0 && n > limit {
		return fmt.Errorf("the server examines at most %d objects; run zeoraid usage on a Data.fs instead", limit)
	}
	return nil
}

func (p *pacer) report() {
	p.last = time.Now()
	if p.opts.Progress != nil {
		now := p.progress
		if now.Phase == PhaseLog && now.Bytes < now.TotalBytes {
			now.Done = float64(now.Bytes) / float64(now.TotalBytes)
			now.Left = storage.Duration(progress.Left(p.last.Sub(p.began), now.Done))
		}
		p.opts.Progress(now)
	}
}
