package gateway_test

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/hosts/gateway"
	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// Without rule W2: The backend is dropped, T1 is acknowledged without it, and the standby serves
// the old revision as current.
func TestLoadsComeFromTheLocalBackendOnlyWhileItIsInSync(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	standby := s.hosts[1]
	c := s.client(standby)
	s.commit(c, 1, "first")
	s.awaitLocalReads(c, standby, 1)
	leaderLoads := func() int64 { return s.hosts[0].Server().Status()["1"].Loads }
	before := leaderLoads()
	s.wantData(c, 1, "first")
	if n := leaderLoads() - before; n != 0 {
		t.Errorf("the leader has answered %d loads of a standby that is in sync", n)
	}

	standby.damaged.Store(true)
	s.wantData(c, 1, "first")
	standby.damaged.Store(false)

	s.check(s.mirror().Disable(t.Context(), standby.name, "test"))
	s.commit(s.client(s.hosts[0]), 1, "second")
	s.wantData(c, 1, "second")
	s.check(s.mirror().Recover(t.Context(), standby.name))
	s.awaitLocalReads(c, standby, 1)
}

// Without rule W1: The backend holds a transaction that is in flight and is later rolled back.
func TestAStandbyShowsNothingThatItHasNotRelayed(t *testing.T) {
	t.Parallel()
	s := newSite(t, func(cfg *gateway.Config) { cfg.Silence = time.Minute })
	standby := s.hosts[1]
	c := s.client(standby)
	first := s.commit(c, 1, "first")
	s.awaitLocalReads(c, standby, 1)
	s.eachWire(func(w *wire) { w.repliesLost.Store(w.from == standby) })
	second := s.commit(s.client(s.hosts[0]), 1, "second")
	if rev, err := c.loadBefore(1, storage.MaxTID); err != nil || rev.Serial != first || rev.Next != 0 {
		t.Fatalf("before the invalidation: %+v, %v", rev, err)
	}
	// A client that has learned of the transaction elsewhere must wait for it.
	c.send(zeowire.LoadBefore, zeowire.OID(1), zeowire.TID(second+1))
	s.cut(func(w *wire) bool { return w.from == standby })
	if reply, err := c.receive(); err != nil || !strings.Contains(reply.String(), "second") {
		t.Fatalf("a later snapshot: %v, %v", reply, err)
	}
}

// Without rule W3: A resync empties the backend before the standby has heard that it was dropped.
// Or the host restarts on an older file, which the leader has not noticed yet. Or the backend's
// name has moved to another host.
func TestLocalReadsStopWhenTheBackendIsRewritten(t *testing.T) {
	t.Parallel()
	s := newSite(t, func(cfg *gateway.Config) { cfg.Silence = time.Minute })
	standby := s.hosts[1]
	c := s.client(standby)
	first := s.commit(c, 1, "first")
	second := s.commit(c, 1, "second")
	s.awaitLocalReads(c, standby, 1)
	s.eachWire(func(w *wire) { w.repliesLost.Store(w.from == standby) }) // no reply reaches the gateway
	s.check(s.mirror().Disable(t.Context(), standby.name, "test"))
	backend, err := standby.exporters["1"].Export(t.Context(), s.leader.Load().Number()+1) // the same term would reopen it
	s.check(err)
	s.check(storage.Forwarder{Inner: backend}.TruncateAfter(t.Context(), first, second))
	loads := standby.loads.Load()
	c.send(zeowire.LoadBefore, zeowire.OID(1), zeowire.TID(second+1))
	s.await("the backend has been read", func() bool { return standby.loads.Load() > loads })
	s.cut(func(w *wire) bool { return w.from == standby })
	if reply, err := c.receive(); err != nil || !strings.Contains(reply.String(), "second") {
		t.Fatalf("after the truncation: %v, %v", reply, err)
	}
}

// Without rule W8: Two clients increment a counter to the same value, and both are acknowledged for
// one commit. Or the announcement is lost, and T1 is committed twice.
func TestAnotherClientsIdenticalCommitIsNotTakenForOurs(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	c := s.client(s.hosts[1])
	s.commit(c, 1, "first")
	s.voted(c, 1, "T")
	s.eachWire(func(w *wire) { w.requestsLost.Store(true) })
	c.sendFinish()
	s.failOver(s.hosts[2], func(m *raidstorage.Mirror) { storagetest.Commit(t, m, map[storage.OID]string{1: "T"}) })
	_, err := c.finished()
	s.wantDisconnected(err)
}

// length returns the record of a BTrees.Length, whose conflicts the server merges.
func length(n byte) string {
	return "\x80\x03cBTrees.Length\nLength\nq\x00.\x80\x03K" + string(n) + "."
}

// Without rule W6: The client caches its own data, although the leader has committed a merge.
func TestTheLeaderMergesAndARepeatedVoteMustNotMergeMore(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	c := s.client(s.hosts[1])
	first := s.commit(c, 1, length(1))
	s.commit(s.client(s.hosts[2]), 1, length(2))
	c.stage("", 1, first, length(2))
	c.sendVote()
	if merged, err := c.receive(); err != nil || !merged.Equal(zeowire.List(zeowire.OID(1))) {
		t.Fatalf("the vote returned %v, %v", merged, err)
	}
	_, err := c.finish()
	s.check(err)
	s.voted(c, 1, length(4))
	s.failOver(s.hosts[2], func(m *raidstorage.Mirror) { storagetest.Commit(t, m, map[storage.OID]string{1: length(10)}) })
	_, err = c.finish()
	s.wantDisconnected(err) // its cache would hold 4, and the database 11
	s.wantData(s.client(s.hosts[1]), 1, length(10))
}

func TestAClientOfAStandbyResolvesConflictsUnderTheLock(t *testing.T) {
	t.Parallel()
	s := newSite(t, func(cfg *gateway.Config) { cfg.ZEO.ClientConflictResolution = true })
	c, other := s.client(s.hosts[1]), s.client(s.hosts[0])
	first := s.commit(c, 1, "first")
	second := s.commit(other, 1, "second")
	c.stage("", 1, first, "mine")
	c.sendVote()
	if conflicts, err := c.receive(); err != nil || !strings.Contains(conflicts.String(), "serials") || c.last() != second {
		t.Fatalf("the vote returned %v, %v after %v", conflicts, err, c.last())
	}
	other.stage("", 1, second, "third")
	other.sendVote()
	s.await("the other vote waits", func() bool { return s.hosts[0].Server().Status()["1"].Waiting == 1 })
	c.store(1, second, "resolved")
	s.check(c.vote())
	_, err := c.finish()
	s.check(err)
	s.wantData(c, 1, "resolved")
}

func TestASwitchoverWaitsForVotesInTwoStorages(t *testing.T) {
	t.Parallel()
	s := newSite(t, func(cfg *gateway.Config) { cfg.Storages = []string{"1", "2"} })
	old := s.hosts[0]
	a, b, idle := s.client(old), s.clientOf(old, "2"), s.client(s.hosts[2])
	s.voted(a, 1, "a")
	steppedDown := make(chan error)
	go func() { steppedDown <- s.switchOver(t.Context(), s.hosts[1]) }()
	for range 3 { // at least one of these votes finds the leader draining
		s.commit(b, 1, "b")
	}
	_, err := a.finish()
	s.check(errors.Join(err, <-steppedDown))
	s.commit(a, 1, "later")
	s.wantData(idle, 1, "later")
}

func TestASwitchoverDisconnectsOnlyAClientThatOutlastsTheGracePeriod(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	hung, idle := s.client(s.hosts[0]), s.client(s.hosts[0])
	s.voted(hung, 1, "hung")
	grace, cancel := context.WithCancel(t.Context())
	cancel()
	if err := s.switchOver(grace, s.hosts[1]); err == nil {
		t.Error("the step-down reports no aborted transaction")
	}
	_, err := hung.finish()
	s.wantDisconnected(err)
	s.commit(idle, 1, "idle")
}

// Without rule W5: A cache keeps a stale revision forever, or one that a forced takeover has
// discarded.
func TestClientsAreDisconnectedIfTheNewLeaderHasAnotherHistory(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	stale := s.hosts[1]
	clients := []*client{s.client(stale), s.client(s.hosts[2])}
	s.commit(clients[0], 1, "kept")
	s.check(s.mirror().Disable(t.Context(), stale.name, "test"))
	s.commit(clients[0], 1, "discarded")
	s.wantData(clients[1], 1, "discarded")
	old := s.leader.Load()
	s.isolate(old.host)
	old.host.Depose()
	old.close()
	s.lead(stale, s.open(stale, []string{stale.name}))
	for _, c := range clients {
		s.wantDisconnected(c.sync())
	}
	s.wantData(s.client(stale), 1, "kept")
}

func TestClientsAreDisconnectedIfAPackHasPassedTheGap(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	clients := []*client{s.client(s.hosts[1]), s.client(s.hosts[2])}
	s.commit(clients[0], 0, storagetest.Pickled("root"))
	s.check(clients[1].sync())
	s.failOver(s.hosts[1], func(m *raidstorage.Mirror) {
		storagetest.Commit(t, m, map[storage.OID]string{0: storagetest.Pickled("removed")})
		last := storagetest.Commit(t, m, map[storage.OID]string{0: storagetest.Pickled("last")})
		s.check(m.Pack(t.Context(), storage.PackOptions{Through: last, GC: true}))
	})
	for _, c := range clients {
		s.wantDisconnected(c.sync())
	}
}

func TestAHistoricalViewOnAStandbyNoticesAPack(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	c := s.client(s.hosts[1])
	first := s.commit(c, 0, storagetest.Pickled("first"))
	last := s.commit(c, 0, storagetest.Pickled("last"))
	view := s.clientOf(s.hosts[1], "1@"+first.String())
	s.wantData(view, 0, storagetest.Pickled("first"))
	s.check(s.mirror().Pack(t.Context(), storage.PackOptions{Through: last, GC: true}))
	if _, err := view.load(0); err == nil || !strings.Contains(err.Error(), "no longer available") {
		t.Fatalf("a load after the pack returned %v", err)
	}
}

// Without rule W10: Clients hang on a partitioned host. Or ZEO's client abandons an address that
// closed its connection during the handshake.
func TestAHostWithoutALeaderClosesItsClientsAndHoldsNewOnes(t *testing.T) {
	t.Parallel()
	s := newSite(t, func(cfg *gateway.Config) { cfg.Timeout = time.Second })
	h := s.hosts[1]
	c, address := s.client(h), h.address.Load().(string)
	s.isolate(h)
	held := make(chan error, 1)
	go func() {
		c, err := dial(address, "1", false)
		if err == nil {
			c.close()
		}
		held <- err
	}()
	s.wantDisconnected(c.sync())
	if nc, err := net.Dial("tcp", address); err == nil {
		_ = nc.Close()
		t.Error("the host still listens")
	}
	h.isolated.Store(false)
	s.check(<-held)
}

func TestFaultyStandbyDisconnectsItsClientsAfterTheirFinishes(t *testing.T) {
	t.Parallel()
	var faulty atomic.Bool
	s := newSite(t, func(cfg *gateway.Config) {
		cfg.Fault = func() string { return map[bool]string{true: "the disk is full"}[faulty.Load()] }
	})
	voted, idle, leaders := s.client(s.hosts[1]), s.client(s.hosts[1]), s.client(s.hosts[0])
	s.voted(voted, 1, "voted")
	faulty.Store(true)
	_, err := idle.receive()
	s.wantDisconnected(err)
	_, err = voted.finish()
	s.check(err)
	s.wantData(leaders, 1, "voted")
}

func TestTheLeaderListsAndDisconnectsTheClientsOfStandbys(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	holder, waiter, leader := s.client(s.hosts[1]), s.client(s.hosts[2]), s.hosts[0].Server()
	first := s.commit(holder, 1, "first")
	s.voted(holder, 1, "holder")
	waiter.stage("waiter", 1, first, "waiter")
	waiter.sendVote()
	var clients []zeoserver.Client
	s.await("both clients are listed", func() bool {
		clients = leader.Clients()
		return len(clients) == 2 && clients[0].Blocking == 1 && clients[0].Commits == 1 && clients[0].Address == holder.nc.LocalAddr().String()
	})
	if a, b := clients[0], clients[1]; a.Host != "two" || a.Description != "holder" || b.Host != "three" || b.State != zeoserver.ClientWaiting {
		t.Fatalf("the clients are %+v", clients)
	}
	_, err := leader.Disconnect(t.Context(), clients[0].ID)
	s.check(err)
	s.wantDisconnected(holder.sync())
	_, err = waiter.receive()
	s.check(err)
}

// Such a client would deadlock if it were sent an invalidation between its vote and its finish.
func TestALegacyClientCommitsThroughAStandbyAndIsDisconnectedWithItsVote(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	s.commit(s.client(s.hosts[0]), 1, "created")
	c, err := dialAs("Z4", s.hosts[1].address.Load().(string), "1", false)
	s.check(err)
	defer c.close()
	s.commit(c, 1, "first")
	s.failOver(s.hosts[2], nil)
	s.voted(c, 1, "second")
	s.failOver(s.hosts[0], nil)
	_, err = c.receive()
	s.wantDisconnected(err)
}

func TestAStandbyCannotBeFollowed(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	if _, err := dial(s.hosts[1].address.Load().(string), gatewayproto.Prefix+"1", false); err == nil || !strings.Contains(err.Error(), "not the leader") {
		t.Fatalf("the registration returned %v", err)
	}
}

func TestWithoutLeadersOnlyTheLeaderListens(t *testing.T) {
	t.Parallel()
	var h host
	g := gateway.New(gateway.Config{Storages: []string{"1"}, Listen: h.listen})
	defer g.Shutdown(t.Context())
	m := storagetest.NewMirror(t, "a")
	for term := range uint64(2) {
		err := g.Lead(t.Context(), gateway.Leader{Term: term + 1, Storages: map[string]storage.Storage{"1": m.Mirror}, Fresh: func(context.Context, string) error { return nil }})
		if err != nil {
			t.Fatal(err)
		}
		c, err := dial(h.address.Load().(string), "1", false)
		if err != nil {
			t.Fatal(err)
		}
		if err := g.StepDown(t.Context()); err != nil || g.Serving() || !errors.Is(c.sync(), errDisconnected) {
			t.Errorf("after the step-down: %v, serving %v", err, g.Serving())
		}
		c.close()
	}
}

// The other subjects of the suite add nothing that a gateway does, or exceed the ZEO protocol.
func TestAStandbyConformsToTheStorageContract(t *testing.T) {
	t.Parallel()
	open := func(t testing.TB, address string) storage.Storage {
		c, err := zeoclient.Open(t.Context(), zeoclient.Options{Name: address, Addresses: []string{address}, TempDir: t.TempDir()})
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	fixture := storagetest.Fixture{
		Open:   func(t testing.TB) storage.Storage { return open(t, newSite(t, nil).hosts[1].address.Load().(string)) },
		Second: func(t testing.TB, s storage.Storage) storage.Storage { return open(t, s.Name()) },
	}
	probe := fixture.Open(t)
	fixture.Capabilities = storagetest.CapabilitiesOf(probe)
	if err := probe.Close(); err != nil {
		t.Fatal(err)
	}
	for _, c := range fixture.Cases() {
		if slices.Contains([]string{"blobs", "iterate", "current records", "restore", "undo", "history"}, c.Subject) && c.Name != "a copied log is identical" {
			t.Run(c.Name, func(t *testing.T) {
				t.Parallel()
				c.Run(t)
			})
		}
	}
}

// Each attempt costs a TLS handshake, so that too many of them starve the takeover.
func TestAStandbyWithoutALeaderDialsLessOften(t *testing.T) {
	t.Parallel()
	const timeout = 2 * time.Second
	var rounds atomic.Int64
	s := newSite(t, func(cfg *gateway.Config) {
		if leaders := cfg.Leaders; cfg.Client.Label == "two" {
			cfg.Timeout = timeout
			cfg.Leaders = func() ([]string, error) {
				rounds.Add(1)
				return leaders()
			}
		}
	})
	rounds.Store(0)
	began := time.Now()
	s.isolate(s.hosts[1])
	s.await("the standby gives up", func() bool { return !s.hosts[1].Serving() })
	if got, took := rounds.Load(), time.Since(began); got > int64(took/(50*time.Millisecond)) {
		t.Errorf("the standby dialed each host %d times in %v", got, took)
	}
}
