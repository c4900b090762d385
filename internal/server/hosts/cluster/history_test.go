package cluster_test

import (
	"errors"
	"path/filepath"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/format/statefile"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/testkit/clustertest"
)

// Without rule H12: etcd is restored from a backup. Its record lists a backend that has since left
// I and lacks acknowledged commits.
func TestRestoredElectionService(t *testing.T) {
	simulate(t, func(t *simulation) {
		dir := t.TempDir()
		old := t.lock
		here := func(c *cluster.Config) { c.StateDir = dir }
		for range 3 {
			one := t.host("one", here)
			one.awaitRole(cluster.Leads, 2*lease)
			t.advance(time.Second)
			one.end()
			<-one.done
		}
		t.lock = clustertest.New(lease) // empty, as if restored from an earlier backup
		one := t.host("one", here)
		t.advance(time.Minute)
		s := one.Status()
		if want := "the last term is 0, but this host has seen 3: the election service may have been restored from an old backup"; s.Role != cluster.NoLeader || s.Reason != want {
			t.Errorf("one %+v", s)
		}
		one.end()
		<-one.done

		// The terms have advanced since, but the record has not.
		for range 4 {
			term, err := t.lock.Take(t.Context(), cluster.Host{Name: "operator"}, cluster.AnyTerm)
			if err == nil {
				err = term.Resign(t.Context())
			}
			if err != nil {
				t.Fatal(err)
			}
		}
		one = t.host("one", here, func(c *cluster.Config) {
			about := c.Host()
			about.Config = ""
			c.Host = func() cluster.Host { return about }
		})
		t.advance(time.Minute)
		if want := "this host could not lead: the membership record of mirror main has epoch 0, but this host has seen 3: the election service may have been restored from an old backup"; one.Status().Reason != want {
			t.Errorf("one %+v", one.Status())
		}
		one.Force()
		one.awaitRole(cluster.Leads, time.Minute)
		t.advance(time.Second)
		one.end()
		<-one.done
		t.host("one", here).awaitRole(cluster.Leads, 2*lease) // the operator's decision is remembered
		t.lock = old
	})
}

// A backup contains the leader of that time and the epochs that it announced. They are trusted for
// one lease period.
func TestElectionServiceRestoredWithinATerm(t *testing.T) {
	simulate(t, func(t *simulation) {
		dir := t.TempDir()
		here := func(c *cluster.Config) { c.StateDir = dir }
		one, two := t.host("one"), t.host("two", here, exportsNothing)
		one.awaitRole(cluster.Leads, time.Second)
		for range 5 { // backends leave and rejoin
			if err := one.change(t.Context(), one.lastTenure()); err != nil {
				t.Fatal(err)
			}
		}
		t.advance(2 * time.Second)
		one.crash()
		two.crash()

		t.lock = clustertest.New(lease)
		then := cluster.Host{Name: "one", Config: "a", Epochs: map[string]uint64{"main": 1}}
		term, err := t.lock.Take(t.Context(), then, cluster.AnyTerm)
		if err == nil {
			err = errors.Join(t.lock.Attend(t.Context(), then), term.Register("main").CompareAndSet(t.Context(), raidstorage.Membership{Epoch: 1}))
		}
		if err != nil {
			t.Fatal(err)
		}
		two = t.host("two", here)
		t.advance(time.Minute)
		if want := "this host could not lead: the membership record of mirror main has epoch 1, but this host has seen 6: the election service may have been restored from an old backup"; two.Status().Reason != want {
			t.Errorf("two %+v", two.Status())
		}
		two.Force()
		two.awaitRole(cluster.Leads, time.Minute)
		t.advance(time.Second)
		two.end()
		<-two.done
		t.host("two", here).awaitRole(cluster.Leads, 2*lease) // the operator's decision is remembered
	})
}

// exportsNothing makes a host export no backend, so that it lets other hosts campaign first.
func exportsNothing(c *cluster.Config) {
	about := c.Host()
	about.Lends = nil
	c.Host = func() cluster.Host { return about }
}

func TestForcedTakeoverSkipsPastTerms(t *testing.T) {
	simulate(t, func(t *simulation) {
		for range 5 {
			one := t.host("one")
			one.awaitRole(cluster.Leads, 2*lease)
			one.end()
			<-one.done
		}
		two := t.host("two")
		two.awaitRole(cluster.Leads, 2*lease)
		two.end()
		<-two.done
		t.lock = clustertest.New(lease)
		three := t.host("three") // a new host, which learns the term from the backend
		t.advance(2 * time.Minute)
		if s := three.Status(); s.Role != cluster.NoLeader {
			t.Errorf("three %+v", s)
		}
		three.Force()
		three.awaitRole(cluster.Leads, time.Minute)
		if n := three.lastTenure().Number(); n < 7 {
			t.Errorf("the forced host leads in term %d, although the backend has seen term 6", n)
		}
	})
}

// Versions up to 0.7 know nothing of a retirement, and would compare a new database's epoch with the saved one.
func TestHostsForgetTheEpochOfARetiredMirror(t *testing.T) {
	simulate(t, func(t *simulation) {
		dirs := []string{t.TempDir(), t.TempDir()}
		one := t.host("one", func(c *cluster.Config) { c.StateDir = dirs[0] })
		two := t.host("two", func(c *cluster.Config) { c.StateDir = dirs[1] }, exportsNothing)
		stop := func(h *host) { t.advance(3 * time.Second); h.end(); <-h.done }
		one.awaitRole(cluster.Leads, time.Second)
		if err := one.lastTenure().Register("shop").CompareAndSet(t.Context(), raidstorage.Membership{Epoch: 1}); err != nil {
			t.Fatal(err)
		}
		stop(one)
		two.awaitRole(cluster.Leads, time.Minute)
		one = t.host("one", func(c *cluster.Config) { c.StateDir = dirs[0] })
		if retired, err := two.lastTenure().Retire(t.Context(), "shop"); !retired || err != nil {
			t.Fatal(retired, err)
		}
		stop(one)
		stop(two)
		for _, dir := range dirs {
			var seen struct {
				Records map[string]struct{ Epoch uint64 }
			}
			if err := statefile.Read(filepath.Join(dir, "seen.json"), &seen); err != nil || seen.Records["main"].Epoch == 0 || seen.Records["shop"].Epoch != 0 {
				t.Errorf("a host remembers %+v (%v)", seen, err)
			}
		}
	})
}
