package main

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/cluster"
	"github.com/zeoraid/raidstorage/cluster/clustertest"
	"github.com/zeoraid/raidstorage/config"
	"github.com/zeoraid/raidstorage/internal/mirrortest"
)

// addKey adds a line to the section of the configuration that begins with header.
func (s *site) addKey(header, line string) {
	s.t.Helper()
	text, err := os.ReadFile(s.conf)
	if err == nil {
		err = os.WriteFile(s.conf, []byte(strings.Replace(string(text), header, header+"\n"+line, 1)), 0o600)
	}
	if err != nil {
		s.t.Fatal(err)
	}
}

func TestFailoverWithOneCurrentAndOneStaleHost(t *testing.T) {
	t.Parallel()
	s := newSite(t, 40, "three")
	s.addKey("<host two>", "never-lead true")
	s.addKey("<host three>", "never-lead true")
	one, two, three := s.start("one", nil), s.start("two", nil), s.start("three", nil)
	s.tells("one", "3 of 3 backends in sync; led by one")
	s.tells("one", ", never leads: three two, nobody could take over")
	three.stop()
	s.tells("one", "2 of 3 backends in sync")
	acknowledged := commitOne(t, s.ports["one zeo"], 1)
	one.stop()
	s.tells("two", "no leader: this host is configured never to lead")
	two.stop()

	one = s.start("one", nil)
	s.tells("one", "taking over: host one opens the mirrors; before that, host one could not lead: ")
	s.start("three", nil)
	one.says("zeoraid: ready: zeo")
	s.tells("one", "2 of 3 backends in sync")
	wantOne(t, s.ports["one zeo"], 1, acknowledged)
	commitOne(t, s.ports["one zeo"], 2)
}

func TestLeadershipFollowsRolesAndDisks(t *testing.T) {
	t.Parallel()
	s := newSite(t, 41)
	s.addKey("<filestorage of-two>", "role async")
	s.start("two", nil).says("zeoraid: host two")
	s.start("one", nil)
	s.tells("one", "led by one")
	tid := commitOne(t, s.ports["one zeo"], 1)

	// A file in the place of the directory makes writes fail, also for root.
	tmp := filepath.Join(s.stateDir("one"), "tmp")
	for tries := 0; os.RemoveAll(tmp) != nil || os.WriteFile(tmp, nil, 0o600) != nil; tries++ {
		if tries == 10 { // a probe may recreate the directory in between
			t.Fatalf("cannot replace %s", tmp)
		}
	}
	s.tells("two", "led by two")
	if status := s.tells("two", "host one cannot serve clients: write in "+tmp); status != exitRecovering {
		t.Errorf("the exit status is %d", status)
	}
	wantOne(t, s.ports["two zeo"], 1, tid)
}

func TestReturningHostIsResyncedWithoutBackoff(t *testing.T) {
	t.Parallel()
	returned := cluster.Host{Name: "two", Lends: []string{"1/b2"}, Since: time.Unix(2, 0), NeverLeads: true}
	restarted, faulty := returned, returned
	restarted.Since, faulty.Fault = time.Unix(1, 0), "disk full"
	for name, before := range map[string]cluster.Host{"it was away": {Name: "other"}, "it was restarted": restarted, "its fault is gone": faulty} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			synctest.Test(t, func(t *testing.T) {
				w := mirrortest.NewWorld(t, 2)
				w.Config.AutoRecover, w.Config.RetryMin = raidstorage.AutoRecoverOn, time.Hour
				m := w.Start()
				w.SetDown(true, "b2")
				w.Backend("b2").CutOff()
				w.MustCommit(m, 1, "x")

				seat := clustertest.New(time.Minute)
				runner, err := cluster.New(cluster.Config{Seat: seat, StateDir: dir,
					Host: func() cluster.Host { return cluster.Host{Name: "one"} },
					Lead: func(ctx context.Context, _ *cluster.Tenure) error { <-ctx.Done(); return nil }})
				if err != nil {
					t.Fatal(err)
				}
				var group sync.WaitGroup
				defer group.Wait()
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				group.Go(func() { runner.Run(ctx) })
				group.Go(func() {
					(&host{runner: runner}).watchHosts(ctx, &config.Opened{Mirrors: map[string]*raidstorage.Mirror{"1": m}})
				})
				attend := func(h cluster.Host) {
					for range 5 {
						if err := seat.Attend(ctx, h); err != nil {
							t.Fatal(err)
						}
						time.Sleep(time.Second)
					}
				}
				attend(before)
				w.SetDown(false, "b2")
				attend(before)
				w.WantInSync("b1")
				attend(returned)
				w.WantInSync("b1", "b2")
				if warnings := m.Status().Warnings; len(warnings) > 0 {
					t.Errorf("warnings remain: %v", warnings)
				}
			})
		})
	}
}
