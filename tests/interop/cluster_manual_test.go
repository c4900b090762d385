//go:build interop

package interop_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// manualSite simulates the three machines of docs/setups/etcd.md. Each has its own address and
// directories.
type manualSite struct {
	t       *testing.T
	dir     string
	network string // replaces the page's "10.0.0."; each test has its own
}

func newManualSite(ctx context.Context, t *testing.T, network string) *manualSite {
	t.Helper()
	s := &manualSite{t: t, dir: t.TempDir(), network: network}
	etcd := etcdProgram(t)
	for name, target := range map[string]string{"zeoraid": build(ctx, t), "etcd": etcd, "etcdctl": filepath.Join(filepath.Dir(etcd), "etcdctl")} {
		if err := os.Symlink(target, filepath.Join(s.dir, name)); err != nil {
			t.Fatal(err)
		}
	}
	return s
}

// configure installs text as the configuration file of machine n.
func (s *manualSite) configure(n int, text string) {
	s.t.Helper()
	if err := os.MkdirAll(s.path(n), 0o700); err != nil {
		s.t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(s.path(n), "zeo.conf"), []byte(s.on(n, text)), 0o600); err != nil {
		s.t.Fatal(err)
	}
}

// hostNames are the page's host names, in the order of their addresses.
var hostNames = [...]string{"one", "two", "three"}

// on adapts text from the page to machine n, counted from 1.
func (s *manualSite) on(n int, text string) string {
	own := s.path(n)
	// The procedures have the paths of the Debian package.
	text = strings.NewReplacer("/etc/zeoraid/zeoraid.conf", "/srv/zeo/zeo.conf", "/etc/zeoraid/", "/etc/", "runuser -u zeoraid -- ", "").Replace(text)
	for i, name := range hostNames { // the page uses the same paths on every machine
		const paths = "path /srv/zeo/Data.fs\n    blob-dir /srv/zeo/blobs"
		text = strings.Replace(text, "host "+name+"\n    "+paths, "host "+name+"\n    "+strings.ReplaceAll(paths, "/srv/zeo", s.path(i+1)), 1)
	}
	// In a command, the first machine's address stands for the local one, except in lists of all
	// machines.
	own1 := regexp.MustCompile(`(--(?:listen|advertise|initial-advertise)\S* http://10\.0\.0\.)1`).ReplaceAllString(text, "${1}"+strconv.Itoa(n))
	return strings.NewReplacer("--name one", "--name "+hostNames[n-1], "-host one", "-host "+hostNames[n-1],
		"0.0.0.0:", fmt.Sprintf("%s%d:", s.network, n), "10.0.0.", s.network, "/var/lib/", own+"/", "/etc/", own+"/", "/srv/zeo", own).Replace(own1)
}

func (s *manualSite) path(n int) string { return filepath.Join(s.dir, hostNames[n-1]) }

// types starts a single command, or a block in parentheses, on machine n.
func (s *manualSite) types(ctx context.Context, n int, block string) *process {
	s.t.Helper()
	if block = s.on(n, block); !strings.HasPrefix(block, "(") {
		block = "exec " + block // so that signals reach it
	}
	cmd := command(ctx, "sh", "-e", "-c", block)
	cmd.Dir = s.path(n)
	cmd.Env = append(os.Environ(), "PATH="+s.dir+":"+os.Getenv("PATH"), fmt.Sprintf("ZEORAID_ADMIN=%s%d:8180", s.network, n),
		"ZEORAID_CONFIG="+filepath.Join(s.path(n), "zeo.conf"), "ETCDCTL_API=3", "ETCDCTL_ENDPOINTS=http://"+s.network+"1:2379")
	return start(s.t, cmd)
}

// succeeds repeats a block on machine n until it exits with 0, and returns its output.
func (s *manualSite) succeeds(ctx context.Context, n int, block string) string {
	s.t.Helper()
	var out []byte
	testutil.Eventually(s.t, time.Minute, embeddedPoll, "the success of "+block, func() bool {
		p := s.types(ctx, n, "(exec 2>&1\n"+block+")")
		out, _ = io.ReadAll(p.stdout)
		if <-p.Done(); p.Err() != nil {
			s.t.Logf("%v: %s", p.Err(), out)
		}
		return p.Err() == nil
	})
	return string(out)
}

// follow runs a step on machine n until it succeeds, and checks and returns its output.
func (s *manualSite) follow(ctx context.Context, n int, step *manual.Step) string {
	s.t.Helper()
	block := step.Text
	if showsState(block) {
		block = onWideTerminal(block)
	}
	out := s.succeeds(ctx, n, block)
	// A new etcd member is listed only once it has published its address.
	for strings.Contains(block, "endpoint health") && manual.Match(step.Output, out) != nil && backoff.Sleep(ctx, embeddedPoll) == nil {
		out = s.succeeds(ctx, n, block)
	}
	step.Check(out)
	return out
}

// serves waits until a host prints its startup line.
func (s *manualSite) serves(p *process) *process {
	s.t.Helper()
	lines := bufio.NewScanner(p.stdout)
	if !lines.Scan() || !strings.HasPrefix(lines.Text(), "zeoraid: ") {
		s.t.Fatalf("%q: %s", lines.Text(), p.output())
	}
	go func() {
		for lines.Scan() {
		}
	}()
	return p
}

// awaitStatusText waits until the output of zeoraid status on machine n contains text.
func (s *manualSite) awaitStatusText(ctx context.Context, n int, text string) {
	s.t.Helper()
	last := ""
	within(s.t, time.Minute, "the status to say "+text, func() bool {
		p := s.types(ctx, n, "zeoraid status")
		out, _ := io.ReadAll(p.stdout)
		<-p.Done()
		if string(out) != last {
			last = string(out)
			s.t.Logf("host %s: %s", hostNames[n-1], last)
		}
		return strings.Contains(last, text)
	})
}

// TestTheManualMakesACluster follows the manual to turn a single server into a cluster of three on an
// external etcd, while a client commits.
func TestTheManualMakesACluster(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	etcd, serve := clusterBlock(t, "setups/etcd.md", "etcd --name"), clusterBlock(t, "setups/etcd.md", "zeoraid serve")
	configuration := clusterBlock(t, "setups/etcd.md", "<cluster>")
	s := newManualSite(ctx, t, "127.0.77.")
	// The single server uses the cluster's first backend, at the same path.
	alone := regexp.MustCompile(`(?s)<cluster>.*</cluster>\n|    host \w+\n|  <filestorage [bc]>.*?</filestorage>\n|  token-file \S+\n`).ReplaceAllString(configuration, "")
	s.configure(1, alone)
	before := s.serves(s.types(ctx, 1, "zeoraid serve -config /srv/zeo/zeo.conf"))
	f := newClientGroup(ctx, t, "127.0.77.1:8100,127.0.77.2:8100,127.0.77.3:8100", 1)
	f.startAll(ctx, t)

	var machines [len(hostNames)][]*process // etcd and zeoraid on each machine
	for n := range hostNames {
		s.configure(n+1, configuration)
		machines[n] = append(machines[n], s.types(ctx, n+1, etcd))
		go io.Copy(io.Discard, machines[n][0].stdout)
	}
	s.follow(ctx, 3, manual.Find(t, "setups/etcd.md", "endpoint health"))
	if err := before.Signal(os.Interrupt); err != nil {
		t.Fatal(err)
	}
	before.wait(ctx, t)
	s.succeeds(ctx, 1, clusterBlock(t, "setups/etcd.md", "/etc/zeoraid.token)"))
	adopt := manual.Find(t, "guide/cluster-operations.md", "-adopt")
	adopted, printed := s.types(ctx, 1, adopt.Text), new(testutil.Buffer)
	go io.Copy(printed, adopted.stdout)
	machines[0] = append(machines[0], adopted)
	within(t, time.Minute, "the adopted server to be ready", func() bool { return strings.Contains(printed.String(), "ready") })
	adopt.Check(printed.String())
	s.awaitStatusText(ctx, 1, "led by one")
	f.allCommit(ctx, t, 3)
	for n := 2; n <= 3; n++ {
		if err := os.WriteFile(s.on(n, "/etc/zeoraid.token"), read(t, s.on(1, "/etc/zeoraid.token")), 0o600); err != nil {
			t.Fatal(err)
		}
		machines[n-1] = append(machines[n-1], s.serves(s.types(ctx, n, serve)))
	}
	s.awaitStatusText(ctx, 3, "optimal: mirror 1: 3 of 3 backends in sync; led by one")
	s.follow(ctx, 3, manual.Find(t, "setups/etcd.md", "zeoraid status"))
	s.follow(ctx, 3, manual.Find(t, "guide/cluster-operations.md", "zeoraid switchover two"))
	s.awaitStatusText(ctx, 1, "led by two")
	s.follow(ctx, 1, manual.Find(t, "setups/etcd.md", "etcdctl compact"))
	f.allCommit(ctx, t, 3)
	f.stop(ctx, t, f.clients...)
	f.compare(ctx, t, f.clients...)

	// ZODB accepts the page's client configuration.
	if err := os.Mkdir(s.on(1, "/var/lib/app"), 0o700); err != nil {
		t.Fatal(err)
	}
	client := s.on(1, clusterBlock(t, "guide/cluster.md", "<zeoclient>"))
	out, err := command(ctx, testutil.Python(t), "-c", "import sys, ZODB.config; s = ZODB.config.storageFromString('%import ZEO\\n' + sys.argv[1]); assert len(s) > 0; s.close()", client).CombinedOutput()
	if err != nil {
		t.Errorf("%v: %s\n%s", err, out, client)
	}

	machines[2][0] = s.replaceThirdMember(ctx, machines[2][0], etcd)
	for _, burns := range slices.Concat(machines[1:]...) {
		burns.SignalGroup(syscall.SIGKILL)
		<-burns.Done()
	}
	s.continueOnOneHost(ctx, machines[0][0], etcd)
}

// replaceThirdMember follows "Change the etcd members", and returns the new member.
func (s *manualSite) replaceThirdMember(ctx context.Context, member *process, command string) *process {
	t := s.t
	t.Helper()
	list := s.follow(ctx, 1, manual.Find(t, "setups/etcd.md", "member list"))
	member.kill(ctx, t)
	s.succeeds(ctx, 1, "etcdctl endpoint health") // during an election, a change could time out and yet take effect
	id := regexp.MustCompile(`(\w+), started, three`).FindStringSubmatch(list)
	if id == nil {
		t.FailNow() // follow has reported it
	}
	remove := manual.Find(t, "setups/etcd.md", "member remove")
	remove.Text = strings.Replace(remove.Text, "91bc3c398fb3c146", id[1], 1)
	s.follow(ctx, 1, remove)
	s.follow(ctx, 1, manual.Find(t, "setups/etcd.md", "member add"))
	member = s.types(ctx, 3, strings.Replace(command, "etcd/zeoraid", "etcd/empty --initial-cluster-state existing", 1))
	go io.Copy(io.Discard, member.stdout)
	s.follow(ctx, 1, manual.Find(t, "setups/etcd.md", "endpoint health"))
	s.succeeds(ctx, 1, "zeoraid switchover two") // an election in etcd may have caused a failover
	s.awaitStatusText(ctx, 1, "optimal: mirror 1: 3 of 3 backends in sync; led by two")
	return member
}

// continueOnOneHost follows "When most hosts are lost", with an external etcd, on the first machine.
func (s *manualSite) continueOnOneHost(ctx context.Context, etcd *process, command string) {
	s.t.Helper()
	if err := etcd.Signal(os.Interrupt); err != nil {
		s.t.Fatal(err)
	}
	<-etcd.Done()
	go io.Copy(io.Discard, s.types(ctx, 1, strings.Replace(command, "--name", "--force-new-cluster --name", 1)).stdout)
	s.awaitStatusText(ctx, 1, "this host could not lead")
	restore := manual.Find(s.t, "guide/cluster-operations.md", "zeoraid.conf -yes")
	p := s.types(ctx, 1, strings.Replace(restore.Text, "-yes", "-host one -yes", 1))
	out, _ := io.ReadAll(p.stdout)
	p.wait(ctx, s.t)
	restore.Check(string(out))
	s.awaitStatusText(ctx, 1, "degraded: mirror 1: 1 of 3") // a degraded mirror accepts commits
}

// TestTheExampleCluster runs examples/cluster through its failover, and then stops all of it with one
// signal.
func TestTheExampleCluster(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	program, temporary := filepath.Join(t.TempDir(), "cluster"), t.TempDir()
	if out, err := command(ctx, "go", "build", "-o", program, "../../examples/cluster").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	cmd := command(ctx, program, "-keep", "-address", "127.0.75.250")
	cmd.Env = append(os.Environ(), "TMPDIR="+temporary)
	p := start(t, cmd)
	var out string
	for lines := bufio.NewScanner(p.stdout); !strings.Contains(out, "Press Ctrl-C") && lines.Scan(); {
		out += lines.Text() + "\n"
	}
	if !strings.Contains(out, "2 of 3 backends in sync") || !strings.Contains(out, "VERDICT: OK.") {
		t.Fatalf("there was no failover:\n%s%s", out, p.output())
	}
	signalProcess(t, p, syscall.SIGTERM)
	p.wait(ctx, t)
	if left, err := os.ReadDir(temporary); err != nil || len(left) > 0 {
		t.Errorf("files are left: %v, %v", left, err)
	}
	for _, port := range []string{"18111", "18121", "18131"} {
		if conn, err := net.Dial("tcp", "127.0.75.250:"+port); err == nil {
			conn.Close()
			t.Errorf("the host with port %s still runs", port)
		}
	}
}
