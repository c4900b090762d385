package admin

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/setup/advice"
	"github.com/zeoraid/raidstorage/internal/text/present"
	"github.com/zeoraid/raidstorage/storage"
)

func (s *Server) recover(q *request) {
	opts := raidstorage.RecoverOptions{Rollback: q.body.Rollback, Full: q.body.Full}
	s.resync(q, q.backend+" is in sync", func(ctx context.Context) error { return q.mirror.RecoverWith(ctx, q.backend, opts) })
}

func (s *Server) promote(q *request) {
	s.resync(q, q.backend+" is now a full backend and in sync", func(ctx context.Context) error { return q.mirror.Promote(ctx, q.backend) })
}

// resync runs an operation that resyncs a backend. done is its success message.
func (s *Server) resync(q *request, done string, run func(context.Context) error) {
	events := q.mirror.Watch(q.ctx)
	j, ok := q.begin(s.ctx, func(ctx context.Context, j *job) { j.err = run(ctx) })
	if !ok {
		return
	}
	var detach <-chan time.Time
	if !q.body.Wait {
		timer := time.NewTimer(backgroundAfter)
		defer timer.Stop()
		detach = timer.C
	}
	if role := roleOf(q.mirror, q.backend); q.op == OpRecover && role != storage.RoleFull {
		done = fmt.Sprintf("%s is ready (role: %v)", q.backend, role)
	}
	q.stream(j, events, detach, done)
}

func (s *Server) disable(q *request) {
	reason := cmp.Or(q.body.Reason, "by an operator")
	s.withdraw(q, q.backend+" is disabled", func(ctx context.Context) error { return q.mirror.Disable(ctx, q.backend, reason) })
}

func (s *Server) demote(q *request) {
	s.withdraw(q, q.backend+" is demoted and no longer counts toward the write quorum", func(ctx context.Context) error {
		return q.mirror.Demote(ctx, q.backend)
	})
}

// withdraw runs an operation that takes a backend out of the quorum. done is its success message.
func (s *Server) withdraw(q *request, done string, run func(context.Context) error) {
	events := q.mirror.Watch(q.ctx)
	q.run(s.ctx, events, done, func(ctx context.Context, j *job) {
		ctx, cancel := context.WithTimeout(ctx, withdrawTimeout)
		defer cancel()
		j.err = run(ctx)
		if j.err == context.DeadlineExceeded { // a later step would have wrapped it
			j.err = advice.With(fmt.Errorf("a commit in progress did not finish within %s", present.Duration(withdrawTimeout)),
				"retry when commits work again; to find a client that holds the commit lock, run: zeoraid clients")
		}
	})
}

func roleOf(m *raidstorage.Mirror, backend string) storage.Role {
	for _, b := range m.Status().Backends {
		if b.Name == backend {
			return b.Role
		}
	}
	return storage.RoleFull
}

// reloadTimeout bounds the time without progress of a reload, which waits for a commit in progress, the mirror's
// locks and the membership store.
const reloadTimeout = 5 * time.Minute

// reload runs [Config.Reload].
func (s *Server) reload(q *request) {
	if s.cfg.Reload == nil {
		reject(q.w, http.StatusNotImplemented, Failure{Kind: KindUnsupported, Text: "this server has no configuration to reload"})
		return
	}
	done := "the new configuration has been applied"
	if q.body.DryRun {
		done = "a reload would make these changes"
	}
	q.reload(done)
}
