//go:build interop

package etcd_test

import (
	"context"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/hosts/etcd"
	"github.com/zeoraid/raidstorage/internal/server/setup/diagnosis"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// eventually polls until check returns true, and otherwise fails with the text that it returned last.
func eventually(t *testing.T, check func() (string, bool)) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var text string
	if !testutil.Poll(ctx, 100*time.Millisecond, func() (ok bool) { text, ok = check(); return ok }) {
		t.Fatalf("timed out with %q", text)
	}
}

func awaitWarning(t *testing.T, s *etcd.Election, want string) (got diagnosis.Report) {
	t.Helper()
	eventually(t, func() (string, bool) {
		var err error
		if got, err = s.Warning(t.Context()); err != nil {
			return err.Error(), false
		}
		return got.Text, got.Text == want
	})
	return got
}

func TestWarningReportsLostMembersAndQuorum(t *testing.T) {
	t.Parallel()
	nodes := startNodes(t, 3)
	all := open(t, etcd.Options{Endpoints: urls(nodes), Cluster: "main"})
	first := open(t, etcd.Options{Endpoints: urls(nodes[:1]), Cluster: "main"})
	for range 2 { // the first check discovers the other members, the second reaches them
		awaitWarning(t, all, "")
		awaitWarning(t, first, "")
	}
	nodes[2].kill(t)
	for _, s := range []*etcd.Election{all, first} {
		report := awaitWarning(t, s, "etcd member "+nodes[2].url+" is down or unreachable")
		if down := report.Down; !slices.Equal(down, urls(nodes[2:])) {
			t.Errorf("the members %q count as down", down)
		}
	}
	nodes[1].kill(t)
	awaitWarning(t, all, "etcd has no quorum, so failover is not possible")
	nodes[0].kill(t)
	awaitWarning(t, all, "etcd has no quorum or is unreachable, so failover is not possible: no endpoint responds")
	for _, n := range nodes {
		n.start(t)
	}
	awaitWarning(t, all, "")
	awaitWarning(t, first, "")
}

func TestLearnerIsSkipped(t *testing.T) {
	t.Parallel()
	voter := startNodes(t, 1, "--strict-reconfig-check=false")[0]
	learner, peer := &node{url: "http://" + freeAddress(t)}, "http://"+freeAddress(t)
	add := exec.CommandContext(t.Context(), voter.args[0]+"ctl", "--endpoints", voter.url, "--dial-timeout=1m", "--command-timeout=1m",
		"member", "add", "learner", "--learner", "--peer-urls", peer)
	add.Env = append(os.Environ(), "ETCDCTL_API=3")
	if out, err := add.CombinedOutput(); err != nil {
		t.Fatalf("add a learner: %v: %s", err, out)
	}
	learner.args = []string{voter.args[0], "--name", "learner", "--data-dir", t.TempDir(), "--log-level", "error",
		"--listen-client-urls", learner.url, "--advertise-client-urls", learner.url,
		"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--initial-cluster-state", "existing",
		"--initial-cluster", voter.args[slices.Index(voter.args, "--initial-cluster")+1] + ",learner=" + peer}
	learner.start(t)
	o := etcd.Options{Endpoints: []string{learner.url, voter.url}, Cluster: "main", Lease: 20 * time.Second}
	awaitWarning(t, open(t, o), "") // the learner is up, and is not a fault
	w := workload{term: take(t, open(t, o))}
	w.step(t)

	o.Endpoints, o.Lease = o.Endpoints[:1], time.Second
	alone := open(t, o)
	eventually(t, func() (string, bool) {
		_, err := alone.Leader(t.Context())
		if err == nil {
			return "the learner served a read", false
		}
		return err.Error(), strings.Contains(err.Error(), "learner")
	})
}
