package daemon

// A mirror's status does not say whether a fault is that of a backend or of the way to it, and an idle mirror may not
// notice that another host has lost its file. This file gathers both facts for successor.go.

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/succession"
	"github.com/zeoraid/raidstorage/storage"
)

// backendFaults holds what a host knows about faulty backends, which are named MIRROR/BACKEND.
type backendFaults struct {
	began  sync.Map     // when the leader first saw each fault, whichever states the backend has had since
	broken atomic.Value // the last result of surveyBackends, while the leader has a reason to hand over
	guards sync.Map     // of the checks of this host's backends
}

func (f *backendFaults) observe(mirrors []succession.Mirror) {
	for _, m := range mirrors {
		for _, b := range m.Backends {
			if name := config.MemberName(m.Name, b.Name); succession.IsFaulty(b) {
				f.began.LoadOrStore(name, time.Now())
			} else {
				f.began.Delete(name)
			}
		}
	}
}

// since returns when the leader first saw the fault of backend, or the current time if it has not seen the fault yet.
func (f *backendFaults) since(backend string) time.Time {
	if began, ok := f.began.Load(backend); ok {
		return began.(time.Time)
	}
	return time.Now()
}

// watchFaults keeps l.faults up to date until ctx is done.
func (l *leadership) watchFaults(ctx context.Context) {
	defer l.faults.began.Clear()
	poll(ctx, diskProbeInterval, func() {
		l.faults.observe(l.mirrors())
		var broken []string
		if l.currentFault() != "" || !l.service.Load().canCommit() {
			broken = l.surveyBackends(ctx)
		}
		l.faults.broken.Store(broken)
	})
}

// surveyBackends returns the backends that fail a health check on their own hosts now. It omits the backends of
// hosts that do not answer.
func (h *host) surveyBackends(ctx context.Context) []string {
	broken := h.checkExports(ctx)
	for _, r := range h.peers.askOthers(ctx, askBackends, askTimeout, func(reply) bool { return false }) {
		broken = append(broken, r.Broken...)
	}
	return broken
}

// checkExports returns the open backends of this host that fail a health check. It omits a backend whose check times
// out, because the mirror decides whether a backend is too slow.
func (h *host) checkExports(ctx context.Context) (broken []string) {
	exported := h.exported()
	failed := make([]bool, len(exported.backends))
	var group sync.WaitGroup
	for i, name := range exported.backends {
		backend, unchanged := exported.byName[name].Hold()
		checker, ok := backend.(storage.Checker)
		if !ok {
			continue
		}
		guard, _ := h.faults.guards.LoadOrStore(name, diskguard.New("backend "+name))
		group.Go(func() {
			err := guard.(*diskguard.Guard).Do(ctx, askTimeout/2, func() error { return checker.Check(ctx) })
			unanswered := errors.Is(err, context.DeadlineExceeded) || errors.Is(err, errors.ErrUnsupported)
			inconclusive := unanswered || ctx.Err() != nil || !unchanged()
			failed[i] = err != nil && !inconclusive
		})
	}
	group.Wait()
	for i, name := range exported.backends {
		if failed[i] {
			broken = append(broken, name)
		}
	}
	return broken
}
