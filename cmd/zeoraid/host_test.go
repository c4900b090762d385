package main

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/cluster"
	"github.com/zeoraid/raidstorage/cluster/clustertest"
	"github.com/zeoraid/raidstorage/cmd/zeoraid/internal/daemon"
	"github.com/zeoraid/raidstorage/config"
)

// site is a cluster of the hosts one and two, each with a file, on this machine.
type site struct {
	t     *testing.T
	dir   string
	conf  string
	seat  *clustertest.Seat
	ports map[string]string // by what listens there
}

// newSite makes one whose hosts have the address 127.44.0.n, where the system has such: the ports stay free
// while a host is away, as nobody else gets one there by chance.
func newSite(t *testing.T, n int, moreHosts ...string) *site {
	t.Helper()
	names := append([]string{"one", "two"}, moreHosts...)
	s := &site{t: t, dir: t.TempDir(), seat: clustertest.New(2 * time.Second), ports: make(map[string]string)}
	for _, name := range names {
		for _, what := range []string{"zeo", "admin", "members"} {
			l, err := net.Listen("tcp", fmt.Sprintf("127.44.0.%d:0", n))
			if err != nil {
				l, err = net.Listen("tcp", "127.0.0.1:0")
			}
			if err != nil {
				t.Fatal(err)
			}
			defer l.Close() // when all are known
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

// running is a host that runs in this process.
type running struct {
	t     *testing.T
	name  string
	lines chan string // what it says
	log   *hostLog
	end   context.CancelFunc
	ended chan error
}

// hostLog is what a host logs. Its keeper writes there, too.
type hostLog struct {
	mu   sync.Mutex // guards text
	text bytes.Buffer
}

func (l *hostLog) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

func (l *hostLog) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

func (s *site) start(name string, edit func(*daemon.Options)) *running {
	s.t.Helper()
	cfg, err := s.load(name)
	if err != nil {
		s.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(s.t.Context())
	r, w := io.Pipe()
	h := &running{t: s.t, name: name, lines: make(chan string, 100), log: new(hostLog), end: cancel, ended: make(chan error, 1)}
	opts := daemon.Options{
		Config: cfg, Grace: time.Second, Stdout: w, Stderr: h.log,
		Load:     func() (*config.Config, error) { return s.load(name) },
		Election: func(*config.Cluster) (cluster.Seat, error) { return s.seat.Another(), nil },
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

// forceOne has the effect of the flag -force of-one.
func forceOne(o *daemon.Options) {
	o.Config = o.Config.Trusting(func(*config.Mirror) []string { return []string{"of-one"} })
}

// says waits until the host says something that begins so.
func (h *running) says(prefix string) string {
	h.t.Helper()
	timeout := time.After(time.Minute)
	for {
		select {
		case line, ok := <-h.lines:
			if !ok {
				h.t.Fatalf("host %s has ended, and did not say %q", h.name, prefix)
			}
			if strings.HasPrefix(line, prefix) {
				return line
			}
		case <-timeout:
			h.t.Fatalf("host %s does not say %q", h.name, prefix)
		}
	}
}

func (h *running) stop() {
	h.t.Helper()
	h.end()
	if err := <-h.ended; err != nil {
		h.t.Errorf("host %s: %v", h.name, err)
	}
}

// tells waits until the status that the control of a host gives has text in it, and returns the exit status.
func (s *site) tells(name, text string) int {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
	defer cancel()
	again := time.NewTicker(50 * time.Millisecond)
	defer again.Stop()
	for {
		status, out, errors := controlVerbs(ctx, "status", "-admin", s.ports[name+" admin"])
		if strings.Contains(out, text) {
			return status
		}
		select {
		case <-again.C:
		case <-ctx.Done():
			s.t.Fatalf("host %s does not tell %q, but %s%s", name, text, out, errors)
		}
	}
}

// A host that is told to end hands over, and what was committed there is served by the other one.
func TestHostsServeByTurns(t *testing.T) {
	t.Parallel()
	s := newSite(t, 1)
	hosts := map[string]*running{}
	for _, name := range []string{"one", "two"} {
		hosts[name] = s.start(name, nil)
		hosts[name].says("zeoraid: host " + name + ": members " + s.ports[name+" members"])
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
		s.tells(next, ", standing by: "+next+" | ")
		status, out, _ := controlVerbs(t.Context(), "lead", next, "-admin", s.ports[next+" admin"])
		if status != exitClean || out != "lead: host "+next+" is now the leader\n" {
			t.Fatalf("lead: %d, %s", status, out)
		}
		hosts[next].says("zeoraid: ready: zeo " + s.ports[next+" zeo"])
		leader = next
		for oid, tid := range tids {
			wantOne(t, s.ports[leader+" zeo"], oid, tid)
		}
	}
	for _, name := range []string{"one", "two"} {
		if status := s.tells(name, "; led by "+leader+" for "); status != exitClean {
			t.Errorf("the exit status is %d", status)
		}
	}
	hosts[leader].stop()
	hosts[other[leader]].says("zeoraid: ready: zeo")
}

// A server that was alone becomes the first host of a cluster, with all that it knows of its copies.
func TestAServerThatWasAloneIsAdopted(t *testing.T) {
	t.Parallel()
	s := newSite(t, 2)
	alone := filepath.Join(s.dir, "alone.conf")
	text := fmt.Sprintf("<zeo>\n  address 127.0.0.1:0\n</zeo>\n<admin>\n  address 127.0.0.1:0\n</admin>\n<raidstorage 1>\n  state-dir %s\n"+
		"  <filestorage of-one>\n    path %s/Data.fs\n    blob-dir %[2]s/blobs\n  </filestorage>\n</raidstorage>\n", s.stateDir("one"), filepath.Join(s.dir, "one"))
	if err := os.WriteFile(alone, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	before, end := serveHere(t, "serve", "-config", alone)
	tid := commitOne(t, before.zeo, 1)
	end()
	if status := before.ended(t); status != exitClean {
		t.Fatalf("exit status %d:\n%s", status, before.log)
	}

	refused := s.start("one", nil)
	var here *config.RecordHereError
	if err := <-refused.ended; !errors.As(err, &here) || !strings.Contains(err.Error(), "run once: zeoraid serve -adopt") {
		t.Fatalf("without -adopt: %v", err)
	}
	adopt := func(o *daemon.Options) { o.Adopt = true }
	one := s.start("one", adopt)
	one.says("zeoraid: host one")
	s.start("two", nil)
	if status := s.tells("one", "2 of 2 backends in sync; led by "); status != exitClean {
		t.Errorf("the exit status is %d", status)
	}
	one.stop()
	s.tells("two", "led by two")
	wantOne(t, s.ports["two zeo"], 1, tid)
	s.start("one", adopt) // as it stays in a unit file: there is nothing left to adopt
	s.tells("one", "2 of 2 backends in sync; led by two")
}

// Where the only whole copy is lost with its host nobody leads, until an operator accepts the loss.
func TestALossIsAcceptedByAnOperator(t *testing.T) {
	t.Parallel()
	for n, how := range []string{"zeoraid lead -force", "zeoraid serve -force of-one"} {
		t.Run(how, func(t *testing.T) {
			t.Parallel()
			testALoss(t, newSite(t, 3+n), n > 0)
		})
	}
}

// testALoss has an operator accept it when the host is started, or else by its control.
func testALoss(t *testing.T, s *site, atStart bool) {
	one, two := s.start("one", nil), s.start("two", nil)
	s.tells("one", "2 of 2 backends in sync")
	s.tells("two", "standing by") // each knows of the other one
	if status, out, errors := controlVerbs(t.Context(), "lead", "two", "-admin", s.ports["two admin"]); status != exitClean && !strings.Contains(errors, "leader") {
		t.Fatalf("lead: %d, %s%s", status, out, errors)
	}
	s.tells("two", "led by two")
	kept := commitOne(t, s.ports["two zeo"], 1)
	one.stop()
	commitOne(t, s.ports["two zeo"], 2) // host one has not got it
	s.tells("two", "1 of 2 backends in sync")
	two.stop()

	if atStart {
		one = s.start("one", forceOne)
	} else {
		one = s.start("one", nil)
		if status := s.tells("one", "no leader: this host could not lead: "); status != exitFindings {
			t.Errorf("the exit status is %d", status)
		}
		status, _, said := controlVerbs(t.Context(), "recover", "of-two", "-admin", s.ports["one admin"])
		if status != exitUnknown || !strings.HasPrefix(said, "zeoraid recover: no leader: ") && !strings.HasPrefix(said, "zeoraid recover: taking over: ") {
			t.Errorf("recover: %d, %s", status, said)
		}
		if status, out, errors := controlVerbs(t.Context(), "lead", "-force", "-admin", s.ports["one admin"]); status != exitClean || out != "lead: this host is now the leader\n" {
			t.Fatalf("lead -force: %d, %s%s", status, out, errors)
		}
	}
	one.says("zeoraid: ready: zeo")
	wantOne(t, s.ports["one zeo"], 1, kept)
}
