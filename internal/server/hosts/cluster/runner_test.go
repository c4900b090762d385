package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/testkit/clustertest"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestSecondHostBecomesAStandby(t *testing.T) {
	simulate(t, func(t *simulation) {
		one := t.host("one")
		one.awaitRole(cluster.Leads, time.Second)
		two := t.host("two")
		t.advance(10 * lease)
		s := two.Status()
		if s.Role != cluster.StandsBy || s.Leader.Name != "one" || s.Leader.Term != 1 || len(s.Hosts) != 2 {
			t.Errorf("two %+v", s)
		}
		if s := one.Status(); s.Role != cluster.Leads || s.LeaseLeft <= lease/2 || s.TakeOvers != 1 || s.Leader.Name != "one" {
			t.Errorf("one %+v", s)
		}
	})
}

func TestLeaderCrashCausesAFailover(t *testing.T) {
	simulate(t, func(t *simulation) {
		hosts := map[string]*host{"one": t.host("one"), "two": t.host("two")}
		for range 6 {
			t.advance(10 * time.Second)
			name := hosts["one"].Status().Leader.Name
			hosts[name].crash()
			other := "one"
			if name == "one" {
				other = "two"
			}
			if took := hosts[other].awaitRole(cluster.Leads, lease+time.Second); took < lease/2 {
				t.Errorf("%s leads %v after %s has died: the lease cannot have ended", other, took, name)
			}
			hosts[name] = t.host(name)
		}
	})
}

func TestStoppedLeaderHandsOverAtOnce(t *testing.T) {
	simulate(t, func(t *simulation) {
		one := t.host("one")
		one.set(func(h *host) { h.grace = 2 * lease }) // the lease is kept while votes complete
		one.awaitRole(cluster.Leads, time.Second)
		two := t.host("two")
		t.advance(time.Second)
		one.end()
		t.advance(2*lease - time.Millisecond)
		if s := two.Status(); s.Role != cluster.StandsBy {
			t.Errorf("two %v while one ends", s.Role)
		}
		two.awaitRole(cluster.Leads, time.Second/2)
		<-one.done
	})
}

// Without rule H6: A leader that reaches no backend never learns that it was fenced, and is
// unavailable when the next leader dies.
func TestPartitionedLeaderLearnsThatItIsFenced(t *testing.T) {
	simulate(t, func(t *simulation) {
		one := t.host("one")
		one.awaitRole(cluster.Leads, time.Second)
		two := t.host("two")
		t.advance(time.Second)
		t.backend.restrictTo(func(host string) bool { return host == "two" }) // host one is isolated
		one.partition()
		two.awaitRole(cluster.Leads, lease+time.Second)
		if s := one.Status(); s.Role != cluster.Leads || s.LeaseLeft != 0 || s.Err == "" {
			t.Errorf("one, which cannot know, %+v", s)
		}
		if err := one.lastTenure().Fresh(t.Context()); err == nil {
			t.Error("one answers for the newest state while two leads")
		}
		one.lock.On(nil)
		one.awaitRole(cluster.StandsBy, 3*lease)
		one.set(func(h *host) {
			if len(h.causes) != 1 || !isFenced(h.causes[0]) {
				t.Errorf("one's term ended for %v", h.causes)
			}
		})
	})
}

// Otherwise the leader would answer with an old last tid while its successor commits.
func TestLeaderWithASlowClockStopsTrustingItsLeaseInTime(t *testing.T) {
	simulate(t, func(t *simulation) {
		one := t.host("one", func(cfg *cluster.Config) {
			cfg.Clock = func() time.Duration { return time.Since(t.start) * 92 / 100 }
		})
		one.awaitRole(cluster.Leads, time.Second)
		t.advance(lease)
		one.partition()
		if err := one.lastTenure().Fresh(t.Context()); err != nil {
			t.Errorf("while the lease is valid: %v", err)
		}
		if err := t.lock.Wait(t.Context()); err != nil {
			t.Fatal(err)
		}
		if err := one.lastTenure().Fresh(t.Context()); err == nil {
			t.Error("one answers for the newest state although another host can take the leader lock")
		}
	})
}

func TestBackendFencesAPartitionedLeader(t *testing.T) {
	simulate(t, func(t *simulation) {
		one := t.host("one")
		one.awaitRole(cluster.Leads, time.Second)
		two := t.host("two")
		t.advance(time.Second)
		one.partition()
		two.awaitRole(cluster.Leads, lease+time.Second)
		t.advance(time.Second)
		one.set(func(h *host) {
			if len(h.causes) != 1 || !isFenced(h.causes[0]) {
				t.Errorf("one's term ended for %v", h.causes)
			}
		})
	})
}

func TestLeaderSurvivesAnElectionServiceOutage(t *testing.T) {
	simulate(t, func(t *simulation) {
		one, two := t.host("one"), t.host("two")
		t.advance(2 * time.Second)
		leader, other := one, two
		if two.Status().Role == cluster.Leads {
			leader, other = two, one
		}
		one.partition()
		two.partition()
		t.advance(10 * time.Minute)
		if s := leader.Status(); s.Role != cluster.Leads || s.ElectionErrors == 0 || s.Err == "" {
			t.Errorf("the leader %+v", s)
		}
		if s := other.Status(); s.Role != cluster.NoLeader || s.Reason == "" {
			t.Errorf("the other %+v", s)
		}
		one.lock.On(nil)
		two.lock.On(nil)
		t.advance(3 * lease)
		if a, b := leader.Status(), other.Status(); a.Leader.Term != b.Leader.Term || a.TakeOvers+b.TakeOvers > 2 {
			t.Errorf("after the outage: %+v and %+v", a, b)
		}
	})
}

// Without rule H8: A host that hangs while leading or taking over keeps the leader lock forever.
func TestHungLeaderLosesTheLock(t *testing.T) {
	simulate(t, func(t *simulation) {
		one := t.host("one")
		one.awaitRole(cluster.Leads, time.Second)
		two := t.host("two")
		hangs := make(chan struct{})
		one.set(func(h *host) { h.hangs = hangs })
		two.awaitRole(cluster.Leads, 2*lease)
		t.advance(lease)
		one.set(func(h *host) {
			if len(h.causes) != 1 || !isFenced(h.causes[0]) {
				t.Errorf("one's term ended for %v", h.causes)
			}
		})
		one.set(func(h *host) { h.hangs = nil })
		close(hangs)
		one.awaitRole(cluster.StandsBy, 2*time.Second)
	})
}

// A loaded machine may repeatedly take a second or two to acquire the server's locks.
func TestSlowLeaderKeepsTheLock(t *testing.T) {
	simulate(t, func(t *simulation) {
		one := t.host("one")
		one.awaitRole(cluster.Leads, time.Second)
		t.host("two")
		t.advance(time.Second)
		one.lastTenure().Serving(cluster.Service{Works: func() { t.advance(lease / 2) }})
		for range 600 {
			t.advance(lease / 30)
			if one.Status().LeaseLeft == 0 {
				t.Fatalf("one %+v", one.Status())
			}
		}
	})
}

func TestSwitchoverPrefersTheChosenHost(t *testing.T) {
	simulate(t, func(t *simulation) {
		one := t.host("one")
		one.awaitRole(cluster.Leads, time.Second)
		two, three, four := t.host("two"), t.host("three"), t.host("four")
		two.set(func(h *host) { h.about.Reaches = h.about.Reaches[:1] })
		four.set(func(h *host) { h.about.Config = "b" })
		t.advance(2 * time.Second)
		if err := two.HandOver(t.Context(), "three"); !isTaken(err, "one") {
			t.Errorf("HandOver on a standby returned %v, want an error that names the leader", err)
		}
		for _, name := range []string{"four", "five"} {
			if _, ok := errors.AsType[*raidstorage.InvalidError](one.HandOver(t.Context(), name)); !ok {
				t.Errorf("a switchover to %s did not fail with an InvalidError", name)
			}
		}
		for _, next := range []*host{two, three, one, three} {
			var leader *host
			for _, h := range []*host{one, two, three} {
				if h.Status().Role == cluster.Leads {
					leader = h
				}
			}
			if err := leader.HandOver(t.Context(), next.name); err != nil {
				t.Fatal(err)
			}
			next.awaitRole(cluster.Leads, time.Second/2)
			t.advance(2 * time.Second)
		}
		if err := three.HandOver(t.Context(), ""); err != nil { // host one reaches more backends than host two
			t.Fatal(err)
		}
		one.awaitRole(cluster.Leads, time.Second/2)
		t.advance(2 * time.Second)
		two.lock.On(func(call string) clustertest.Fault { return clustertest.Fault{Fails: call == "Take" || call == "Last"} })
		if err := one.HandOver(t.Context(), "two"); err != nil {
			t.Fatal(err)
		}
		t.advance(5 * time.Second) // the chosen host cannot lead, so another does
		if a, b := one.Status(), three.Status(); a.Role != cluster.Leads && b.Role != cluster.Leads {
			t.Errorf("one %+v, three %+v", a, b)
		}
	})
}

func TestSwitchoverIsRefusedWhileNoHostCouldBeElected(t *testing.T) {
	for name, fails := range map[string]func(call string) bool{
		"down": func(string) bool { return true },
		"full": func(call string) bool { return call == "Take" || call == "Describe" },
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *simulation) {
				one := t.host("one")
				one.awaitRole(cluster.Leads, time.Second)
				two := t.host("two")
				t.advance(2 * time.Second)
				for _, h := range []*host{one, two} {
					h.lock.On(func(call string) clustertest.Fault { return clustertest.Fault{Fails: fails(call)} })
				}
				if _, ok := errors.AsType[*raidstorage.InvalidError](one.HandOver(t.Context(), "two")); !ok {
					t.Error("the switchover was not refused")
				}
				t.advance(time.Minute)
				if st := one.Status(); st.Role != cluster.Leads {
					t.Errorf("the site has stopped: %+v", st)
				}
			})
		})
	}
}

func isTaken(err error, by string) bool {
	taken, ok := errors.AsType[*cluster.TakenError](err)
	return ok && taken.Leader.Name == by
}

func TestHostThatFailsToLeadYieldsTheLock(t *testing.T) {
	simulate(t, func(t *simulation) {
		one := t.host("one", func(c *cluster.Config) {
			c.Lead = func(context.Context, *cluster.Tenure) error { return errors.New("port 8100 is taken") }
		})
		t.advance(5 * time.Minute)
		s := one.Status()
		if s.Role != cluster.NoLeader || s.Reason != "this host could not lead: port 8100 is taken" || !s.LeadFailed || s.OwnFailure != "port 8100 is taken" {
			t.Errorf("one %+v", s)
		}
		if s.TakeOvers != 0 {
			t.Errorf("the host that failed to lead reports %d takeovers, want 0", s.TakeOvers)
		}
		two := t.host("two")
		two.awaitRole(cluster.Leads, time.Second)
		if attempts := two.Status().Leader.Term - 1; attempts < 10 || attempts > 25 {
			t.Errorf("%d attempts in five minutes", attempts)
		}
	})
}

func TestLostReplyToTake(t *testing.T) {
	simulate(t, func(t *simulation) {
		one := t.host("one", func(c *cluster.Config) {
			c.Election.(slowLock).On(func(call string) clustertest.Fault { return clustertest.Fault{Lost: call == "Take"} })
		})
		t.advance(time.Second)
		if s := one.Status(); s.Role == cluster.Leads || s.TakeOvers != 0 {
			t.Errorf("one %+v", s)
		}
		one.lock.On(nil)
		one.awaitRole(cluster.Leads, 2*lease)
	})
}

func configured(digest string) func(*cluster.Config) {
	return func(c *cluster.Config) {
		about := c.Host()
		about.Config = digest
		c.Host = func() cluster.Host { return about }
	}
}

// Without rule H13: Roles and quorums change with the leader. A leader that is cut off from the
// backends but not from etcd keeps the lock while nothing can commit.
func TestHostWithADifferentConfigurationLeadsOnlyByForce(t *testing.T) {
	simulate(t, func(t *simulation) {
		one := t.host("one")
		one.awaitRole(cluster.Leads, time.Second)
		two := t.host("two")
		two.set(func(h *host) { h.about.Config = "b" })
		t.advance(time.Second)
		one.crash()
		t.advance(time.Minute)
		if s := two.Status(); s.Role != cluster.NoLeader || s.Reason != "the configuration of host two differs from that of the last leader, host one" {
			t.Errorf("two %+v", s)
		}
		one = t.host("one", configured("b")) // its configuration was updated too
		one.awaitRole(cluster.Leads, 3*time.Second)
		t.advance(time.Second)
		one.crash()
		two.awaitRole(cluster.Leads, lease+time.Second)
		two.set(func(h *host) { h.about.Config = "c" }) // by a reload
		t.advance(2 * time.Second)
		if l := two.Status().Leader; l.Config != "c" {
			t.Errorf("host two reports %+v as the leader", l)
		}
		if l, err := t.lock.Last(t.Context()); l.Config != "c" || err != nil {
			t.Errorf("the last holder of the leader lock is %+v, %v; want configuration c", l, err)
		}
		two.crash()
		three := t.host("three")
		t.advance(2 * lease)
		if s := three.Status(); s.Role != cluster.NoLeader {
			t.Errorf("three %+v", s)
		}
		three.Force()
		three.awaitRole(cluster.Leads, 2*time.Second)
	})
}

// preemptedLock lets another host with a different configuration lead just before the first Take.
type preemptedLock struct {
	*clustertest.Election
	once sync.Once
}

func (s *preemptedLock) Take(ctx context.Context, host cluster.Host, after uint64) (cluster.Term, error) {
	var err error
	s.once.Do(func() {
		var other cluster.Term
		if other, err = s.Election.Take(ctx, cluster.Host{Name: "other", Config: "new"}, cluster.AnyTerm); err == nil {
			err = other.Resign(ctx)
		}
	})
	if err != nil {
		return nil, err
	}
	return s.Election.Take(ctx, host, after)
}

// A host that pauses before it acquires the leader lock has decided on outdated information (rule
// H13).
func TestPausedHostRechecksItsEligibility(t *testing.T) {
	simulate(t, func(t *simulation) {
		one := t.host("one", configured("old"), func(c *cluster.Config) { c.Election = &preemptedLock{Election: t.lock} })
		t.advance(time.Minute)
		if s := one.Status(); s.Role != cluster.NoLeader || !strings.Contains(s.Reason, "other") {
			t.Errorf("%+v", s)
		}
	})
}

// A forced takeover discards what only other hosts hold, so a request must not take effect weeks
// later.
func TestForceExpires(t *testing.T) {
	simulate(t, func(t *simulation) {
		one := t.host("one")
		one.awaitRole(cluster.Leads, time.Second)
		two := t.host("two")
		t.advance(2 * time.Second)
		one.Force() // already the leader
		two.Force() // another host keeps leading
		for _, next := range []*host{two, one} {
			t.advance(2 * time.Minute)
			leader := one
			if next == one {
				leader = two
			}
			if err := leader.HandOver(t.Context(), next.name); err != nil {
				t.Fatal(err)
			}
			next.awaitRole(cluster.Leads, time.Second)
		}
		for _, h := range []*host{one, two} {
			h.set(func(h *host) {
				if h.forced > 0 {
					t.Errorf("%s was forced to lead", h.name)
				}
			})
		}
		t.advance(time.Second)
		one.Force()
		if err := one.HandOver(t.Context(), "two"); err != nil {
			t.Fatal(err)
		}
		two.awaitRole(cluster.Leads, time.Second)
		two.crash()
		one.awaitRole(cluster.Leads, 2*lease)
		one.set(func(h *host) {
			if h.forced > 0 {
				t.Error("a force request made while host one was the leader applied to its next takeover")
			}
		})
	})
}

func TestConfigIsChecked(t *testing.T) {
	t.Parallel()
	_, err := cluster.New(cluster.Config{})
	if err == nil || len(err.(interface{ Unwrap() []error }).Unwrap()) != 4 {
		t.Errorf("got %v", err)
	}
}

// A restarted backend has forgotten the term and accepts a former leader, which may not know that
// it is fenced. The leader lock therefore confirms each session before it is used.
func TestRestartedBackendForgetsTheTerm(t *testing.T) {
	simulate(t, func(t *simulation) {
		one := t.host("one")
		one.awaitRole(cluster.Leads, time.Second)
		two := t.host("two")
		t.advance(time.Second)
		one.partition()
		t.backend.restrictTo(func(host string) bool { return host != "one" })
		two.awaitRole(cluster.Leads, lease+time.Second)
		t.backend.restart()
		t.backend.restrictTo(nil)
		t.advance(2 * lease)
		one.lock.On(nil)
		one.awaitRole(cluster.StandsBy, 3*lease)
		if s := two.Status(); s.Role != cluster.Leads {
			t.Errorf("two %+v", s)
		}
	})
}

func TestMembershipStoreOfATenure(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	leads := make(chan *cluster.Tenure)
	ctx, end := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	runner, err := cluster.New(cluster.Config{
		Election: clustertest.New(time.Hour), StateDir: dir,
		Host: func() cluster.Host { return cluster.Host{Name: "one", Lends: []string{"main/one"}} },
		Lead: func(ctx context.Context, t *cluster.Tenure) error {
			leads <- t
			<-ctx.Done()
			return nil
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	go func() { ended <- runner.Run(ctx) }()
	t.Cleanup(func() {
		end()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
	tenure := <-leads
	var mirrors atomic.Int64
	storagetest.RunRegister(t, func(testing.TB) raidstorage.Register {
		r := tenure.Register(fmt.Sprint("mirror", mirrors.Add(1)))
		if _, ok := r.(raidstorage.Noter); !ok {
			t.Error("the membership store does not implement Noter")
		}
		if _, ok := r.(raidstorage.Notebook); !ok {
			t.Error("the membership store does not implement Notebook")
		}
		return r
	})
}

func TestLeaderWithoutBackendsYields(t *testing.T) {
	simulate(t, func(t *simulation) {
		one := t.host("one")
		one.awaitRole(cluster.Leads, time.Second)
		two := t.host("two")
		two.set(func(h *host) { h.about.Reaches = h.about.Reaches[:1] })
		t.advance(2 * time.Second)
		one.set(func(h *host) { h.about.Reaches = h.about.Reaches[:1] })
		t.advance(time.Minute)
		if s := one.Status(); s.Role != cluster.Leads || s.TakeOvers != 1 {
			t.Errorf("host one did not remain the leader, although no host reaches more backends: %+v", s)
		}
		two.set(func(h *host) { h.about.Reaches = []string{"main/one", "main/two"} })
		two.awaitRole(cluster.Leads, 3*time.Second)
		one.awaitRole(cluster.StandsBy, 2*time.Second)
	})
}

func TestLeaderHandsOverOnlyToAHostThatKeepsSuiting(t *testing.T) {
	for name, fault := range map[string]string{"it cannot commit": "", "it is faulty": "disk full"} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *simulation) {
				one := t.host("one")
				one.awaitRole(cluster.Leads, time.Second)
				two := t.host("two")
				var suits atomic.Bool
				one.lastTenure().Serving(cluster.Service{Commits: func() bool { return fault != "" }, Suits: func(cluster.Host) bool { return suits.Load() }})
				one.set(func(h *host) { h.about.Fault, h.about.Reaches = fault, h.about.Reaches[:1] })
				t.advance(time.Minute)
				suits.Store(true)
				t.advance(3 * time.Second)
				if s := one.Status(); s.Role != cluster.Leads || s.TakeOvers != 1 {
					t.Fatalf("host one has handed over: %+v", s)
				}
				two.awaitRole(cluster.Leads, 10*time.Second)
			})
		})
	}
}

// While the leader lock is unavailable, the in-sync backends can prove that a term is the latest.
func TestFreshDuringAnElectionServiceOutage(t *testing.T) {
	simulate(t, func(t *simulation) {
		one := t.host("one")
		one.awaitRole(cluster.Leads, time.Second)
		one.partition()
		t.advance(2 * lease)
		from := time.Now()
		if err := one.lastTenure().Fresh(t.Context()); err == nil || time.Since(from) > lease {
			t.Errorf("Fresh during the outage took %v and returned %v, want an error within one lease", time.Since(from), err)
		}
		asked := 0
		one.lastTenure().Serving(cluster.Service{Stands: func(context.Context) error {
			asked++
			return nil
		}})
		from = time.Now()
		if err := one.lastTenure().Fresh(t.Context()); err != nil || asked != 1 || time.Since(from) > 0 {
			t.Errorf("after %v and %d questions: %v", time.Since(from), asked, err)
		}
		one.lastTenure().Serving(cluster.Service{Stands: func(context.Context) error {
			return &raidstorage.DeposedError{Term: 1, Newest: 2}
		}})
		if err := one.lastTenure().Fresh(t.Context()); !isFenced(err) {
			t.Errorf("a member knows another leader: %v", err)
		}
		one.awaitRole(cluster.NoLeader, time.Second)
		if err := one.lastTenure().Fresh(t.Context()); !isFenced(err) {
			t.Errorf("the term is over: %v", err)
		}
	})
}

// eagerLock is a leader lock whose Wait always reports that there is no leader.
type eagerLock struct {
	*clustertest.Election
	takes atomic.Int64
}

func (s *eagerLock) Wait(context.Context) error { return nil }

func (s *eagerLock) Take(ctx context.Context, host cluster.Host, after uint64) (cluster.Term, error) {
	s.takes.Add(1)
	return s.Election.Take(ctx, host, after)
}

func TestEarlyReturnsFromWaitDoNotCauseAFlood(t *testing.T) {
	simulate(t, func(t *simulation) {
		t.host("one").awaitRole(cluster.Leads, time.Second)
		hasty := &eagerLock{Election: t.lock.Another()}
		t.host("two", func(c *cluster.Config) { c.Election = hasty })
		t.advance(time.Minute)
		if n := hasty.takes.Load(); n == 0 || n > 600 {
			t.Errorf("%d attempts in a minute", n)
		}
	})
}

func TestOnlyUnplannedTakeoversCountAsFailovers(t *testing.T) {
	simulate(t, func(t *simulation) {
		leader := t.host("first")
		leader.awaitRole(cluster.Leads, time.Second)
		for _, step := range []struct {
			name      string
			end       func(*host)
			failovers int
		}{
			{"switchover", func(h *host) { h.HandOver(t.Context(), "") }, 0},
			{"crash", (*host).crash, 1},
			{"shutdown", func(h *host) { h.end() }, 0},
		} {
			next := t.host(step.name)
			t.advance(10 * time.Second)
			step.end(leader)
			next.awaitRole(cluster.Leads, 2*lease)
			if got := next.Status().Failovers; got != step.failovers {
				t.Errorf("%d failovers after a %s, want %d", got, step.name, step.failovers)
			}
			leader.crash()
			leader = next
		}
	})
}
