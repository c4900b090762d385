package admin

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"time"

	"github.com/zeoraid/raidstorage"
)

func (s *Server) recover(q *request) {
	opts := raidstorage.RecoverOptions{Rollback: q.asked.Rollback, Full: q.asked.Full}
	s.comesBack(q, q.backend+" is in sync", func(ctx context.Context) error { return q.mirror.RecoverWith(ctx, q.backend, opts) })
}

func (s *Server) promote(q *request) {
	s.comesBack(q, q.backend+" is now a full backend and in sync", func(ctx context.Context) error { return q.mirror.Promote(ctx, q.backend) })
}

// comesBack follows what recovers a backend.
func (s *Server) comesBack(q *request, done string, run func(context.Context) error) {
	events := q.mirror.Watch(q.ctx)
	j, ok := q.begin(s.ctx, func(ctx context.Context, j *job) { j.err = run(ctx) })
	if !ok {
		return
	}
	var enough <-chan time.Time
	if !q.asked.Wait {
		timer := time.NewTimer(settle)
		defer timer.Stop()
		enough = timer.C
	}
	if role := roleOf(q.mirror, q.backend); q.op == OpRecover && role != raidstorage.RoleFull {
		done = fmt.Sprintf("%s is ready (role: %v)", q.backend, role)
	}
	q.follow(j, events, enough, done)
}

func (s *Server) disable(q *request) {
	reason := cmp.Or(q.asked.Reason, "by an operator")
	s.withdraw(q, q.backend+" is disabled", func(ctx context.Context) error { return q.mirror.Disable(ctx, q.backend, reason) })
}

func (s *Server) demote(q *request) {
	s.withdraw(q, q.backend+" is demoted and no longer counts toward the write quorum", func(ctx context.Context) error { return q.mirror.Demote(ctx, q.backend) })
}

// withdraw runs an operation that takes a backend out of the quorum. done is its success message.
func (s *Server) withdraw(q *request, done string, run func(context.Context) error) {
	events := q.mirror.Watch(q.ctx)
	j, ok := q.begin(s.ctx, func(ctx context.Context, j *job) {
		ctx, cancel := context.WithTimeout(ctx, disableTime)
		defer cancel()
		j.err = run(ctx)
	})
	if ok {
		q.follow(j, events, nil, done)
	}
}

func roleOf(m *raidstorage.Mirror, backend string) raidstorage.Role {
	for _, b := range m.Status().Backends {
		if b.Name == backend {
			return b.Role
		}
	}
	return raidstorage.RoleFull
}

// reloadTime is the longest time for a reload: for a commit under way, and the locks and
// the register of a mirror.
const reloadTime = 5 * time.Minute

// reload asks whoever made the Server.
func (s *Server) reload(q *request) {
	if s.cfg.Reload == nil {
		refuse(q.w, http.StatusNotImplemented, Failure{Kind: KindUnsupported, Text: "this server has no configuration to reload"})
		return
	}
	j, ok := q.begin(s.ctx, func(ctx context.Context, j *job) {
		ctx, cancel := context.WithTimeout(ctx, reloadTime)
		defer cancel()
		j.difference, j.err = s.cfg.Reload(ctx, q.asked.DryRun)
	})
	done := "the new configuration has been applied"
	if q.asked.DryRun {
		done = "a reload would make these changes"
	}
	if ok {
		q.follow(j, nil, nil, done)
	}
}
