//go:build interop

package interop_test

import (
	"strings"
)

// lastCopy starts the server with only one of the in-sync backends. Whichever backend that is, it
// must have every acknowledged commit.
func (s *soak) lastCopy() {
	survivor := soakBackends[s.random.IntN(len(soakBackends))]
	slow := s.random.IntN(2) == 0 && survivor == "z"
	if slow { // z misses the last commits, so they are not acknowledged
		s.proxy.set(true, false)
		s.pause(soakDeadline / 4)
	}
	s.killServe()
	s.proxy.set(false, true)
	away := func(hidden bool) {
		for _, name := range natives {
			if name != survivor {
				s.hide(name, hidden)
			}
		}
	}
	away(true)
	if survivor == "z" {
		s.proxy.set(false, false)
	}
	start := s.serveInTime
	if slow { // the start may be refused, because z timed out earlier
		start = func() error { return s.tryServe(soakWaitTimeout) }
	}
	err := start()
	if err != nil && (!slow || !strings.Contains(err.Error(), "cannot start")) {
		s.t.Fatalf("with only %s: %v", survivor, err)
	}
	if err == nil {
		s.awaitCommits(10)
	}
	away(false)
	s.proxy.set(false, false)
	if err != nil { // the survivor had been removed before the kill
		s.mustServe()
	}
	s.recoverBackends(survivor)
}

// recoverBackends recovers the backends that were down. They may have an unacknowledged transaction that
// the survivor lacks, which an operator must then discard.
func (s *soak) recoverBackends(survivor string) {
	for _, name := range soakBackends {
		if name == survivor {
			continue
		}
		diverged := false
		s.await("a recovery of "+name+" ends", func() bool { // a step may time out on a busy machine
			code, out := s.retryCommand([]int{0, 2}, "recover", name, "-wait", "-quiet")
			diverged = strings.Contains(out, "diverged")
			return code == 0 || diverged
		})
		if !diverged {
			continue
		}
		s.record.count("diverged members")
		if name == "z" {
			s.runzeo.stop(s.ctx, s.t)
			s.runzeo.clear(s.t)
			s.startRunzeo()
			s.retryCommand([]int{0}, "recover", name, "-wait", "-quiet")
		} else {
			s.retryCommand([]int{0}, "recover", name, "-rollback", "-wait", "-quiet")
		}
	}
}

// staleCopy starts the server with only a stale backend, which lacks acknowledged commits. The
// server must not serve.
func (s *soak) staleCopy() {
	s.proxy.set(false, true)
	s.await("z is dropped", func() bool { return !s.inSync()["z"] })
	s.awaitCommits(5)
	s.killServe()
	for _, name := range natives {
		s.hide(name, true)
	}
	s.proxy.set(false, false)
	if err := s.tryServe(2 * soakDeadline); err == nil {
		s.fault("the server serves a member that lacks acknowledged transactions")
	} else {
		s.record.note("stale copy", "%v", err)
	}
	select {
	case <-s.serve.Done():
	default:
		s.killServe()
	}
	for _, name := range natives {
		s.hide(name, false)
	}
	s.mustServe()
}
