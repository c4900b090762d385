//go:build interop

package interop_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

// zeoMirror is `zeoraid serve` with two runzeo servers as backends.
type zeoMirror struct {
	dir, program, conf string
	address            string
	members            []*runzeo
	raid               *raid
}

// newZEOMirror starts the servers and the mirror. keys are added to the mirror's section.
func newZEOMirror(ctx context.Context, t *testing.T, keys string) *zeoMirror {
	t.Helper()
	m := &zeoMirror{dir: t.TempDir(), program: build(ctx, t), address: freeAddress(t)}
	for _, name := range []string{"one", "two"} {
		s := newRunzeo(t, filepath.Join(m.dir, name))
		s.start(ctx, t)
		m.members = append(m.members, s)
	}
	m.conf = filepath.Join(m.dir, "zeoraid.conf")
	conf := fmt.Sprintf(`
		<zeo>
		  address %s
		</zeo>
		<admin>
		  address 127.0.0.1:0
		</admin>
		<raidstorage 1>
		  state-dir %s
		  %s
		  <zeoclient 1>
		    server %s
		  </zeoclient>
		  <zeoclient 2>
		    server %s
		  </zeoclient>
		</raidstorage>
	`, m.address, filepath.Join(m.dir, "state"), keys, m.members[0].address, m.members[1].address)
	if err := os.WriteFile(m.conf, []byte(conf), 0o666); err != nil {
		t.Fatal(err)
	}
	m.start(ctx, t)
	return m
}

func (m *zeoMirror) start(ctx context.Context, t *testing.T) {
	t.Helper()
	m.raid = serveProgram(ctx, t, m.program, "-config", m.conf)
}

// end stops the clients and all servers, and compares everything.
func (m *zeoMirror) end(ctx context.Context, t *testing.T, f *clientGroup) {
	t.Helper()
	f.allCommit(ctx, t, 3)
	f.stop(ctx, t, f.clients...)
	f.status(ctx, t, m.raid, 0)
	f.compare(ctx, t, f.clients...)
	m.raid.stop(ctx, t)
	for _, s := range m.members {
		s.stop(ctx, t)
	}
	f.files(ctx, t, m.members[0].dir, m.members[1].dir)
}

// betweenCommits leaves CPU time for a recovery, which is slow if commits saturate both cores.
const betweenCommits = 40 * time.Millisecond

// TestBackendKillsAreInvisibleToClients kills and restarts the backend servers in turn, at random moments
// under load. Clients see no errors other than conflicts. The backends recover automatically, and
// are equal in the end.
func TestBackendKillsAreInvisibleToClients(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	m := newZEOMirror(ctx, t, "")
	f := newClientGroup(ctx, t, m.address, 3)
	f.think = betweenCommits
	f.startAll(ctx, t)
	for kill := range 5 {
		s := m.members[f.random.IntN(2)]
		if kill%2 == 1 {
			f.killBetweenVoteAndFinish(ctx, t, s.process)
		} else {
			f.moment(ctx, t, 25)
			s.stop(ctx, t)
		}
		f.moment(ctx, t, 25)
		s.start(ctx, t)
		f.status(ctx, t, m.raid, 0)
	}
	m.end(ctx, t, f)
	f.noFailures(t)
}

// TestClientsSurviveServerAndBackendKills kills the server while a backend is down, and a backend while
// the server is down. These are single failures, one after the other.
func TestClientsSurviveServerAndBackendKills(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	m := newZEOMirror(ctx, t, "")
	f := newClientGroup(ctx, t, m.address, 3)
	f.think = betweenCommits
	f.startAll(ctx, t)
	for i, s := range m.members {
		// The backend fails first, and misses the following commits.
		s.stop(ctx, t)
		f.status(ctx, t, m.raid, 2)
		f.moment(ctx, t, 10)
		m.raid.kill(ctx, t)
		m.start(ctx, t)
		f.moreCommits(ctx, t, 1)
		s.start(ctx, t)
		f.status(ctx, t, m.raid, 0)

		// The server fails first. Both backends are complete, and one is enough to start.
		f.moment(ctx, t, 10)
		m.raid.kill(ctx, t)
		s = m.members[1-i]
		s.stop(ctx, t)
		m.start(ctx, t)
		f.moreCommits(ctx, t, 1)
		f.status(ctx, t, m.raid, 2)
		s.start(ctx, t)
		m.maybeDiverged(ctx, t, f, s)
		f.status(ctx, t, m.raid, 0)
	}
	m.end(ctx, t, f)
}

// maybeDiverged waits until a returning backend is in sync or has diverged. It diverges if it alone
// holds a transaction that the server was finishing when it was killed. In that case it is rebuilt,
// as an operator would do.
func (m *zeoMirror) maybeDiverged(ctx context.Context, t *testing.T, f *clientGroup, s *runzeo) {
	t.Helper()
	again := time.NewTicker(100 * time.Millisecond)
	defer again.Stop()
	for {
		code, out := m.raid.run(ctx, t, "details")
		if code == 0 {
			return
		}
		if strings.Contains(out, "diverged") {
			t.Logf("recreating the diverged backend: %s", out)
			break
		}
		select {
		case <-again.C:
		case <-ctx.Done():
			t.Fatalf("the member does not come back: %s", out)
		}
		for len(f.events) > 0 {
			f.take(t, <-f.events)
		}
	}
	s.stop(ctx, t)
	s.clear(t)
	s.start(ctx, t)
	m.raid.expect(ctx, t, 0, "in sync", "recover", fmt.Sprint(slices.Index(m.members, s)+1), "-wait")
}

// TestSuspendedBackendDelaysCommitsByOneTimeout suspends a backend's server, which keeps its connections open
// but does not respond. Commits pause once, for at most one timeout.
func TestSuspendedBackendDelaysCommitsByOneTimeout(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	const deadline = 3 * time.Second
	seconds := int(deadline / time.Second)
	m := newZEOMirror(ctx, t, fmt.Sprintf("vote-timeout %ds\nfinish-timeout %ds\nread-timeout %ds\nopen-timeout %ds", seconds, seconds, seconds, seconds))
	f := newClientGroup(ctx, t, m.address, 3)
	f.startAll(ctx, t)
	for _, s := range m.members {
		f.moment(ctx, t, 10)
		longest := f.standstill(ctx, t, func() {
			signalProcess(t, s.process, syscall.SIGSTOP)
			f.moreCommits(ctx, t, 100) // far more than can complete before the stall
		})
		// Even on a busy machine, the client's own overhead is far less than a second timeout.
		t.Logf("the longest standstill with a member that hangs was %v, the deadline %v", longest, deadline)
		if longest < deadline/2 || longest > 2*deadline {
			t.Errorf("commits stood still for %v, the deadline is %v", longest, deadline)
		}
		f.status(ctx, t, m.raid, 2)
		signalProcess(t, s.process, syscall.SIGCONT)
		f.status(ctx, t, m.raid, 0)
	}
	m.end(ctx, t, f)
	f.noFailures(t)
}

// standstill returns the longest gap between commits while do runs. do must wait for commits.
func (f *clientGroup) standstill(ctx context.Context, t *testing.T, do func()) time.Duration {
	t.Helper()
	f.longest, f.last = 0, time.Now()
	do()
	return f.longest
}

func signalProcess(t *testing.T, p *process, s os.Signal) {
	t.Helper()
	if err := p.Signal(s); err != nil {
		t.Fatal(err)
	}
}
