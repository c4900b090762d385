package daemon

// A disk that hangs only on writes passes a mirror's health checks. The first commit to each mirror would find it,
// one mirror after the other, and perhaps within the grace period of the handover that the same disk causes.

import (
	"context"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/call/limits"
)

// trialVoteTimeout outlasts the silence after which a vote drops a backend.
const trialVoteTimeout = limits.Silence + 2*time.Second

// dropHungBackends votes on all mirrors whenever a host with backends reports a hung disk, until ctx is done.
func (l *leadership) dropHungBackends(ctx context.Context) {
	hung := make(map[string]bool)
	poll(ctx, hostPollInterval, func() {
		due := false
		for _, v := range l.runner.Status().Hosts {
			diskHung := v.DiskHung
			if v.Name == l.name {
				diskHung = l.diskHung.Load() // its heartbeat is older
			}
			hangs := diskHung && len(v.Lends) > 0
			due, hung[v.Name] = due || hangs && !hung[v.Name], hangs
		}
		if !due {
			return
		}
		// The handover begins at about the time at which the votes end, and must not cancel them.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), trialVoteTimeout)
		defer cancel()
		var group sync.WaitGroup
		for _, m := range l.opened.Mirrors {
			group.Go(func() { voteNothing(ctx, m) })
		}
		group.Wait()
	})
}

// voteNothing votes and aborts an empty transaction. The mirror reports the backends that fail.
func voteNothing(ctx context.Context, m *raidstorage.Mirror) {
	if txn, err := m.Begin(ctx, raidstorage.Meta{}); err == nil {
		_, _ = txn.Vote(ctx)
		_ = txn.Abort(ctx)
	}
}
