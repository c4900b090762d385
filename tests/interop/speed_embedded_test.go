//go:build interop && compare

package interop_test

import (
	"errors"
	"net/http"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/reports/loadgen"
)

// TestSpeedOfEmbeddedCommits compares the commit throughput of three hosts with embedded etcd with that of
// three hosts with an external etcd, with and without TLS between them.
func TestSpeedOfEmbeddedCommits(t *testing.T) {
	t.Run("external etcd with TLS", func(t *testing.T) { compareEmbeddedCommits(t, true) })
	t.Run("external etcd without TLS", func(t *testing.T) { compareEmbeddedCommits(t, false) })
}

// compareEmbeddedCommits lets two clusters take turns, so the idle processes of both weigh on each.
func compareEmbeddedCommits(t *testing.T, tls bool) {
	const rounds = 9
	ctx := speedContext(t)
	var targets [2]loadgen.Target
	var objects [2]*loadgen.Objects
	for i := range targets {
		r := newEmbeddedRig(t, "one", "two", "three")
		if i == 1 {
			if r.useExternalEtcd(3); tls {
				r.clusterKeys = "secret-file $CONFIG_DIR/secret"
			}
		}
		r.start(r.hosts...)
		leader := r.settle()
		targets[i] = loadgen.Target{Address: leader.ip + embeddedZEO, Storage: "1", PID: leader.Pid()}
		var err error
		objects[i], err = loadgen.Populate(ctx, targets[i], 10000, 500)
		r.check(err)
	}
	for _, clients := range []int{1, 8, 32} {
		var perSecond [2][]float64
		var ratios []float64
		for round := range rounds {
			for _, i := range []int{round % 2, 1 - round%2} {
				result, err := loadgen.Run(ctx, targets[i], objects[i], loadgen.Work{Connections: clients, InFlight: 1, Writes: 3, RecordBytes: 500, Duration: time.Second})
				if err != nil {
					t.Fatal(err)
				}
				perSecond[i] = append(perSecond[i], result.PerSecond())
			}
			ratios = append(ratios, perSecond[0][round]/perSecond[1][round])
		}
		t.Logf("%2d clients: embedded %5.0f/s, external %5.0f/s, ratio %.2f (rounds from %.2f to %.2f)",
			clients, median(perSecond[0]), median(perSecond[1]), median(ratios), slices.Min(ratios), slices.Max(ratios))
	}
}

// TestSpeedOfEmbeddedFailover measures how long commits pause for Python clients of a host that
// survives, with the default lease and timeouts, and counts the errors that they see.
func TestSpeedOfEmbeddedFailover(t *testing.T) {
	const rounds = 5
	ctx := speedContext(t)
	r := newEmbeddedRig(t, "one", "two", "three")
	r.timeouts = ""
	r.start(r.hosts...)
	r.settle()
	home := r.hosts[2] // never fails
	f := newClientGroup(ctx, t, home.ip+embeddedZEO, 3)
	f.think = 5 * time.Millisecond
	f.startAll(ctx, t)
	for _, fault := range []struct {
		name   string
		signal func(*machine)
	}{
		{"the leader's server crashes", func(m *machine) { signalProcess(t, m.process, syscall.SIGKILL) }},
		{"the leader's machine goes silent", func(m *machine) { m.signal(syscall.SIGSTOP) }},
	} {
		var pauses []time.Duration
		for round := range rounds {
			leader := r.settle()
			if leader == home {
				leader = r.hosts[round%2]
				r.switchOver(leader)
				r.settle()
			}
			r.await("another host to lead Raft", leader.followsInRaft) // as it does soon after each takeover
			f.listen(t)
			f.moment(ctx, t, 200)
			f.forget(t)
			fault.signal(leader)
			f.listen(t)
			f.allCommit(ctx, t, 20)
			pauses = append(pauses, f.longest.Round(10*time.Millisecond))
			leader.SignalGroup(syscall.SIGKILL) // fails if all have exited
			leader.awaitExit()
			leader.start()
		}
		slices.Sort(pauses)
		t.Logf("%s: commits paused for %v, median %v", fault.name, pauses, pauses[rounds/2])
	}
	f.stop(ctx, t, f.clients...)
	for _, client := range f.clients {
		f.end(ctx, t, client)
		t.Logf("%s: %d commits, errors: %v", client.name, client.account.Acked, client.account.Failures)
	}
}

// followsInRaft returns an error while the machine's member is the Raft leader.
func (m *machine) followsInRaft() error {
	var status struct {
		Header struct {
			Member string `json:"member_id"`
		}
		Leader string
	}
	if err := m.askMember(http.MethodPost, "/v3/maintenance/status", &status); err != nil || status.Leader != status.Header.Member {
		return err
	}
	return errors.New("its member is the Raft leader")
}
