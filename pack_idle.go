package raidstorage

import (
	"context"
	"math"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/internal/mirror/guard"
)

// A pack rewrites one backend at a time, so that it never slows down or fills all the disks that clients
// use. Without clients, and with ample space, it rewrites them together. When a client appears, all
// rewrites but the first are canceled, and repeated in turn.

const (
	// minPackIdle is how long a pack must have run without clients.
	minPackIdle  = 250 * time.Millisecond
	packIdlePoll = 20 * time.Millisecond
)

// clientCalls returns a number that changes with each load and commit on the backends of the pack.
func (p *packRun) clientCalls() (n int64) {
	for _, s := range p.order {
		n += s.b.loads.Load() + s.b.commits.Load()
	}
	return n
}

func (p *packRun) idle() bool {
	return time.Since(p.began) >= minPackIdle && p.clientCalls() == p.callsBefore
}

// haveRoomForAll reports whether each disk could take the new files of all backends, which may share it.
func (p *packRun) haveRoomForAll(ctx context.Context, natives []*session) bool {
	needed, free := int64(0), int64(math.MaxInt64)
	for _, s := range natives {
		room, err := s.room(ctx, false)
		if err != nil || room.Data < 0 {
			return false
		}
		needed, free = needed+room.Data, min(free, room.Free)
	}
	return needed < free
}

// prepareTogether prepares the backends of an idle mirror, and returns their outcomes. A backend without
// an outcome must still be prepared.
func (p *packRun) prepareTogether(ctx context.Context, natives []*session, opts PackOptions) map[*session]error {
	if len(natives) < 2 || !p.idle() || !p.haveRoomForAll(ctx, natives) {
		return nil
	}
	whileIdle, endIdle := context.WithCancel(ctx)
	var watcher, rewrites sync.WaitGroup
	defer watcher.Wait()
	defer endIdle()
	watcher.Go(func() {
		defer endIdle()
		for p.idle() && backoff.Sleep(whileIdle, packIdlePoll) == nil {
		}
	})

	packs, errs := make([]*guard.StagedPack, len(natives)), make([]error, len(natives))
	for i := 1; i < len(natives); i++ {
		rewrites.Go(func() { packs[i], errs[i] = natives[i].storage.Stage(progress.WithStep(ctx, nil), whileIdle, opts) })
	}
	packs[0], errs[0] = natives[0].storage.Stage(p.status.meter.Rewrite(ctx, 0), ctx, opts)
	rewrites.Wait()

	outcomes := make(map[*session]error)
	for i, s := range natives {
		switch err := errs[i]; {
		case err == nil:
			p.staged[s], outcomes[s] = packs[i], nil
		case i > 0 && whileIdle.Err() != nil && !isTimeout(err): // canceled
		default:
			outcomes[s] = err
		}
	}
	return outcomes
}
