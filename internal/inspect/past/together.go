package past

// Several mirrors are rewound as ZODB commits: all vote in the order of their names, and then finish in
// that order. While all commit locks are held, no client has committed to only some of the mirrors, so
// the rewind reverts each transaction everywhere or nowhere (rule O12).

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/inspect/points"
	"github.com/zeoraid/raidstorage/storage"
)

// ErrPartial reports that some mirrors were rewound before another failed.
var ErrPartial = errors.New("only some of the mirrors were rewound")

// Locate returns the transaction to which a rewind to at would return, or the reason for its refusal.
func Locate(ctx context.Context, s storage.Storage, at storage.TID, now time.Time) (storage.TID, error) {
	m, err := locate(ctx, "cannot rewind", s, at, now)
	return m.tid, err
}

// part is the rewind of one of several mirrors. Its methods do nothing on a nil part.
type part struct {
	all                 []*part
	index               int
	staged, voted, done chan struct{}
	report              Report // set before done is closed, as is err
	err                 error
}

func await(ctx context.Context, c <-chan struct{}) error {
	select {
	case <-c:
	case <-ctx.Done():
	}
	return context.Cause(ctx)
}

// beforeLock waits until all parts have staged their objects, and the earlier ones have voted.
func (p *part) beforeLock(ctx context.Context) (err error) {
	if p == nil {
		return nil
	}
	close(p.staged)
	if p.index > 0 {
		return await(ctx, p.all[p.index-1].voted)
	}
	for _, other := range p.all {
		err = await(ctx, other.staged)
	}
	return err
}

// beforeFinish waits, with the commit lock held, until all parts have voted and the earlier ones have
// finished. Only the first part can still be canceled.
func (p *part) beforeFinish(ctx context.Context) error {
	if p == nil {
		return nil
	}
	close(p.voted)
	if p.index == 0 {
		return await(ctx, p.all[len(p.all)-1].voted)
	}
	<-p.all[p.index-1].done // bounded by the timeouts of the locks, votes and finishes
	return p.all[p.index-1].err
}

// RewindAll rewinds each mirror to its transaction in ends, and ignores opts.To. If one refuses, none is changed.
func RewindAll(ctx context.Context, mirrors map[string]Mirror, ends points.Point, opts RewindOptions) (map[string]Report, error) {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	names := slices.SortedFunc(maps.Keys(mirrors), points.Compare)
	all := make([]*part, len(names))
	for i := range all {
		all[i] = &part{all: all, index: i, staged: make(chan struct{}), voted: make(chan struct{}), done: make(chan struct{})}
	}
	var group sync.WaitGroup
	for i, name := range names {
		group.Go(func() {
			p, opts := all[i], opts
			defer close(p.done)
			opts.To, opts.part = ends[name], p
			if p.report, p.err = mirrors[name].Rewind(ctx, opts); p.err != nil {
				fail(fmt.Errorf("mirror %s: %w", name, p.err))
			}
		})
	}
	group.Wait()
	reports, changed := make(map[string]Report), false
	for i, p := range all {
		if p.err != nil && changed {
			return nil, fmt.Errorf("%w to the point %s (done: %s; remaining: %s): %w",
				ErrPartial, points.Format(ends), strings.Join(names[:i], ", "), strings.Join(names[i:], ", "), context.Cause(ctx))
		} else if p.err != nil {
			return nil, context.Cause(ctx)
		}
		reports[names[i]], changed = p.report, changed || p.report.TID != 0
	}
	return reports, nil
}
