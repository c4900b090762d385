package member

import (
	"context"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/access/hostkey"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/testkit/clustertest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storagetest"
)

// TestMain makes the test binary a member process if a supervisor starts it. That process kills itself
// after a step if its state directory has a file that names the step.
func TestMain(m *testing.M) {
	if len(os.Args) != 2 || os.Args[1] != Command {
		if err := flag.Set("test.parallel", "8"); err != nil { // the tests mostly wait
			panic(err)
		}
		testutil.RunWithLeakCheck(m)
	}
	err := run(os.Stdin, os.Stdout, func(dir stateDir, step string) {
		if os.Remove(dir.path("kill-after-"+step)) == nil {
			syscall.Kill(os.Getpid(), syscall.SIGKILL)
			select {}
		}
	})
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(2)
	}
}

// site is a set of hosts with real member processes, but without servers.
type site struct {
	t     *testing.T
	state atomic.Pointer[Cluster]
	hosts map[string]*siteHost
}

type siteHost struct {
	*Supervisor
	spec    Spec
	leads   atomic.Bool
	hosts   map[string]string // if not nil, the only hosts that it sees
	stop    func()
	stopped logWatch
}

// logWatch notes that the log has reported an orderly exit.
type logWatch struct{ atomic.Bool }

func (w *logWatch) Write(line []byte) (int, error) {
	if strings.Contains(string(line), "etcd member has stopped") {
		w.Store(true)
	}
	return len(line), nil
}

func newSite(t *testing.T, names ...string) *site {
	s, addresses := &site{t: t, hosts: make(map[string]*siteHost)}, make(map[string]string)
	for _, name := range names {
		address := reservePorts(t)
		addresses[name] = address
		s.hosts[name] = &siteHost{spec: Spec{Name: name, Address: address, Listen: address, StateDir: t.TempDir(), Secrets: hostkey.Secrets{"the-secret-of-the-test-cluster"}}}
	}
	s.state.Store(&Cluster{Hosts: addresses})
	return s
}

// reservePorts holds a cluster port, so that no other test takes the two after it. They are below the
// ports that the kernel hands out.
func reservePorts(t *testing.T) string {
	for port := 21000; port < 24000; port += 3 {
		if l, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", port)); err == nil {
			t.Cleanup(func() { l.Close() })
			return l.Addr().String()
		}
	}
	t.Fatal("no free port")
	return ""
}

func (s *site) start(names ...string) {
	for _, name := range names {
		h := s.hosts[name]
		supervisor, err := NewSupervisor(h.spec, slog.New(slog.NewTextHandler(io.MultiWriter(s.t.Output(), &h.stopped), nil)).With("host", name))
		if err != nil {
			s.t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(context.Background())
		var running sync.WaitGroup
		running.Go(func() {
			supervisor.Run(ctx, func() Cluster {
				c := *s.state.Load()
				if c.Leads = h.leads.Load(); h.hosts != nil {
					c.Hosts = h.hosts
				}
				return c
			})
		})
		h.Supervisor, h.stop = supervisor, func() { cancel(); running.Wait() }
		s.t.Cleanup(h.stop)
	}
}

func (s *site) await(what string, done func() bool) {
	s.t.Helper()
	testutil.Eventually(s.t, 3*time.Minute, 100*time.Millisecond, what, done)
}

func (s *site) prober() *process {
	p := &process{spec: s.hosts["a"].spec}
	_, client, err := p.newHTTP()
	if err != nil {
		s.t.Fatal(err)
	}
	p.client = client
	return p
}

// awaitVoters waits until the named hosts are the members of one store, and returns their answers.
func (s *site) awaitVoters(names ...string) (answers map[string]answer) {
	s.t.Helper()
	p := s.prober()
	defer p.client.CloseIdleConnections()
	s.await("the members are "+strings.Join(names, ", "), func() bool {
		answers = make(map[string]answer)
		for _, name := range names {
			r := p.probe(s.t.Context(), s.hosts[name].spec.host())
			answers[name] = r.answer
			if len(r.Members) != len(names) || r.Store != answers[names[0]].Store || len(s.hosts[name].currentEndpoints()) == 0 {
				return false
			}
		}
		return true
	})
	return answers
}

func (s *site) leaderLock(name, clusterName string, lease time.Duration) cluster.Election {
	election, err := s.hosts[name].Election(clusterName, lease, nil)
	if err != nil {
		s.t.Fatal(err)
	}
	return election
}

func TestABlockedPeerPortIsReportedToAllHosts(t *testing.T) {
	t.Parallel()
	blocked := result{host: host{"b", reservePorts(t)}, answer: answer{Name: "b", Running: true}}
	p := &process{me: answer{Name: "a"}}
	if got := p.checkPeerPorts(t.Context(), view{others: []result{blocked}}); got != nil {
		t.Errorf("a host that may just have died has the blocked ports %q", got)
	}
	p.checkPeerPorts(t.Context(), view{others: []result{blocked}})
	p.me.Running = true
	want := "host a cannot connect to etcd at " + offsetPort(blocked.host.Address, peerPort)
	if got := (view{others: []result{{answer: p.me}}}).faults(); len(got) != 1 || !strings.Contains(got[0], want) {
		t.Errorf("a third host reports %q, want %q", got, want)
	}
}

func TestMemberConformsAsLeaderLockAndMembershipStore(t *testing.T) {
	t.Parallel()
	s := newSite(t, "a")
	s.start("a")
	s.awaitVoters("a")
	t.Run("lock", func(t *testing.T) {
		clustertest.Run(t, clustertest.Fixture{Open: func(t testing.TB, n int) (elections []cluster.Election) {
			for range n {
				elections = append(elections, s.leaderLock("a", t.Name(), 2*time.Second))
			}
			return elections
		}})
	})
	t.Run("store", func(t *testing.T) {
		storagetest.RunRegister(t, func(t testing.TB) raidstorage.Register {
			term, err := s.leaderLock("a", t.Name(), time.Minute).Take(t.Context(), cluster.Host{Name: "a"}, cluster.AnyTerm)
			if err != nil {
				t.Fatal(err)
			}
			return term.Register("main")
		})
	})
}
