package daemon

// A leader that is cut off from etcd and from its backends cannot learn that it has a successor. Its clients
// would read stale data and fail to commit, so it disconnects them (rule H24). It keeps its term and its
// mirrors, because there may be no successor, and a new term would need etcd.

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
)

const (
	warningIsolated = "isolated" // the kind of the warning
	// isolationChecks is how many consecutive checks must fail. Each lasts half a lease. Unlike a timeout,
	// a count does not run out while the machine is paused.
	isolationChecks = 3
)

// serveUnlessIsolated stops and resumes serving clients as the term's confirmation fails and succeeds, until ctx
// is done or the service cannot resume.
func (l *leadership) serveUnlessIsolated(ctx context.Context) error {
	for failures := 0; ctx.Err() == nil; {
		failures++
		if l.confirmed(ctx) {
			failures = 0
		}
		switch {
		case ctx.Err() != nil:
		case l.serving && failures >= isolationChecks:
			l.serving = false
			l.warnOfIsolation()
			l.gateway.Depose()
		case !l.serving && failures == 0:
			if err := l.resume(ctx); err != nil && ctx.Err() == nil {
				return err
			}
		case failures == 0:
			backoff.Sleep(ctx, hostPollInterval)
		}
	}
	return nil
}

// confirmed reports whether the term is confirmed for some mirror. A negative result takes half a lease.
func (l *leadership) confirmed(ctx context.Context) bool {
	if l.runner.Status().LeaseLeft > 0 {
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, max(l.Lease()/2, time.Second))
	defer cancel()
	if background.Any(ctx, slices.Collect(maps.Keys(l.opened.Mirrors)), l.fresh) == nil {
		return true
	}
	<-ctx.Done()
	return l.runner.Status().LeaseLeft > 0
}

// fresh implements [gateway.Leader.Fresh]. Without a lease, the leader lock or the mirror's own backends must confirm
// the term (rule H9). Those of another mirror prove nothing, because a successor may have been started without it.
func (l *leadership) fresh(ctx context.Context, mirror string) error {
	if ctx.Err() != nil {
		return l.tenure.Fresh(ctx)
	}
	expired, cancel := context.WithCancel(context.Background())
	cancel()
	if err := l.tenure.Fresh(expired); !errors.Is(err, context.Canceled) { // it has a lease, or the term has ended
		return err
	}
	ctx, cancel = context.WithTimeout(ctx, max(l.Lease(), time.Second))
	defer cancel()
	checks := []func(context.Context) error{l.tenure.Fresh}
	if l.member == nil || !l.member.Reverted() { // or its record may be that of a snapshot (rule J10)
		checks = append(checks, func(ctx context.Context) error { return l.tenure.Notice(l.opened.MirrorStands(ctx, mirror)) })
	}
	return background.Any(ctx, checks, func(ctx context.Context, check func(context.Context) error) error { return check(ctx) })
}

// resume serves clients again, with a new ZEO server and an admin server that refers to it.
func (l *leadership) resume(ctx context.Context) error {
	grace, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	if err := l.stopAPI(grace); err != nil {
		return err
	}
	defer l.warnOfIsolation()
	return l.serveClients(ctx)
}

func (l *leadership) warnOfIsolation() {
	for _, m := range l.opened.Mirrors {
		warnIf(m, !l.serving, raidstorage.Warning{Kind: warningIsolated,
			Message: "host " + l.name + " serves no clients, because it cannot confirm that it is still the leader",
			Hint:    "check the status on the other hosts, and start them or repair the network"})
	}
}
