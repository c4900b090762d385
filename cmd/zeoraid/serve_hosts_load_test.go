//go:build long || interop

package main

import (
	"context"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/clustertest"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// committer keeps updating one object. It never retries, so any failed commit fails the test.
type committer struct {
	oid       raidstorage.OID
	last      raidstorage.TID // of the last acknowledged commit; read it after stop
	committed chan struct{}   // closed when the committer has ended
	stop      func()
}

func (s *site) startCommitter(host string, oid raidstorage.OID) *committer {
	s.awaitServing(host)
	storage := client(s.t, s.ports[host+" zeo"])
	ctx, cancel := context.WithCancel(s.t.Context())
	c := &committer{oid: oid, committed: make(chan struct{})}
	var running sync.WaitGroup
	c.stop = func() { cancel(); running.Wait() }
	s.t.Cleanup(c.stop)
	running.Go(func() {
		defer close(c.committed)
		for pace := time.Tick(2 * time.Millisecond); ctx.Err() == nil; <-pace {
			tid, err := update(context.WithoutCancel(ctx), storage, oid, c.last)
			if err != nil {
				s.t.Errorf("commit at host %s: %v", host, err)
				return
			}
			c.last = tid
			select {
			case c.committed <- struct{}{}:
			default:
			}
		}
	})
	<-c.committed
	return c
}

func update(ctx context.Context, s *zeoclient.Storage, oid raidstorage.OID, serial raidstorage.TID) (raidstorage.TID, error) {
	txn, err := s.Begin(ctx, raidstorage.Meta{})
	if err != nil {
		return 0, err
	}
	if err = txn.Store(ctx, oid, serial, []byte("cbuiltins\nobject\n.N.")); err == nil {
		_, err = txn.Vote(ctx)
	}
	if err != nil {
		return 0, err
	}
	return txn.Finish(ctx)
}

func failEveryCall(string) clustertest.Fault { return clustertest.Fault{Fails: true} }

// No commit fails, at the leader or at a standby, while hosts change. The leader then dies before its
// successor has read the change from etcd, and the successor still takes over with every commit.
func TestHostChangesKeepCommitsAndFailover(t *testing.T) {
	t.Parallel()
	for n, c := range []struct {
		name string
		// prepare runs under load, and returns the file for the last reload.
		prepare                   func(s *changingSite, three *runningHost) string
		addsThree                 bool
		change, successor, result string
	}{
		{
			name: "remove", change: "remove host three", successor: "two", result: "1 of 2 backends in sync",
			prepare: func(s *changingSite, _ *runningHost) string { return s.without("three") },
		},
		{
			name: "replace", addsThree: true, change: "remove host two", successor: "three", result: "1 of 2 backends in sync",
			prepare: func(s *changingSite, _ *runningHost) string {
				s.install(s.all, "one", "three")
				s.start("three")
				s.wantCommand("one", exitClean, "add host three", "reload")
				s.awaitStatus("one", "3 of 3 backends in sync")
				s.awaitFile("one")
				return s.without("two")
			},
		},
		{
			name: "address", change: "address of host three", successor: "two", result: "2 of 3 backends in sync",
			prepare: func(s *changingSite, three *runningHost) string {
				address := s.unusedAddress()
				moved := strings.Replace(s.all, s.ports["three members"], address, 1)
				three.stop()
				s.awaitStatus("one", "2 of 3 backends in sync")
				s.install(moved, "three")
				s.start("three")
				return moved
			},
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			s := newChangingSite(t, 170+n)
			var three *runningHost
			first, ready := s.without("three"), "2 of 2"
			if !c.addsThree {
				first, ready = s.all, "3 of 3"
			}
			s.install(first, "one", "two", "three")
			one, _ := s.start("one"), s.start("two")
			if !c.addsThree {
				three = s.start("three")
			}
			s.awaitStatus("one", ready+" backends in sync; led by one")
			committers := []*committer{s.startCommitter("one", 1), s.startCommitter("two", 2)}

			s.install(c.prepare(s, three), "one")
			if c.change == "remove host two" {
				committers[1].stop() // a host that has been removed disconnects its clients
			}
			s.elections[c.successor].On(failEveryCall)
			s.awaitReload("one", c.change)
			for _, committer := range committers {
				for range 5 {
					<-committer.committed
				}
				committer.stop()
			}

			s.elections["one"].On(failEveryCall)
			one.end()
			<-one.ended
			leader, err := s.election.Last(t.Context())
			if err == nil {
				err = s.election.Free(t.Context(), leader.Host)
			}
			if err != nil {
				t.Fatal(err)
			}
			s.elections[c.successor].On(nil)
			s.awaitStatus(c.successor, "; led by t")
			s.awaitStatus(c.successor, c.result)
			s.awaitServing(c.successor)
			survivor := client(t, s.ports[c.successor+" zeo"])
			for _, committer := range committers { // it conflicts if the last commit is lost
				if _, err := update(t.Context(), survivor, committer.oid, committer.last); err != nil {
					t.Errorf("commit after the failover: %v", err)
				}
			}
		})
	}
}

// unusedAddress returns a free port on the site's IP address.
func (s *site) unusedAddress() string {
	ip, _, _ := net.SplitHostPort(s.ports["one members"])
	l, err := net.Listen("tcp", ip+":0")
	if err != nil {
		s.t.Fatal(err)
	}
	defer l.Close()
	return l.Addr().String()
}

// awaitReload reloads, again if the leader has not yet noticed the restart of a host.
func (s *changingSite) awaitReload(host, change string) {
	s.t.Helper()
	var status int
	var out, errors string
	s.await("the leader to notice a restart", func() bool {
		status, out, errors = runContext(s.t.Context(), "reload", "-admin", s.ports[host+" admin"])
		return !strings.Contains(out+errors, "restart it with the new file first")
	})
	if status != exitClean || !strings.Contains(out, change) {
		s.t.Fatalf("reload: exit status %d, want %q:\n%s%s", status, change, out, errors)
	}
}

// Each host's file adds another host. A reload applies the leader's file, so the second file has a
// chance only if the leader changes meanwhile.
func TestConcurrentReloadsWithDifferentFiles(t *testing.T) {
	t.Parallel()
	for n, name := range []string{"same leader", "switchover during", "switchover after"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newChangingSite(t, 175+n)
			s.startPair(s.without("three"))
			s.install(s.all, "one")
			s.install(strings.NewReplacer(" three", " four", "of-three", "of-four", "three/", "four/").Replace(s.all), "two")

			var reloads sync.WaitGroup
			var applied [2]string // the output of each successful reload
			reload := func(i int, host string) {
				status, out, errors := runContext(t.Context(), "reload", "-admin", s.ports[host+" admin"])
				t.Logf("reload at host %s: exit status %d\n%s%s", host, status, out, errors)
				if status == exitClean {
					applied[i] = out
				}
			}
			reloads.Go(func() { reload(0, "one") })
			if name == "switchover after" {
				reloads.Wait()
			}
			if name != "same leader" {
				s.await("the switchover", func() bool { // refused until host two has followed the change
					runContext(t.Context(), "switchover", "two", "-admin", s.ports["two admin"])
					return s.metric("two", "zeoraid_leading") == "1"
				})
			}
			reload(1, "two")
			reloads.Wait()

			s.awaitStatus("two", "2 of 3 backends in sync")
			_, status, _ := runContext(t.Context(), "status", "-json", "-admin", s.ports["two admin"])
			winner, loser := "three", "four"
			if name == "switchover during" && strings.Contains(status, `"of-four"`) {
				winner, loser = loser, winner
			}
			if !strings.Contains(status, `"of-`+winner+`"`) || strings.Contains(status, `"of-`+loser+`"`) || strings.Contains(status, `"`+loser+`"`) {
				t.Errorf("want host %s and no host %s:\n%s", winner, loser, status)
			}
			if out := applied[0] + applied[1]; strings.Contains(out, "add host "+loser) {
				t.Errorf("a reload reported a change that is not in effect:\n%s", out)
			}
		})
	}
}
