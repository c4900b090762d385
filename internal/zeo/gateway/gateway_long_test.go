//go:build long

package gateway_test

import (
	"testing"
)

func TestASilentStandbyLosesItsLocks(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	standby := s.hosts[1]
	c := s.client(standby)
	s.commit(c, 1, "first")
	s.voted(c, 1, "lost")
	standby.isolated.Store(true)
	s.eachWire(func(w *wire) { w.requestsLost.Store(w.from == standby) })
	s.commit(s.client(s.hosts[0]), 1, "other")
}
