//go:build long || interop

package main

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/process/daemon"
	"github.com/zeoraid/raidstorage/internal/testkit/clustertest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// site is a cluster of the hosts one and two, each with a file, on this machine.
type site struct {
	t        *testing.T
	dir      string
	conf     string
	election *clustertest.Election
	ports    map[string]string // by host and listener
}

func (s *site) awaitStatus(host, text string) int {
	s.t.Helper()
	return awaitStatusAt(s.t, s.ports[host+" admin"], text)
}

// newSite creates a site whose hosts use the address 127.44.0.n, if the system supports it. No
// other process gets a port there by chance, so the ports stay free while a host is down.
func newSite(t *testing.T, n int, moreHosts ...string) *site {
	t.Helper()
	names := append([]string{"one", "two"}, moreHosts...)
	const lease = 5 * time.Second // on a busy machine, the parallel tests can delay a renewal by more than a second
	s := &site{t: t, dir: t.TempDir(), election: clustertest.New(lease), ports: make(map[string]string)}
	for _, name := range names {
		for _, what := range []string{"zeo", "admin", "members"} {
			l, err := net.Listen("tcp", fmt.Sprintf("127.44.0.%d:0", n))
			if err != nil {
				l, err = net.Listen("tcp", "127.0.0.1:0")
			}
			if err != nil {
				t.Fatal(err)
			}
			defer l.Close() // only after all ports have been chosen
			s.ports[name+" "+what] = l.Addr().String()
		}
		if err := os.MkdirAll(filepath.Join(s.dir, name), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	text := "<cluster>\n  etcd http://127.0.0.1:1\n"
	for _, name := range names {
		text += fmt.Sprintf("  <host %s>\n    address %s\n  </host>\n", name, s.ports[name+" members"])
	}
	text += "</cluster>\n<zeo>\n  address $(ZEO)\n</zeo>\n<admin>\n  address $(ADMIN)\n</admin>\n<raidstorage 1>\n  state-dir $(STATE)\n"
	for _, name := range names {
		text += fmt.Sprintf("  <filestorage of-%s>\n    host %[1]s\n    path %s/Data.fs\n    blob-dir %[2]s/blobs\n  </filestorage>\n", name, filepath.Join(s.dir, name))
	}
	s.conf = filepath.Join(s.dir, "zeo.conf")
	if err := os.WriteFile(s.conf, []byte(text+"</raidstorage>\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	return s
}

func (s *site) stateDir(name string) string { return filepath.Join(s.dir, name, "state") }

func (s *site) load(name string) (*config.Config, error) {
	vars := map[string]string{"ZEO": s.ports[name+" zeo"], "ADMIN": s.ports[name+" admin"], "STATE": s.stateDir(name)}
	return config.Load(s.conf, config.Options{Host: name, Getenv: func(key string) (string, bool) { v, ok := vars[key]; return v, ok }})
}

// runningHost is a host that runs in this process.
type runningHost struct {
	t     *testing.T
	name  string
	lines chan string // its standard output
	log   *testutil.Buffer
	end   context.CancelFunc
	ended chan error
}

func (s *site) start(name string, edit func(*daemon.Options)) *runningHost {
	s.t.Helper()
	cfg, err := s.load(name)
	if err != nil {
		s.t.Fatal(err)
	}
	// If another test starts a process, the child holds this one's closed listeners until its exec.
	for _, port := range []string{name + " admin", name + " members"} {
		testutil.Eventually(s.t, time.Minute, 10*time.Millisecond, "the release of port "+port, func() bool {
			conn, err := testutil.Dial(s.t.Context(), s.ports[port])
			if err == nil {
				conn.Close()
			}
			return err != nil
		})
	}
	ctx, cancel := context.WithCancel(s.t.Context())
	r, w := io.Pipe()
	h := &runningHost{t: s.t, name: name, lines: make(chan string, 100), log: new(testutil.Buffer), end: cancel, ended: make(chan error, 1)}
	opts := daemon.Options{
		Started: cfg, Grace: time.Second, Stdout: w, Stderr: h.log,
		Load:     func() (*config.Config, error) { return s.load(name) },
		Election: func(*config.Cluster) (cluster.Election, error) { return s.election.Another(), nil },
	}
	if edit != nil {
		edit(&opts)
	}
	over := make(chan struct{})
	go func() {
		defer close(over)
		h.ended <- daemon.Run(ctx, opts)
		w.Close()
	}()
	go func() {
		for lines := bufio.NewScanner(r); lines.Scan(); {
			h.lines <- lines.Text()
		}
		close(h.lines)
	}()
	s.t.Cleanup(func() {
		cancel()
		<-over
		if s.t.Failed() {
			s.t.Logf("host %s:\n%s", name, h.log)
		}
	})
	return h
}

// awaitLine waits until the host prints a line that starts with prefix.
func (h *runningHost) awaitLine(prefix string) string {
	h.t.Helper()
	timeout := time.After(time.Minute)
	for {
		select {
		case line, ok := <-h.lines:
			if !ok {
				h.t.Fatalf("host %s has exited without printing %q", h.name, prefix)
			}
			if strings.HasPrefix(line, prefix) {
				return line
			}
		case <-timeout:
			h.t.Fatalf("host %s has not printed %q", h.name, prefix)
		}
	}
}

func (h *runningHost) stop() {
	h.t.Helper()
	h.end()
	if err := <-h.ended; err != nil {
		h.t.Errorf("host %s: %v", h.name, err)
	}
}

// A leader that shuts down hands over, and the other host serves its commits.
// With standbys-serve false, a standby does not listen.
func TestLeaderShutdownHandsOverToTheStandby(t *testing.T) {
	t.Parallel()
	s := newSite(t, 1)
	text, err := os.ReadFile(s.conf)
	if err == nil {
		err = os.WriteFile(s.conf, bytes.Replace(text, []byte("<cluster>\n"), []byte("<cluster>\n  standbys-serve false\n"), 1), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	hosts := map[string]*runningHost{}
	for _, name := range []string{"one", "two"} {
		hosts[name] = s.start(name, nil)
		hosts[name].awaitLine("zeoraid: host " + name + ": members " + s.ports[name+" members"])
	}
	leader := ""
	select {
	case <-hosts["one"].lines:
		leader = "one"
	case <-hosts["two"].lines:
		leader = "two"
	}
	other := map[string]string{"one": "two", "two": "one"}
	tids := map[raidstorage.OID]raidstorage.TID{}
	for oid := range raidstorage.OID(3) {
		tids[oid] = commitOne(t, s.ports[leader+" zeo"], oid)
		next := other[leader]
		if c, err := net.Dial("tcp", s.ports[next+" zeo"]); err == nil {
			c.Close()
			t.Fatalf("host %s listens to clients, and stands by", next)
		}
		s.awaitStatus(next, ", standing by: "+next+" | ")
		status, out, _ := runContext(t.Context(), "switchover", next, "-admin", s.ports[next+" admin"])
		if status != exitClean || out != "switchover: host "+next+" is now the leader\n" {
			t.Fatalf("switchover: %d, %s", status, out)
		}
		hosts[next].awaitLine("zeoraid: ready: zeo " + s.ports[next+" zeo"])
		leader = next
		for oid, tid := range tids {
			wantOne(t, s.ports[leader+" zeo"], oid, tid)
		}
	}
	for _, name := range []string{"one", "two"} {
		s.awaitStatus(name, "standing by")
		if status := s.awaitStatus(name, "; led by "+leader+" for "); status != exitClean {
			t.Errorf("the exit status is %d", status)
		}
	}
	hosts[leader].stop()
	hosts[other[leader]].awaitLine("zeoraid: ready: zeo")
}

func TestAStandbyServesAndIsListedWithItsClients(t *testing.T) {
	t.Parallel()
	s := newSite(t, 96)
	leader, standby := "one", "two"
	one, two := s.start("one", nil), s.start("two", nil)
	one.awaitLine("zeoraid: host")
	two.awaitLine("zeoraid: host")
	select {
	case <-one.lines:
	case <-two.lines:
		leader, standby = standby, leader
	}
	probe := func(path string) int {
		answer, err := (&http.Client{Transport: &http.Transport{DisableKeepAlives: true}}).Get("http://" + s.ports[standby+" admin"] + path)
		if err != nil {
			t.Fatal(err)
		}
		defer answer.Body.Close()
		return answer.StatusCode
	}
	for probe("/servingz") != http.StatusOK {
		s.awaitStatus(standby, "standing by: "+standby)
	}
	if got := probe("/readyz"); got != http.StatusServiceUnavailable {
		t.Errorf("a standby answers %d at /readyz", got)
	}
	wantOne(t, s.ports[leader+" zeo"], 1, commitOne(t, s.ports[standby+" zeo"], 1))
	client, err := zeoclient.Open(t.Context(), zeoclient.Options{Addresses: []string{s.ports[standby+" zeo"]}, Label: "worker"})
	if err == nil {
		defer client.Close()
		_, err = client.LastTID(t.Context()) // the label has arrived
	}
	if err != nil {
		t.Fatal(err)
	}
	if _, out, _ := runContext(t.Context(), "clients", "-admin", s.ports[leader+" admin"]); !regexp.MustCompile(`(?m)VIA$[\s\S]*worker .* ` + standby + `$`).MatchString(out) {
		t.Errorf("zeoraid clients printed:\n%s", out)
	}
}
