package gateway_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/hosts/gateway"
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
	s.check(b.sync())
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
