//go:build long

package gateway_test

import (
	"context"
	"fmt"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/door"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/inspect/points"
	"github.com/zeoraid/raidstorage/storagetest"
)

// wantNoPointWithin checks that the leader has a consistent point, and none that splits a transaction.
func (s *site) wantNoPointWithin(description string) {
	s.Helper()
	parts, tracker := make(points.Point), points.Of(s.mirror())
	for name, m := range s.leader.Load().mirrors {
		log, err := storagetest.Log(s.Context(), m)
		s.check(err)
		for _, txn := range log {
			if string(txn.Description) == description {
				parts[name] = txn.TID
			}
		}
	}
	s.commit(s.clientOf(s.hosts[2], "1"), 99, length(0))
	s.await("a point after the transaction", func() bool { return tracker.Last(nil)["2"] >= parts["2"] })
	if p := tracker.Last(points.Point{"2": parts["2"] - 1}); p["1"] >= parts["1"] {
		s.Errorf("point %v splits transaction %v", p, parts)
	}
}

// expose returns a host whose address leads to h over wires.
func (s *site) expose(h *host) *host {
	front := &host{name: "wire to " + h.name}
	listeners, err := front.listen(s.Context())
	s.check(err)
	s.Cleanup(func() { _ = listeners[0].Close() })
	s.pumps.Go(func() {
		for {
			near, err := listeners[0].Accept()
			if err != nil {
				return
			}
			far, err := net.Dial("tcp", h.address.Load().(string))
			if err != nil {
				_ = near.Close()
				continue
			}
			s.mu.Lock()
			s.addWireLocked(front, h, near, far)
			s.mu.Unlock()
		}
	})
	return front
}

// startRelay runs a relaying proxy of h until the test ends.
func (s *site) startRelay(h *host) *host {
	p := &host{name: "relay"}
	listeners, err := p.listen(s.Context())
	s.check(err)
	opts := door.Options{Servers: []string{h.address.Load().(string)}, Logger: s.logger.With("host", p.name)}
	var running sync.WaitGroup
	running.Go(func() { _ = door.Serve(s.Context(), listeners[0], opts) })
	s.Cleanup(running.Wait)
	return p
}

// pause holds up all wires for longer than any side waits for a silent peer.
func (s *site) pause() {
	s.paused.Lock()
	defer s.paused.Unlock()
	_ = backoff.Sleep(s.Context(), 6*time.Second)
}

// The steps of a transaction over two storages, before which a fault can occur.
const (
	secondVote = iota + 1
	firstFinish
	secondFinish
)

// Transaction T increments a counter in two storages, and another client waits to increment the second
// one. The server would merge the two changes, which a vote that has been answered must not be.
//
// Without rule W12: A pause ends the link, and a waiting transaction takes the vote's object in the
// second database. The finish succeeds in the first one only.
func TestATransactionOverTwoStoragesOnEveryPath(t *testing.T) {
	t.Parallel()
	paths := map[string]func(*site) *host{
		"direct":         func(s *site) *host { return s.expose(s.hosts[0]) },
		"relaying proxy": func(s *site) *host { return s.startRelay(s.expose(s.hosts[0])) },
		"standby":        func(s *site) *host { return s.hosts[1] },
		"caching proxy":  func(s *site) *host { return s.startProxy("proxy") },
	}
	faults := []struct {
		name        string
		steps       []int
		disconnects bool // a direct client
		inject      func(*site) (wait func())
	}{
		{"pause", []int{firstFinish, secondFinish}, false, func(s *site) func() { s.pause(); return func() {} }},
		{"switchover", []int{secondVote, firstFinish, secondFinish}, false, func(s *site) func() {
			switched := s.startSwitchover(s.Context(), s.hosts[2])
			return func() { s.check(<-switched) }
		}},
		{"cut", []int{secondVote, firstFinish, secondFinish}, true, func(s *site) func() {
			s.cut(func(*wire) bool { return true })
			return func() {}
		}},
		{"crash", []int{secondVote, firstFinish, secondFinish}, true, func(s *site) func() { s.failOver(s.hosts[2], nil); return func() {} }},
		{"crash, second host leads", []int{firstFinish}, true, func(s *site) func() { s.failOver(s.hosts[1], nil); return func() {} }},
	}
	for path, open := range paths {
		for _, fault := range faults {
			for _, step := range fault.steps {
				t.Run(fmt.Sprintf("%s/%s/before step %d", path, fault.name, step), func(t *testing.T) {
					t.Parallel()
					s := newSite(t, twoStorages)
					want := "12"
					if fault.disconnects && (path == "direct" || path == "relaying proxy") {
						want = map[int]string{secondFinish: "1"}[step]
					}
					err := s.commitInBoth(open(s), step, fault.inject)
					if got := s.stored("T"); got != want || (err == nil) != (want == "12") {
						t.Fatalf("T returned %v and is in the storages %q; want %q", err, got, want)
					}
					if want == "12" {
						s.wantNoPointWithin("T")
					}
				})
			}
		}
	}
}

// commitInBoth runs T at the given address, and injects a fault before one step.
func (s *site) commitInBoth(at *host, faultBefore int, inject func(*site) (wait func())) (err error) {
	a, b, other := s.clientOf(at, "1"), s.clientOf(at, "2"), s.clientOf(s.hosts[2], "2")
	a.stage("T", 1, s.commit(a, 1, length(0)), length(1))
	serial := s.commit(b, 1, length(0))
	b.stage("T", 1, serial, length(1))
	wait, injected, competed := func() {}, make(chan struct{}), make(chan error, 1)
	compete := sync.OnceFunc(func() {
		other.stage("U", 1, serial, length(1))
		go func() {
			err := other.vote()
			if <-injected; err == nil { // a crash during its own finish could leave the outcome unknown
				_, err = other.finish()
			}
			competed <- err
		}()
	})
	finish := func(c *client) func() error {
		return func() error { _, err := c.finish(); return err }
	}
	for step, run := range []func() error{a.vote, b.vote, finish(a), finish(b)} {
		if step == firstFinish {
			compete()
			if faultBefore != secondVote { // the leader may have changed since
				s.awaitWaiting("2", 1)
			}
		}
		if step == faultBefore {
			wait = inject(s)
			close(injected)
		}
		if err = run(); step < faultBefore {
			s.check(err)
		} else if err != nil {
			break
		}
	}
	a.close()
	b.close()
	compete()
	wait()
	s.check(<-competed)
	return err
}

// The first leader has aborted the vote in the second storage, and committed U. The next one has no
// reason to refuse a reservation.
func TestAVoteThatWasOvertakenBeforeAFailoverFinishesNowhere(t *testing.T) {
	t.Parallel()
	s := newSite(t, twoStorages)
	late := s.hosts[1]
	a, _ := s.votedInBoth(late, 1, "T")
	s.isolate(late)
	s.commit(s.clientOf(s.hosts[0], "2"), 1, "U")
	s.failOver(s.hosts[2], func(*raidstorage.Mirror) { s.isolate(s.hosts[2]); late.isolated.Store(false) })
	s.hosts[2].isolated.Store(false)
	_, err := a.finish()
	s.wantDisconnected(err)
}

func TestALostVoteGetsNoReservationAtALaterLeader(t *testing.T) {
	t.Parallel()
	s := newSite(t, twoStorages)
	late := s.hosts[1]
	a, b := s.votedInBoth(late, 1, "T")
	s.isolate(late)
	s.commit(s.clientOf(s.hosts[0], "2"), 1, "U")
	late.isolated.Store(false)
	s.check(b.sync())
	// The first storage usually loses its vote too. If its link has returned just in time, the drain waits for it.
	grace, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	_ = s.switchOver(grace, late)
	_, err := a.finish()
	s.wantDisconnected(err)
}

func TestTheLostVoteOfAnotherClientFailsNoSecondFinish(t *testing.T) {
	t.Parallel()
	s := newSite(t, twoStorages)
	standby := s.hosts[1]
	s.voted(s.client(standby), 2, "hung")
	s.isolate(standby)
	s.commit(s.client(s.hosts[0]), 2, "U")
	standby.isolated.Store(false)
	a, b := s.votedInBoth(standby, 1, "T")
	s.cut(func(*wire) bool { return true })
	s.finish(a, b)
}

func TestAHungClientOfAStandbyDoesNotBlockTheNextLeaderForever(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	s.voted(s.client(s.hosts[1]), 1, "hung")
	s.failOver(s.hosts[2], nil)
	s.commit(s.client(s.hosts[2]), 1, "other")
}
