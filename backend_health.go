package raidstorage

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/disk/rescue"
	"github.com/zeoraid/raidstorage/internal/mirror/limits"
)

// Health checks. On an idle mirror, a lost backend would still count as a replica, and one that
// comes back empty would go unnoticed. Each session therefore has a goroutine that makes these
// calls every few seconds:
//
//	Check    If the storage is a Checker: is it still the one that was opened?
//	LastTID  Does its log end where the mirror's does? A commit shows that too.
//
// The checks use no lock and no worker, so they do not disturb a busy backend. A failure is a
// fault, with two exceptions. A timeout is tolerated if no other backend is responsive, because a
// slow replica is better than none. And the last replica stays open unless it is a Remote: a
// deleted file exists only while it is open, and its path now names a different one. The failure is
// then reported, and the checks continue.
//
// A local backend that serves no reads, as during a resync, is checked only for a disk that hangs.

const (
	// healthCheckInterval is the time between two health checks of a backend.
	healthCheckInterval = 2 * time.Second
	// healthCheckTimeout is the minimum timeout of a Check. It grows with the commit timeouts, or a
	// stall that commits tolerate would fail the check instead.
	healthCheckTimeout = 10 * time.Second
)

// healthCheckLoop checks s periodically until it is dead or closed.
func (s *session) healthCheckLoop() {
	ticker := time.NewTicker(healthCheckInterval)
	defer ticker.Stop()
	commits := s.b.commits.Load()
	for !s.dead.Load() {
		select {
		case <-ticker.C:
		case <-s.replica.Quit():
			return
		case <-s.m.ctx.Done():
			return
		}
		if !s.serves() {
			if s.remote == nil {
				// A resync keeps the disk busy, so the check gets as long as one of its writes.
				if err := s.checkStorage(s.m.tunables().Timeouts.Vote); isTimeout(err) {
					s.handleProbe(err)
				}
			}
			continue
		}
		before := commits
		commits = s.b.commits.Load()
		err := s.checkStorage(0)
		if err == nil && commits == before {
			err = s.checkEnd()
		}
		s.handleProbe(err)
		if err != nil && s.serves() && !s.b.redundant() {
			s.file.Save() // now, because a shutdown may not have the time
		}
	}
}

// serves reports whether s is in the current read view.
func (s *session) serves() bool { return slices.Contains(s.m.view.Load().sessions, s) }

// checkTimeout returns the timeout of a Check.
func checkTimeout(t *Timeouts) time.Duration {
	return max(healthCheckTimeout, silenceOf(max(t.Vote, t.Finish)))
}

// checkStorage calls Check, if the storage is a Checker. Its timeout is at least minimum. A timeout is
// passed to handleProbe at once, but no further check starts until the call has returned.
func (s *session) checkStorage(minimum time.Duration) error {
	return s.replica.CheckHealth(s.m.ctx, max(minimum, s.Timeouts().Check), s.handleProbe)
}

// checkEnd compares the last transaction of s with the mirror's.
func (s *session) checkEnd() error {
	m := s.m
	seen := m.view.Load().last
	patient := Supports(s.storage, reflect.TypeFor[Checker]()) // Check has just shown that it is alive
	last, err := s.replica.CheckLastTID(m.ctx, func(overdue error) {
		if !patient {
			s.handleProbe(overdue)
		}
	})
	switch {
	case patient && isTimeout(err):
		return nil
	case err != nil || s.dead.Load() || m.closing():
		return err
	case last < seen:
		return &BackendError{Backend: s.b.cfg.Name, Op: "last tid",
			Err: fmt.Errorf("log ends at %v, before the last acknowledged transaction %v: the backend lost transactions or holds a different database", last, seen)}
	case len(m.pipeline.slot) > 0 || m.pipeline.newest() != nil || m.inDoubt.pending.Load():
		return nil // a commit of this mirror may be running
	case last > m.view.Load().last: // reload: the view now includes all commits that were running
		m.inDoubt.foreign.Store(true)
		s.b.wake()
	}
	return nil
}

// handleProbe applies the result of a health check.
func (s *session) handleProbe(err error) {
	m := s.m
	if m.closing() || err != nil && (Classify(err) != ClassFailure || errors.Is(err, ErrClosed)) {
		return
	}
	busy := isTimeout(err) && !s.othersLive()
	s.applyProbe(err, busy, s.remote == nil || isTimeout(err))
}

// othersLive reports whether another in-sync backend is responsive. If none is, a timeout points to
// the load on this machine, or to the network.
func (s *session) othersLive() bool {
	return slices.ContainsFunc(s.m.view.Load().sessions, func(o *session) bool {
		return o != s && (o.remote == nil || time.Since(o.remote.Heard()) < limits.Silence)
	})
}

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

// A deleted file exists only while it is open. It is saved unless another backend has its transactions
// (rule O8). If all files are deleted, the last one to serve is therefore saved. In a cluster, the
// backend's host does that; see placement.Request.Redundant.
//
// A host that stops or takes over may save a file that other hosts still have. The copy goes into the file's
// directory or its nearest remaining parent, or into the state directory if only that has space.

// outOfSync reports whether the record shows that the mirror does not depend on b.
func (b *backend) outOfSync() bool {
	record := b.m.membership()
	return record.Epoch != 0 && !record.Backends.IsInSync(b.cfg.Name)
}

// redundant reports whether the running mirror can do without the data of b.
func (b *backend) redundant() bool {
	return b.outOfSync() || slices.ContainsFunc(b.m.snapshots(), func(o snapshot) bool { return o.backend != b && o.serving() })
}

// saveIfLast saves the deleted file of s, which is about to be closed, unless it is redundant. The
// sessions in closing served until now, and are closed at the same time.
func (s *session) saveIfLast(closing []*session) {
	if !s.file.Deleted() || s.b.outOfSync() || len(closing) == 0 && s.b.redundant() {
		return
	}
	if !slices.ContainsFunc(closing, func(o *session) bool { return !o.file.Deleted() }) {
		s.file.SaveOnClose()
	}
}

// reportRescue shows in the status that the deleted file of b exists only in this process.
func (b *backend) reportRescue(err error) {
	const kind = "recovery-leftover"
	if err == nil {
		b.m.ClearWarning(kind, b.cfg.Name)
		return
	}
	b.m.SetWarning(Warning{Kind: kind, Backend: b.cfg.Name, Message: "the deleted data file of backend " + b.cfg.Name + " is not saved: " + err.Error() + "; " + rescue.Advice})
}
