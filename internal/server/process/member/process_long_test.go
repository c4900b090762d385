//go:build long

package member

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
)

func (s *site) awaitWarning(name, text string) {
	s.t.Helper()
	h := s.hosts[name]
	s.await(name+" warns: "+text, func() bool {
		h.mu.Lock()
		defer h.mu.Unlock()
		return strings.Contains(h.warning.Text, text)
	})
}

// lastLeader returns the host that the store of the named host remembers as its last leader.
func (s *site) lastLeader(name string) (leader string) {
	s.t.Helper()
	election := s.leaderLock(name, "main", 2*time.Second)
	s.await("the store answers", func() bool {
		last, err := election.Last(s.t.Context())
		leader = last.Name
		return err == nil
	})
	return leader
}

func (s *site) lead(name string) {
	s.t.Helper()
	election := s.leaderLock(name, "main", 2*time.Second)
	s.await(name+" leads", func() bool {
		_, err := election.Take(s.t.Context(), cluster.Host{Name: name}, cluster.AnyTerm)
		return err == nil
	})
}

// killAfter makes the member process of a host die once after each step. The returned function checks that.
func (s *site) killAfter(name string, steps ...string) (check func()) {
	dir := stateDir(s.hosts[name].spec.StateDir)
	for _, step := range steps {
		if err := os.WriteFile(dir.path("kill-after-"+step), nil, 0o600); err != nil {
			s.t.Fatal(err)
		}
	}
	return func() {
		s.t.Helper()
		s.await("host "+name+" has been interrupted at every step", func() bool {
			left, _ := filepath.Glob(dir.path("kill-after-*"))
			return left == nil
		})
	}
}

func (s *site) wipe(names ...string) {
	for _, name := range names {
		s.hosts[name].stop()
		if err := os.RemoveAll(stateDir(s.hosts[name].spec.StateDir).path(dataName)); err != nil {
			s.t.Fatal(err)
		}
	}
}

// Without rule J2: An emptied member forgets its votes, and etcd panics. Or a joining host crashes
// as the second of two voters, and the quorum is lost.
func TestFoundingAndJoiningSurviveAKillAtEveryStep(t *testing.T) {
	t.Parallel()
	s := newSite(t, "a", "b", "c")
	founder := s.killAfter("a", "claim", "reset", "start", "identify")
	second := s.killAfter("b", "admit", "reset", "start", "identify", "promote")
	third := s.killAfter("c", "publish")
	s.start("a", "b", "c")
	before := s.awaitVoters("a", "b", "c")
	founder()
	second()
	third()
	s.awaitVoters("a", "b", "c")

	s.lead("b")
	s.wipe("a") // the founder must now join like any other host
	rejoined := s.killAfter("a", "admit", "start", "identify")
	s.start("a")
	after := s.awaitVoters("a", "b", "c")
	rejoined()
	if after["a"].Store != before["a"].Store || after["a"].Member == before["a"].Member {
		t.Errorf("the wiped host has %+v, and had %+v; want the same store and a new id", after["a"], before["a"])
	}
	if leader := s.lastLeader("a"); leader != "b" {
		t.Errorf("the store remembers %q as its leader", leader)
	}
}

// Without rule J4: A leftover flag, or two survivors that are restarted together, create two stores
// with a leader each. Or lost hosts return, and elect a leader when the new store misses a probe.
func TestRefoundingSurvivesAKillAndAppliesOnce(t *testing.T) {
	t.Parallel()
	s := newSite(t, "a", "b", "c")
	s.start("a", "b", "c")
	before := s.awaitVoters("a", "b", "c")
	s.wipe("a", "b")
	s.hosts["a"].spec.Refound = true // as in a StatefulSet; only a survivor may found the new store
	s.start("a", "b")
	s.awaitWarning("a", "run zeoraid restore -config FILE on a surviving host")

	c := s.hosts["c"]
	c.stop()
	c.spec.Refound = true
	interrupted := s.killAfter("c", "reset", "publish")
	s.start("c")
	s.awaitWarning("a", "run zeoraid switchover -force")
	s.lead("c")
	interrupted()
	s.state.Store(&Cluster{Hosts: s.state.Load().Hosts, HasLeader: true})
	after := s.awaitVoters("a", "b", "c")
	if after["c"].Store.ID == before["c"].Store.ID {
		t.Error("the store was not replaced")
	}
	if kept, _ := filepath.Glob(stateDir(c.spec.StateDir).path(dataName+".old-*", "wal")); len(kept) != 1 {
		t.Errorf("former member data: %v", kept)
	}

	// The flag is left over, and no other host answers.
	for _, h := range s.hosts {
		h.stop()
	}
	s.start("c")
	s.await("c has started its member", func() bool { return len(c.currentEndpoints()) > 0 })
	s.start("a", "b")
	if now := s.awaitVoters("a", "b", "c"); now["c"].Store != after["c"].Store || s.lastLeader("a") != "c" {
		t.Errorf("a leftover flag has replaced the store %v by %v", after["c"].Store, now["c"].Store)
	}
}

// Hosts that were given up return with their data, and would have a quorum in their store.
func TestAReplacedStoreDoesNotReturnWhileItsSuccessorIsAway(t *testing.T) {
	t.Parallel()
	s := newSite(t, "a", "b", "c")
	s.start("a", "b", "c")
	s.awaitVoters("a", "b", "c")
	for _, h := range s.hosts {
		h.stop()
	}
	s.hosts["c"].spec.Refound = true
	s.state.Store(&Cluster{Hosts: s.state.Load().Hosts, HasLeader: true})
	s.start("c")
	s.awaitVoters("c")
	for _, name := range []string{"a", "b"} {
		h := s.hosts[name]
		s.await(name+" has heard of the new store before starting its member", func() bool {
			s.start(name)
			defer h.stop()
			s.awaitWarning(name, "has replaced this host's store")
			return len(h.currentEndpoints()) == 0
		})
	}
	s.hosts["c"].stop()
	s.start("a", "b")
	s.awaitWarning("a", "no quorum to admit it")
	s.awaitWarning("b", "no quorum to admit it")
}

// The host was cut off during the use of -refound, and its member has kept running.
func TestARunningMemberRetiresWhenItSeesALaterStore(t *testing.T) {
	t.Parallel()
	s := newSite(t, "a", "b", "c")
	s.start("a", "b", "c")
	s.awaitVoters("a", "b", "c")
	s.hosts["a"].stop()
	c := s.hosts["c"]
	c.stop()
	s.state.Store(&Cluster{Hosts: s.state.Load().Hosts, HasLeader: true})
	c.spec.Refound, c.hosts = true, map[string]string{"a": s.hosts["a"].spec.Address, "c": c.spec.Address}
	s.start("c")
	s.await("b has retired its member", func() bool {
		id, err := stateDir(s.hosts["b"].spec.StateDir).identity()
		return err == nil && id.Retired
	})
	s.await("b logs the exit as orderly", s.hosts["b"].stopped.Load)
	s.awaitWarning("b", "run zeoraid restore -config FILE on this host")
}

func TestANeedlessRefoundCannotLeadNextToTheOldStore(t *testing.T) {
	t.Parallel()
	s := newSite(t, "a", "b", "c")
	s.start("a", "b", "c")
	s.awaitVoters("a", "b", "c")
	for _, h := range s.hosts {
		h.stop()
	}
	c := s.hosts["c"]
	c.spec.Refound = true
	s.start("c")
	s.awaitVoters("c")
	c.stop()
	s.start("a", "b")
	s.lead("a")
	s.start("c")
	s.awaitWarning("c", "belong to different stores")
	if _, err := s.leaderLock("c", "main", 2*time.Second).Take(t.Context(), cluster.Host{Name: "c"}, cluster.AnyTerm); err == nil {
		t.Error("both stores have a leader")
	}
	s.awaitWarning("b", "belong to different stores")
	s.lead("b") // the unused store does not prevent a failover
}

// Without rule J3: A partition shrinks the quorum.
func TestOnlyAReloadRemovesAMember(t *testing.T) {
	t.Parallel()
	s := newSite(t, "a", "b", "c")
	s.start("a", "b", "c")
	s.awaitVoters("a", "b", "c")
	s.hosts["c"].stop()
	remaining := maps.Clone(s.state.Load().Hosts)
	delete(remaining, "c")
	s.state.Store(&Cluster{Hosts: remaining})
	s.hosts["a"].leads.Store(true)
	s.awaitWarning("a", "host c was removed without a reload")
	s.state.Store(&Cluster{Hosts: remaining, Agreed: true})
	s.awaitVoters("a", "b")
	s.start("c")
	s.awaitWarning("c", "the cluster does not list this host")
}

// Without rule J8: A leader takes a term of the new store for its own. Or the store with the higher
// term rolls back the other's backends. Or a host is forced after a needless `-refound`, next to a
// live leader.
func TestServerDoesNotUseAnotherStore(t *testing.T) {
	t.Parallel()
	s := newSite(t, "a")
	s.start("a")
	s.awaitVoters("a")
	a := s.hosts["a"]
	stranger := &Supervisor{tls: a.tls, store: store{ID: "another"}, endpoints: slices.Clone(a.currentEndpoints())}
	election, err := stranger.Election("main", 2*time.Second, nil)
	if err != nil {
		t.Fatal(err)
	}
	s.await("the request is refused", func() bool {
		_, err := election.Last(t.Context())
		if err == nil {
			t.Fatal("the member has answered a host of another store")
		}
		return strings.Contains(err.Error(), "belongs to another store")
	})
}

// etcd logs its first member in the background. With one thread, the kill tends to precede that write.
func TestFounderKilledAfterStoringItsIdentityHasAQuorum(t *testing.T) {
	t.Setenv("GOMAXPROCS", "1")
	s := newSite(t, "a")
	interrupted := s.killAfter("a", "identify")
	s.start("a")
	interrupted()
	s.awaitVoters("a")
}
