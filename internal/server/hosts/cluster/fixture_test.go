package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/testkit/clustertest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

const lease = 3 * time.Second

// simulation is a cluster in simulated time. Its hosts share a leader lock and one backend, which
// accepts only the highest term that it has seen.
type simulation struct {
	*testing.T
	lock    *clustertest.Election
	start   time.Time
	backend fakeBackend
	quiet   bool // disables logging
}

// simulate runs a test in simulated time.
func simulate(t *testing.T, test func(w *simulation)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		test(&simulation{T: t, lock: clustertest.New(lease), start: time.Now()})
	})
}

// advance lets simulated time pass.
func (w *simulation) advance(d time.Duration) { time.Sleep(d) }

// fakeBackend is an exported backend. It accepts only the highest term that it has seen, and
// forgets that term when it restarts.
type fakeBackend struct {
	mu        sync.Mutex // guards the fields below
	newest    uint64
	session   int    // the only session that may write
	confirmed uint64 // the highest term that the leader lock confirmed after the backend accepted it
	written   uint64 // the term of the last write
	reach     func(host string) bool
}

var (
	errUnreachable = errors.New("the member cannot be reached")
	errRestarted   = errors.New("the session is over")
)

func (m *fakeBackend) reachedLocked(host string) error {
	if m.reach != nil && !m.reach(host) {
		return errUnreachable
	}
	return nil
}

// open starts a session, unless the backend has seen a later term.
func (m *fakeBackend) open(host string, term uint64) (session int, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.reachedLocked(host); err != nil {
		return 0, err
	}
	if term < m.newest {
		return 0, &raidstorage.DeposedError{Term: term, Newest: m.newest}
	}
	m.newest = term
	m.session++
	return m.session, nil
}

// use records that the leader lock has confirmed term.
func (m *fakeBackend) use(term uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.confirmed = max(m.confirmed, term)
}

// write simulates a transaction. wrong reports a safety violation: a write by a former leader.
func (m *fakeBackend) write(host string, session int, term uint64) (err, wrong error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch err := m.reachedLocked(host); {
	case err != nil:
		return err, nil
	case session != m.session && term < m.newest:
		return &raidstorage.DeposedError{Term: term, Newest: m.newest}, nil
	case session != m.session:
		return errRestarted, nil
	case term < m.confirmed:
		return nil, fmt.Errorf("term %d writes after term %d was confirmed", term, m.confirmed)
	}
	m.written = term
	return nil, nil
}

func (m *fakeBackend) restart() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.newest = 0
	m.session++
}

// restrictTo limits the hosts that can reach the backend. With nil, all hosts can.
func (m *fakeBackend) restrictTo(reach func(host string) bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.reach = reach
}

// host is one host of a simulation.
type host struct {
	*cluster.Runner
	w    *simulation
	name string
	lock *clustertest.Election
	end  context.CancelFunc
	done chan struct{} // closed when Run has returned

	mu     sync.Mutex // guards the fields below
	about  cluster.Host
	hangs  chan struct{}               // if not nil, the server's locks block until it is closed
	grace  time.Duration               // how long Lead takes to stop gracefully
	slow   func() time.Duration        // latency of the leader lock's replies
	stands func(context.Context) error // the backends' confirmation of the term
	tenure *cluster.Tenure             // the latest tenure
	causes []error                     // why each term ended
	forced int                         // number of forced terms
}

// host starts a host, after applying change to its configuration.
func (w *simulation) host(name string, change ...func(*cluster.Config)) *host {
	w.Helper()
	h := &host{w: w, name: name, lock: w.lock.Another(), done: make(chan struct{}),
		about: cluster.Host{Name: name, Config: "a", Lends: []string{"main/" + name}, Reaches: []string{"main/one", "main/two"}}}
	cfg := cluster.Config{
		Election: slowLock{h.lock, h}, Lead: h.lead, StateDir: w.TempDir(), Logger: slog.New(slog.NewTextHandler(w.Output(), nil)).With("host", name),
		Clock: func() time.Duration { return time.Since(w.start) },
		Host: func() cluster.Host {
			h.mu.Lock()
			defer h.mu.Unlock()
			return h.about
		},
	}
	if w.quiet {
		cfg.Logger = nil
		cfg.StateDir = testutil.MemoryDir(w)
	}
	for _, f := range change {
		f(&cfg)
	}
	var err error
	if h.Runner, err = cluster.New(cfg); err != nil {
		w.Fatal(err)
	}
	ctx, end := context.WithCancel(w.Context())
	h.end = end
	go func() {
		defer close(h.done)
		if err := h.Run(ctx); err != nil {
			w.Error(err)
		}
	}()
	w.Cleanup(func() { h.end(); <-h.done })
	return h
}

// slowLock is a leader lock whose terms reply long after the operation has taken effect.
type slowLock struct {
	*clustertest.Election
	h *host
}

func (s slowLock) Take(ctx context.Context, host cluster.Host, after uint64) (cluster.Term, error) {
	term, err := s.Election.Take(ctx, host, after)
	return slowTerm{term, s.h}, err
}

type slowTerm struct {
	cluster.Term
	h *host
}

func (t slowTerm) Renew(ctx context.Context) (time.Duration, error) {
	lease, err := t.Term.Renew(ctx)
	return lease, t.h.delay(ctx, err)
}

func (t slowTerm) Confirm(ctx context.Context) error { return t.h.delay(ctx, t.Term.Confirm(ctx)) }

func (t slowTerm) Retire(ctx context.Context, mirror string) error {
	return t.Term.(interface {
		Retire(context.Context, string) error
	}).Retire(ctx, mirror)
}

// delay returns answer after the simulated latency.
func (h *host) delay(ctx context.Context, answer error) error {
	h.mu.Lock()
	slow := h.slow
	h.mu.Unlock()
	if slow == nil {
		return answer
	}
	select {
	case <-time.After(slow()):
		return answer
	case <-ctx.Done():
		return ctx.Err()
	}
}

// set calls f under the host's lock.
func (h *host) set(f func(h *host)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	f(h)
}

// lead simulates the part of a server that interacts with the cluster.
func (h *host) lead(ctx context.Context, t *cluster.Tenure) error {
	h.mu.Lock()
	stands := h.stands
	h.tenure = t
	if t.Forced() {
		h.forced++
	}
	h.mu.Unlock()
	session, err := h.open(ctx, t)
	if err == nil {
		err = h.change(ctx, t)
	}
	if err != nil {
		return err
	}
	t.Serving(cluster.Service{Stands: stands, Commits: h.commits, Works: func() {
		h.mu.Lock()
		hangs := h.hangs
		h.mu.Unlock()
		if hangs != nil {
			<-hangs
		}
	}})
	for ctx.Err() == nil {
		err, wrong := h.w.backend.write(h.name, session, t.Number())
		if wrong != nil {
			h.w.Error(wrong)
		}
		if t.Notice(err) != nil {
			if again, err := h.open(ctx, t); err == nil {
				session = again
				continue
			}
		}
		select {
		case <-time.After(50 * time.Millisecond):
		case <-ctx.Done():
		}
	}
	h.mu.Lock()
	grace := h.grace
	h.causes = append(h.causes, context.Cause(ctx))
	h.mu.Unlock()
	if !isFenced(context.Cause(ctx)) {
		time.Sleep(grace)
	}
	return nil
}

// commits reports whether the host reaches the two backends that a commit needs.
func (h *host) commits() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.about.Reaches) >= 2
}

// open starts a session with the backend.
func (h *host) open(ctx context.Context, t *cluster.Tenure) (session int, err error) {
	session, err = h.w.backend.open(h.name, t.Number())
	if t.Notice(err) == nil {
		err = t.Confirm(ctx)
	}
	if err == nil {
		h.w.backend.use(t.Number())
	}
	return session, err
}

// change raises the epoch of the membership record.
func (h *host) change(ctx context.Context, t *cluster.Tenure) error {
	r := t.Register("main")
	m, err := r.Load(ctx)
	if err != nil {
		return err
	}
	m.Epoch++
	return r.CompareAndSet(ctx, m)
}

func isFenced(err error) bool { _, ok := errors.AsType[*raidstorage.DeposedError](err); return ok }

// awaitRole waits until the host has a role, and returns how long that took.
func (h *host) awaitRole(role cluster.Role, within time.Duration) time.Duration {
	h.w.Helper()
	from := time.Now()
	// Always wait first. If the host already had the role, the test would continue at the exact
	// instants at which hosts poll each other, and race with them.
	time.Sleep(10 * time.Millisecond)
	for h.Status().Role != role {
		if time.Since(from) > within {
			h.w.Fatalf("%s %q after %v (%s), want %q", h.name, h.Status().Role, within, h.Status().Reason, role)
		}
		time.Sleep(10 * time.Millisecond)
	}
	return time.Since(from)
}

// partition cuts the host off from the leader lock, so that its calls hang.
func (h *host) partition() {
	h.lock.On(clustertest.Always(clustertest.Fault{Fails: true, Hangs: true}))
}

// crash stops the host without notifying the leader lock.
func (h *host) crash() {
	h.lock.On(clustertest.Always(clustertest.Fault{Fails: true}))
	h.end()
	<-h.done
}

func (h *host) lastTenure() *cluster.Tenure {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.tenure
}

// logsTo makes a host log to b, which may be read once the host has stopped.
func logsTo(b *strings.Builder) func(*cluster.Config) {
	return func(c *cluster.Config) { c.Logger = slog.New(slog.NewTextHandler(b, nil)) }
}
