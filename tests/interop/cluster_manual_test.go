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

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// manualSite simulates the three machines of docs/cluster-etcd.md. Each has its own address and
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
	text = strings.NewReplacer("/etc/zeoraid/zeoraid.conf", "/srv/zeo/zeo.conf", "/etc/zeoraid/", "/etc/").Replace(text)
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

// types runs a block of commands on machine n. A foreground server must be the last command.
func (s *manualSite) types(ctx context.Context, n int, block string) *process {
	s.t.Helper()
	text := s.on(n, block)
	before, last := "", text
	if i := strings.LastIndex(strings.TrimSpace(text), "\nzeoraid serve"); i >= 0 {
		before, last = strings.TrimSuffix(text[:i], " &&"), text[i+1:]
	}
	shell := func(text string) *process {
		cmd := command(ctx, "sh", "-e", "-c", text)
		cmd.Dir = s.path(n)
		cmd.Env = append(os.Environ(), "PATH="+s.dir+":"+os.Getenv("PATH"), fmt.Sprintf("ZEORAID_ADMIN=%s%d:8180", s.network, n))
		return start(s.t, cmd)
	}
	if before != "" {
		p := shell(before)
		go io.Copy(io.Discard, p.stdout)
		p.wait(ctx, s.t)
	}
	if !strings.HasPrefix(last, "(") {
		last = "exec " + last // so that signals reach it
	}
	return shell(last)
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
		<-p.ended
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
	commands, procedures := blocksOf(t, "cluster-etcd.md", "sh"), blocksOf(t, "cluster-operations.md", "sh")
	xml := slices.Concat(blocksOf(t, "cluster-etcd.md", "xml"), blocksOf(t, "cluster.md", "xml"))
	if len(commands) != 3 || len(procedures) != 3 || len(xml) != 2 {
		t.Fatalf("the pages have %d and %d blocks of commands and %d configurations; this test knows 3, 3 and 2", len(commands), len(procedures), len(xml))
	}
	etcd, serve, full, lead, adopt := commands[0], commands[1], commands[2], procedures[0], procedures[2]
	s := newManualSite(ctx, t, "127.0.77.")
	// The single server uses the cluster's first backend, at the same path.
	alone := regexp.MustCompile(`(?s)<cluster>.*</cluster>\n|    host \w+\n|  <filestorage [bc]>.*?</filestorage>\n|  token-file \S+\n`).ReplaceAllString(xml[0], "")
	s.configure(1, alone)
	before := s.serves(s.types(ctx, 1, "zeoraid serve -config /srv/zeo/zeo.conf"))
	f := newClientGroup(ctx, t, "127.0.77.1:8100,127.0.77.2:8100,127.0.77.3:8100", 1)
	f.startAll(ctx, t)

	var machines [len(hostNames)][]*process // etcd and zeoraid on each machine
	for n := range hostNames {
		s.configure(n+1, xml[0])
		machines[n] = append(machines[n], s.types(ctx, n+1, etcd))
		go io.Copy(io.Discard, machines[n][0].stdout)
	}
	if err := before.cmd.Process.Signal(os.Interrupt); err != nil {
		t.Fatal(err)
	}
	before.wait(ctx, t)
	token, _, _ := strings.Cut(serve, " &&\n")
	p := s.types(ctx, 1, token)
	p.wait(ctx, t)
	machines[0] = append(machines[0], s.serves(s.types(ctx, 1, adopt)))
	s.awaitStatusText(ctx, 1, "led by one")
	f.allCommit(ctx, t, 3)
	for n := 2; n <= 3; n++ {
		if err := os.WriteFile(s.on(n, "/etc/zeoraid.token"), read(t, s.on(1, "/etc/zeoraid.token")), 0o600); err != nil {
			t.Fatal(err)
		}
		_, command, _ := strings.Cut(serve, "\n")
		machines[n-1] = append(machines[n-1], s.serves(s.types(ctx, n, command)))
	}
	s.awaitStatusText(ctx, 3, "optimal: mirror 1: 3 of 3 backends in sync; led by one")
	within(t, time.Minute, "host two to lead", func() bool { // its heartbeat may not have arrived
		moved := s.types(ctx, 3, lead)
		go io.Copy(io.Discard, moved.stdout)
		<-moved.ended
		return moved.err == nil
	})
	s.awaitStatusText(ctx, 1, "led by two")
	room := s.types(ctx, 1, "("+full+")")
	go io.Copy(io.Discard, room.stdout)
	room.wait(ctx, t)
	f.allCommit(ctx, t, 3)
	f.stop(ctx, t, f.clients...)
	f.compare(ctx, t, f.clients...)

	// ZODB accepts the page's client configuration.
	if err := os.Mkdir(s.on(1, "/var/lib/app"), 0o700); err != nil {
		t.Fatal(err)
	}
	client := s.on(1, xml[1])
	out, err := command(ctx, testutil.Python(t), "-c", "import sys, ZODB.config; s = ZODB.config.storageFromString('%import ZEO\\n' + sys.argv[1]); assert len(s) > 0; s.close()", client).CombinedOutput()
	if err != nil {
		t.Errorf("%v: %s\n%s", err, out, client)
	}

	for _, burns := range slices.Concat(machines[1:]...) {
		syscall.Kill(-burns.cmd.Process.Pid, syscall.SIGKILL)
		<-burns.ended
	}
	s.continueOnOneHost(ctx, machines[0][0], etcd)
}

// continueOnOneHost follows "When most hosts are lost", with an external etcd, on the first machine.
func (s *manualSite) continueOnOneHost(ctx context.Context, etcd *process, command string) {
	s.t.Helper()
	if err := etcd.cmd.Process.Signal(os.Interrupt); err != nil {
		s.t.Fatal(err)
	}
	<-etcd.ended
	go io.Copy(io.Discard, s.types(ctx, 1, strings.Replace(command, "--name", "--force-new-cluster --name", 1)).stdout)
	_, section, _ := strings.Cut(string(read(s.t, "../../docs/cluster-operations.md")), "\n## When most hosts are lost\n")
	typed := regexp.MustCompile("`(zeoraid restore [^`]+)`").FindStringSubmatch(section)
	s.awaitStatusText(ctx, 1, "this host could not lead")
	p := s.types(ctx, 1, typed[1]+" -host one -yes")
	go io.Copy(io.Discard, p.stdout)
	p.wait(ctx, s.t)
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
