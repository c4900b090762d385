package gateway_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/door"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/mirror/points"
	"github.com/zeoraid/raidstorage/internal/zeo/gateway"
	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// twoStorages also gives the gateways of a busy machine time to claim their votes.
func twoStorages(cfg *gateway.Config) {
	cfg.Storages, cfg.ClaimPeriod = []string{"1", "2"}, time.Second
}

// stored returns the storages that have the transaction with the given description.
func (s *site) stored(description string) (names string) {
	s.Helper()
	for _, name := range s.storages {
		log, err := storagetest.Log(s.Context(), s.leader.Load().mirrors[name])
		s.check(err)
		for _, txn := range log {
			if string(txn.Description) == description {
				names += name
			}
		}
	}
	return names
}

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

// votedInBoth returns the connections of a transaction that has voted in the storages 1 and 2.
func (s *site) votedInBoth(h *host, oid storage.OID, data string) (a, b *client) {
	s.Helper()
	a, b = s.clientOf(h, "1"), s.clientOf(h, "2")
	s.voted(a, oid, data)
	s.voted(b, oid, data)
	return a, b
}

func (s *site) finish(clients ...*client) {
	s.Helper()
	for _, c := range clients {
		_, err := c.finish()
		s.check(err)
	}
}

func TestVotesThatWerePreparedTogetherFinishAtALeaderThatVotesSerially(t *testing.T) {
	t.Parallel()
	s := newSite(t, twoStorages)
	s.finish(s.votedInBoth(s.hosts[1], 0, "root"))
	a, b := s.votedInBoth(s.hosts[1], 1, "T")
	c, d := s.votedInBoth(s.hosts[2], 2, "U")
	s.failOver(s.hosts[2], func(m *raidstorage.Mirror) {
		s.check(errors.Join(m.Disable(t.Context(), "one", "test"), m.Disable(t.Context(), "two", "test")))
	})
	s.finish(c, a, b, d)
}

// The second transaction would take the first storage at the new leader, and wait for the second.
//
// Without rule W13: T1 has voted in one database and T2 takes its lock there. Each then waits for
// the other. Or two votes that were prepared together are repeated in advance at a leader that has
// only the exclusive lock, and deadlock.
func TestANewVoteDoesNotDeadlockWithATransactionBetweenItsVotes(t *testing.T) {
	t.Parallel()
	s := newSite(t, twoStorages)
	a, b, other := s.clientOf(s.hosts[1], "1"), s.clientOf(s.hosts[1], "2"), s.clientOf(s.hosts[2], "1")
	s.voted(a, 1, "T")
	other.stage("U", 2, 0, "U")
	other.sendVote()
	s.failOver(s.hosts[2], nil)
	s.voted(b, 1, "T")
	s.await("the other vote waits for the reservation", func() bool {
		status := s.hosts[2].Server().Status()["1"]
		return status.Waiting == 1 && status.LockHolder != ""
	})
	s.finish(a, b)
	_, err := other.receive()
	s.check(err)
	s.finish(other)
}

// Without rule W14: The first finish succeeds and the second conflicts, where a direct client would
// have failed in the first.
func TestAStandbyThatComesTooLateForItsVotesFinishesNone(t *testing.T) {
	t.Parallel()
	s := newSite(t, twoStorages)
	late := s.hosts[1]
	a, _ := s.votedInBoth(late, 1, "T")
	s.isolate(late)
	s.failOver(s.hosts[2], nil)
	s.commit(s.clientOf(s.hosts[2], "2"), 1, "U")
	late.isolated.Store(false)
	_, err := a.finish()
	s.wantDisconnected(err)
	if got := s.stored("T"); got != "" {
		t.Fatalf("T is in the storages %q", got)
	}
}

func TestAStandbyThatComesTooLateRepeatsAVoteInASingleStorage(t *testing.T) {
	t.Parallel()
	s := newSite(t, twoStorages)
	late := s.hosts[1]
	c := s.client(late)
	s.voted(c, 1, "T")
	s.isolate(late)
	s.failOver(s.hosts[2], nil)
	s.commit(s.client(s.hosts[2]), 2, "U")
	late.isolated.Store(false)
	s.finish(c)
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

func TestAVoteThatOutlastsASwitchoverGetsNoReservation(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	hung := s.client(s.hosts[1])
	s.voted(hung, 1, "hung")
	grace, cancel := context.WithCancel(t.Context())
	cancel()
	if s.switchOver(grace, s.hosts[2]) == nil {
		t.Fatal("the step-down reports no aborted transaction")
	}
	s.check(hung.sync())
	s.await("the claim period ends", func() bool {
		status := s.hosts[2].Server().Status()["1"]
		if status.LockHolder != "" {
			t.Fatalf("%s holds the commit lock of the next leader", status.LockHolder)
		}
		return status.LockedSince.IsZero()
	})
}

func TestAnAbortFreesAVoteThatHasOutlivedItsLink(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]func(*site){
		"kept":                   func(s *site) { s.cut(func(*wire) bool { return true }) },
		"reserved":               func(s *site) { s.failOver(s.hosts[2], nil) },
		"reserved on their host": func(s *site) { s.failOver(s.hosts[1], nil) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, nil)
			c := s.client(s.hosts[1])
			s.voted(c, 1, "aborted")
			fault(s)
			s.check(errors.Join(c.sync(), c.abort()))
			s.commit(s.client(s.hosts[2]), 1, "other")
		})
	}
}

func TestASwitchoverWaitsForAReservation(t *testing.T) {
	t.Parallel()
	s := newSite(t, twoStorages)
	a, b := s.votedInBoth(s.hosts[1], 1, "T")
	s.failOver(s.hosts[2], nil)
	s.check(a.sync())
	switched := s.startSwitchover(t.Context(), s.hosts[0])
	s.finish(a, b)
	s.check(<-switched)
}

// Without rule W15: A transaction between its two votes waits for the next leader, which waits for
// that transaction until the grace period ends.
func TestASwitchoverAdmitsASecondVoteWhileThatStorageIsBusy(t *testing.T) {
	t.Parallel()
	s := newSite(t, twoStorages)
	old := s.hosts[0]
	a, b, slow := s.clientOf(old, "1"), s.clientOf(old, "2"), s.clientOf(old, "2")
	s.commit(slow, 0, "root")
	s.voted(slow, 2, "slow")
	s.voted(a, 1, "T")
	switched := s.startSwitchover(t.Context(), s.hosts[1])
	s.voted(b, 1, "T")
	s.finish(a, b, slow)
	s.check(<-switched)
}

// T has voted in the first storage, and waits in the second for a client that hangs.
func TestASwitchoverThatRunsOutOfTimeFailsAWaitingVoteInsteadOfItsFinish(t *testing.T) {
	t.Parallel()
	for at := range 2 {
		t.Run(fmt.Sprint("client of host ", at+1), func(t *testing.T) {
			t.Parallel()
			s := newSite(t, twoStorages)
			a, b := s.clientOf(s.hosts[at], "1"), s.clientOf(s.hosts[at], "2")
			s.voted(s.clientOf(s.hosts[0], "2"), 1, "hung")
			s.voted(a, 1, "T")
			b.stage("T", 1, 0, "T")
			b.sendVote()
			s.awaitWaiting("2", 1)
			grace, cancel := context.WithCancel(t.Context())
			cancel()
			_ = s.switchOver(grace, s.hosts[2])
			_, err := b.receive()
			s.wantDisconnected(err)
		})
	}
}

func (s *site) awaitWaiting(name string, votes int) {
	s.Helper()
	s.await("votes wait", func() bool { return s.leader.Load().host.Server().Status()[name].Waiting == votes })
}

func TestAVoteThatLeavesTheQueueAtTheEndOfTheGracePeriodCanFinish(t *testing.T) {
	t.Parallel()
	s := newSite(t, twoStorages)
	slow, hung, queued := s.client(s.hosts[0]), s.clientOf(s.hosts[0], "2"), s.client(s.hosts[0])
	s.voted(hung, 1, "hung")
	s.voted(slow, 1, "slow")
	queued.stage("T", 1, 0, "T")
	queued.sendVote()
	s.awaitWaiting("1", 1)
	grace, cancel := context.WithCancel(t.Context())
	defer cancel()
	switched := s.startSwitchover(grace, s.hosts[1])
	s.check(slow.abort())
	_, err := queued.receive()
	s.check(err)
	cancel()
	_, err = hung.receive()
	s.wantDisconnected(err)
	s.finish(queued)
	<-switched
}

func TestALegacyClientKeepsItsVoteOverANewLink(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	s.commit(s.client(s.hosts[0]), 1, "created")
	c, err := dialAs("Z4", s.hosts[1].address.Load().(string), "1", false)
	s.check(err)
	defer c.close()
	s.voted(c, 1, "T")
	s.cut(func(*wire) bool { return true })
	s.finish(c)
}

func TestTheTransactionTimeoutEndsAKeptVote(t *testing.T) {
	t.Parallel()
	var once sync.Once
	s := newSite(t, func(cfg *gateway.Config) { once.Do(func() { cfg.ZEO.TransactionTimeout = time.Second }) }) // only at the leader
	c := s.client(s.hosts[1])
	s.voted(c, 1, "hung")
	s.cut(func(*wire) bool { return true })
	s.commit(s.client(s.hosts[0]), 1, "other")
	_, err := c.finish()
	s.wantDisconnected(err)
}

func TestAVoteSurvivesWhenTheLeaderRefusesAConnectionForAnotherOne(t *testing.T) {
	t.Parallel()
	s := newSite(t, twoStorages)
	standby := s.hosts[1]
	a, b := s.votedInBoth(standby, 1, "T")
	refused := s.clientOf(standby, "2")
	standby.isolated.Store(true)
	refused.stage("U", 2, 0, "U")
	s.wantDisconnected(refused.vote())
	s.finish(a, b)
}

// peer connects to the first host as a gateway does.
func (s *site) peer() *client {
	s.Helper()
	c, err := dial(s.hosts[0].address.Load().(string), gatewayproto.Prefix+"1", false)
	s.check(err)
	s.Cleanup(c.close)
	return c
}

// follow makes c the feed of a new link.
func (c *client) follow(request any) (followed gatewayproto.Followed, err error) {
	reply, err := c.call(gatewayproto.MethodFollow, gatewayproto.Encode(request))
	if err != nil {
		return followed, err
	}
	items, _ := reply.Items()
	err = gatewayproto.Decode(items[0], &followed)
	return followed, err
}

// votedOnLink returns a connection of the link, on which T has voted.
func (s *site) votedOnLink(link string) *client {
	s.Helper()
	joined := s.peer()
	_, err := joined.call(gatewayproto.MethodJoin, zeowire.Text(link))
	s.check(err)
	joined.write(zeowire.AsyncCall(gatewayproto.MethodOrigin, gatewayproto.Encode(gatewayproto.Origin{Token: gatewayproto.Slots})))
	joined.stage("T", 1, 0, "T")
	s.check(joined.vote())
	return joined
}

// A gateway of 0.3.0 does not claim its votes. It would wait for its own lock if they were kept.
func TestTheVoteOfAnOlderGatewayEndsWithItsConnection(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	feed := s.peer()
	followed, err := feed.follow(map[string]any{"after": storage.MaxTID})
	s.check(err)
	s.votedOnLink(followed.Link).close()
	s.commit(s.client(s.hosts[0]), 1, "other")
	s.check(feed.sync()) // its link has not been ended
}

// The gateway has given up a connection on which its follow request was under way. That request cannot
// claim the votes of the link that has replaced it.
func TestADelayedFollowRequestDoesNotAbortTheVotesOfALaterLink(t *testing.T) {
	t.Parallel()
	s := newSite(t, noClaimPeriod)
	request := gatewayproto.Follow{After: storage.MaxTID, Claims: true}
	first, err := s.peer().follow(request)
	s.check(err)
	request.Session = first.Session
	abandoned := s.peer()
	current, err := s.peer().follow(request)
	s.check(err)
	voted := s.votedOnLink(current.Link)
	_, _ = abandoned.follow(request) // no gateway reads the reply
	s.finish(voted)
}
