//go:build long

package gateway_test

import (
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/hosts/gateway"
)

// The leader's link stays open until the gateway gives it up, which takes longer than a vote outlives a closed link.
func TestAFinishSurvivesDroppedPacketsAtASwitchover(t *testing.T) {
	t.Parallel()
	s := newSite(t, func(cfg *gateway.Config) { noClaimPeriod(cfg); cfg.Silence = 2400 * time.Millisecond })
	f := lastFinish{s, s.hosts[1], s.client(s.hosts[1])}
	s.voted(f.c, 1, "T")
	f.commitUnheard()
	s.check(s.switchOver(t.Context(), s.hosts[2]))
	_, err := f.c.finished()
	s.check(err)
}

// reconnectLate ends the gateway's isolation after it has failed to reach each host repeatedly.
func (f lastFinish) reconnectLate() {
	f.Helper()
	enough := f.at.refused.Load() + int64(3*len(f.hosts)*len(f.storages))
	f.await("the gateway looks for the leader", func() bool { return f.at.refused.Load() >= enough })
	f.at.isolated.Store(false)
}

// Without rule W16: A reset loses the outcome of the last finish, and the leader steps down before the
// gateway is back. The client is disconnected, and aborts the other participants of a committed transaction.
func TestAFinishSurvivesAResetAtASwitchover(t *testing.T) {
	t.Parallel()
	orders := map[string]func(f lastFinish, stepDown func()){
		"reset before the drain": func(f lastFinish, stepDown func()) {
			f.commitUnheard()
			f.isolate(f.at)
			stepDown()
			f.reconnectLate()
		},
		"reset after the drain": func(f lastFinish, stepDown func()) {
			stepDown()
			f.commitUnheard()
			f.awaitDrained()
			f.reset()
		},
		"resets before and during the finish": func(f lastFinish, stepDown func()) {
			f.isolate(f.at)
			stepDown()
			f.at.isolated.Store(false)
			f.check(f.c.sync()) // the new link has claimed the vote
			f.commitUnheard()
			f.awaitDrained()
			f.reset()
		},
	}
	for _, path := range []struct {
		name     string
		proxy    bool
		storages string // that T writes to
		next     int    // the index of the next leader
		exits    bool   // the process of the leader
	}{
		{name: "caching proxy", proxy: true, storages: "12", next: 2},
		{name: "standby", storages: "1", next: 2},
		{name: "standby that succeeds", storages: "12", next: 1},
		{name: "shutdown", proxy: true, storages: "2", next: 2, exits: true},
	} {
		for name, order := range orders {
			t.Run(path.name+"/"+name, func(t *testing.T) {
				t.Parallel()
				s := newSite(t, noClaimPeriod)
				f, old := lastFinish{site: s, at: s.hosts[1]}, s.leader.Load()
				if path.proxy {
					f.at = s.startProxy("proxy")
				}
				var clients []*client
				for _, name := range path.storages {
					f.c = s.clientOf(f.at, string(name))
					s.voted(f.c, 1, "T")
					clients = append(clients, f.c)
				}
				s.finish(clients[:len(clients)-1]...)
				var steppedDown <-chan error
				order(f, func() { steppedDown = startDrain(t.Context(), old.host.StepDown) })
				s.check(<-steppedDown)
				if path.exits {
					s.check(old.host.Shutdown(t.Context()))
					s.isolate(old.host)
				}
				old.close()
				s.lead(s.hosts[path.next], s.open(s.hosts[path.next], nil))
				tid, err := f.c.finished()
				last, _ := s.leader.Load().mirrors[path.storages[len(clients)-1:]].LastTID(t.Context())
				if got := s.stored("T"); err != nil || tid != last || got != path.storages {
					t.Fatalf("the finish returned %v, %v; the log ends at %v, and T is in the storages %q", tid, err, last, got)
				}
			})
		}
	}
}
