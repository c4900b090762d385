package raidstorage

import (
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
)

// relapses delays the resync of a backend that times out again soon after it has rejoined. It may hang only in
// a call that no resync makes, and every caller would otherwise wait for it. The backend's supervisor owns it.
type relapses struct {
	b       *backend
	backoff backoff.Backoff
	session *session // with which b has rejoined, until its failure is counted
	since   time.Time
	until   time.Time
}

// rejoined records a successful resync.
func (r *relapses) rejoined() {
	r.session, r.since, r.until = r.b.snapshot().session, time.Now(), time.Time{}
}

// cancel lets the next resync start at once.
func (r *relapses) cancel() { r.session, r.until = nil, time.Time{} }

// pause returns how long to wait before asking again, or 0 if the resync of the failed backend may start.
func (r *relapses) pause() time.Duration {
	m := r.b.m
	if s := r.session; s != nil {
		if r.session = nil; s.timedOut.Load() && time.Since(r.since) < m.cfg.RetryMax {
			r.until = time.Now().Add(r.backoff.Next())
		} else {
			r.backoff.Reset()
		}
	}
	if m.lacksWriteQuorum() {
		return 0
	}
	return min(max(0, time.Until(r.until)), m.cfg.RetryMin) // another backend may fail meanwhile
}

func (m *Mirror) lacksWriteQuorum() bool {
	return len(m.view.Load().sessions) < m.tunables().WriteQuorum
}
