package gateway_test

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/inspect/points"
	"github.com/zeoraid/raidstorage/internal/replica/health"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/hosts/gateway"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/testkit/clustertest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

func TestMain(m *testing.M) {
	_ = flag.Set("test.parallel", "8") // the tests mostly wait; the command line overrides this
	testutil.RunWithLeakCheck(m)
}

// site is a cluster in one process: real gateways, mirrors, exporters and files. The test elects the
// leaders, and controls the wires between the gateways.
type site struct {
	testing.TB
	election *clustertest.Election
	storages []string
	hosts    []*host
	logger   *slog.Logger
	leader   atomic.Pointer[term]

	paused sync.RWMutex // while it is locked, no wire carries anything

	mu    sync.Mutex
	wires []*wire
	lost  []byte // all that the wires have lost
	pumps sync.WaitGroup
}

type host struct {
	*gateway.Gateway
	name      string
	config    gateway.Config
	exporters map[string]*remote.Exporter // by storage
	port      string                      // its cluster port; if it is empty, leaders use the exporters directly
	address   atomic.Value                // a string; the latest listener
	isolated  atomic.Bool                 // no new wire reaches or leaves it
	refused   atomic.Int64                // its attempts to open a wire that have failed
	loads     atomic.Int64                // that its gateway has sent to its own backend
	damaged   atomic.Bool                 // those loads find nothing
	stall     atomic.Pointer[stall]       // set while its disk hangs

	unchecked  atomic.Bool  // after a restart, its backend does not check reads
	endedLoads atomic.Int64 // that its backend has answered or failed
}

// term is one host's leadership.
type term struct {
	cluster.Term
	host    *host
	mirrors map[string]*raidstorage.Mirror
}

// newSite starts three hosts, of which the first leads. change may be nil.
func newSite(t testing.TB, change func(*gateway.Config)) *site {
	return newSiteWith(t, filestorage.NoSync, change)
}

func newSiteWith(t testing.TB, durability filestorage.Durability, change func(*gateway.Config)) *site {
	s := &site{TB: t, election: clustertest.New(time.Hour), logger: slog.New(slog.DiscardHandler)}
	if _, isTest := t.(*testing.T); isTest {
		s.logger = slog.New(slog.NewTextHandler(t.Output(), nil))
	}
	names := []string{"one", "two", "three"}
	for _, name := range names {
		s.hosts = append(s.hosts, &host{name: name, exporters: make(map[string]*remote.Exporter)})
	}
	var configs []gateway.Config
	for _, h := range s.hosts {
		cfg := gateway.Config{
			Storages: []string{"1"}, Listen: h.listen, Replicas: make(map[string][]gateway.Replica), Timeout: time.Minute,
			ZEO: zeoserver.Config{Logger: s.logger.With("host", h.name), InvalidationQueueSize: 10000, TempDir: t.TempDir()},
			Leaders: func() ([]string, error) {
				return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return name == h.name }), nil
			},
			Client: zeoclient.Options{Label: h.name, TempDir: t.TempDir(), Dial: func(_ context.Context, _, to string) (net.Conn, error) {
				return s.connect(h, s.hosts[slices.Index(names, to)])
			}},
		}
		if change != nil {
			change(&cfg)
		}
		s.storages = cfg.Storages
		for _, name := range s.storages {
			dir := testutil.PreallocatingDir(t) // so that votes can be prepared
			h.exporters[name] = remote.NewExporter(func(ctx context.Context) (storage.Storage, error) {
				if h.unchecked.Load() {
					ctx = openargs.With(ctx, func(a *openargs.Args) { a.Peers, a.OnDamage = nil, func(uint64) {} })
				}
				return filestorage.Open(ctx, filepath.Join(dir, "Data.fs"), filestorage.Options{BlobDir: filepath.Join(dir, "blobs"), Durability: durability})
			})
			backend, timeout := h.name, time.Duration(0)
			if given := cfg.Replicas[name]; given != nil {
				backend, timeout = cmp.Or(given[0].Name, backend), given[0].ReadTimeout
			}
			cfg.Replicas[name] = []gateway.Replica{{Name: backend, ReadTimeout: timeout, Appended: h.exporters[name].Appended, Hold: func() (storage.Storage, func() bool) {
				backend, valid := h.exporters[name].Hold()
				if backend == nil {
					return nil, nil
				}
				return watched{storage.Forwarder{Inner: backend}, h}, valid
			}}}
		}
		configs = append(configs, cfg)
	}
	s.mu.Lock() // the gateways dial each other at once
	for i, h := range s.hosts {
		h.config, h.Gateway = configs[i], gateway.New(configs[i])
	}
	s.mu.Unlock()
	t.Cleanup(s.close)
	s.lead(s.hosts[0], s.open(s.hosts[0], nil))
	s.awaitServing()
	return s
}

// watched is a backend as its own gateway reads it.
type watched struct {
	storage.Forwarder
	h *host
}

func (w watched) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	if stall := w.h.stall.Load(); stall != nil {
		if loadhint.IsOptional(ctx) {
			return storage.Revision{}, loadhint.ErrWouldWait
		}
		stall.wait()
	}
	if w.h.loads.Add(1); w.h.damaged.Load() {
		return storage.Revision{}, &storage.NotFoundError{OID: oid}
	}
	rev, err := w.Inner.LoadBefore(ctx, oid, before)
	if !errors.Is(err, loadhint.ErrWouldWait) {
		w.h.endedLoads.Add(1)
	}
	return rev, err
}

func (h *host) listen(context.Context) ([]net.Listener, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	h.address.Store(l.Addr().String())
	return []net.Listener{l}, nil
}

func (s *site) close() {
	if t := s.leader.Swap(nil); t != nil {
		t.host.Depose()
		t.close()
	}
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	for _, h := range s.hosts {
		_ = h.Shutdown(ctx)
	}
	s.cut(func(*wire) bool { return true })
	s.pumps.Wait()
	for _, h := range s.hosts {
		for _, l := range h.exporters {
			s.check(l.Close())
		}
	}
}

func (s *site) check(err error) {
	s.Helper()
	testutil.Must(s, err)
}

// await polls until done returns true.
func (s *site) await(what string, done func() bool) {
	s.Helper()
	testutil.Eventually(s, 30*time.Second, 2*time.Millisecond, what, done)
}

func (s *site) awaitServing() {
	s.Helper()
	s.await("all hosts serve", func() bool { return !slices.ContainsFunc(s.hosts, func(h *host) bool { return !h.Serving() }) })
}

// elect starts a term.
func (s *site) elect(h *host) cluster.Term {
	s.Helper()
	ctx := s.Context()
	if last, err := s.election.Leader(ctx); err == nil && last.Name != "" {
		s.check(s.election.Free(ctx, last.Host))
	}
	held, err := s.election.Take(ctx, cluster.Host{Name: h.name}, cluster.AnyTerm)
	s.check(err)
	return held
}

// open starts a term and opens its mirrors, which fences the previous leader.
func (s *site) open(h *host, force []string) *term {
	s.Helper()
	ctx, held := s.Context(), s.elect(h)
	var err error
	start := make(points.Point)
	t := &term{Term: held, host: h, mirrors: make(map[string]*raidstorage.Mirror)}
	for _, name := range s.storages {
		cfg := raidstorage.Config{Name: name, Membership: held.Register(name), WriteQuorum: 1, Force: force, TempDir: s.TempDir(),
			RetryMin: 5 * time.Millisecond, RetryMax: 20 * time.Millisecond, Logger: s.logger.With("leader", h.name)}
		for _, owner := range s.hosts {
			cfg.Backends = append(cfg.Backends, storage.Backend{Name: owner.name, Open: func(ctx context.Context) (storage.Storage, error) {
				if owner != h && owner.port != "" {
					return remote.Dial(ctx, remote.DialOptions{Address: owner.port, Member: name, Host: h.name, Term: held.Number(),
						Confirm: held.Confirm, Client: zeoclient.Options{TempDir: cfg.TempDir}})
				}
				return owner.exporters[name].Export(ctx, held.Number())
			}})
		}
		t.mirrors[name], err = raidstorage.Open(ctx, cfg)
		s.check(err)
		start[name], _ = t.mirrors[name].LastTID(ctx)
	}
	tracker := points.New(start, true)
	for name, m := range t.mirrors {
		health.Of(m).(points.Tracked).Track(tracker.Mirror(name))
	}
	return t
}

func (t *term) close() {
	for _, m := range t.mirrors {
		_ = m.Close() // a fenced mirror cannot save its checkpoint
	}
}

func (s *site) lead(h *host, t *term) {
	s.Helper()
	leader := gateway.Leader{Term: t.Number(), Storages: make(map[string]storage.Storage), Fresh: func(context.Context, string) error {
		return t.Confirm(context.Background())
	}}
	for name, m := range t.mirrors {
		leader.Storages[name] = m
	}
	s.check(h.Lead(s.Context(), leader))
	s.leader.Store(t)
}

func (s *site) mirror() *raidstorage.Mirror { return s.leader.Load().mirrors["1"] }

// switchOver hands the leadership to next, and returns the result of the step-down.
func (s *site) switchOver(grace context.Context, next *host) error {
	s.Helper()
	old := s.leader.Load()
	err := old.host.StepDown(grace)
	old.close()
	s.lead(next, s.open(next, nil))
	return err
}

// failOver makes next the leader as if the leader's process had been killed and restarted. between,
// if not nil, runs before next serves.
func (s *site) failOver(next *host, between func(*raidstorage.Mirror)) {
	s.Helper()
	old := s.leader.Load()
	s.isolate(old.host)
	t := s.open(next, nil)
	old.host.Depose()
	old.close()
	if between != nil {
		between(t.mirrors["1"])
	}
	s.lead(next, t)
	old.host.isolated.Store(false)
}

// restart closes all backends, and has next open them again.
func (s *site) restart(next *host) {
	old := s.leader.Load()
	s.check(old.host.StepDown(s.Context()))
	old.close()
	between := s.elect(next).Number()
	for _, h := range s.hosts {
		s.check(h.exporters["1"].Release(s.Context(), between))
	}
	s.lead(next, s.open(next, nil))
}

func (s *site) isolate(h *host) {
	h.isolated.Store(true)
	s.cut(func(w *wire) bool { return w.from == h || w.to == h })
}

// wire is a connection from a gateway or a client to the leader.
type wire struct {
	site     *site
	from, to *host
	ends     [2]net.Conn
	// While a direction is lost, its bytes vanish. loseAfter loses the replies that follow a text.
	requestsLost, repliesLost atomic.Bool
	loseAfter                 atomic.Value
}

func (s *site) connect(from, to *host) (net.Conn, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	serve := to.Peers()
	if serve == nil || from.isolated.Load() || to.isolated.Load() {
		from.refused.Add(1)
		return nil, errors.New("connection refused")
	}
	client, near := net.Pipe()
	far, server := net.Pipe()
	s.pumps.Go(func() { serve(server) })
	s.addWireLocked(from, to, near, far)
	return client, nil
}

func (s *site) addWireLocked(from, to *host, near, far net.Conn) {
	w := &wire{site: s, from: from, to: to, ends: [2]net.Conn{near, far}}
	s.wires = append(s.wires, w)
	s.pumps.Go(func() { w.pump(near, far, &w.requestsLost) })
	s.pumps.Go(func() { w.pump(far, near, &w.repliesLost) })
}

// pump copies one direction. A lost direction does not even carry the end of the connection.
func (w *wire) pump(from, to net.Conn, lost *atomic.Bool) {
	for buffer := make([]byte, 32<<10); ; {
		n, err := from.Read(buffer)
		w.site.awaitResume()
		if lost.Load() && err == nil {
			w.site.mu.Lock()
			w.site.lost = append(w.site.lost, buffer[:n]...)
			w.site.mu.Unlock()
			continue
		}
		if err == nil {
			_, err = to.Write(buffer[:n])
		}
		if text, _ := w.loseAfter.Load().(string); text != "" && bytes.Contains(buffer[:n], []byte(text)) {
			lost.Store(true)
		}
		if err != nil {
			if !lost.Load() {
				_ = to.Close()
			}
			return
		}
	}
}

// hasLost reports whether a wire has lost the text.
func (s *site) hasLost(text string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return bytes.Contains(s.lost, []byte(text))
}

func (s *site) awaitResume() {
	s.paused.RLock()
	defer s.paused.RUnlock()
}

func (s *site) eachWire(f func(*wire)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, w := range s.wires {
		f(w)
	}
}

func (s *site) cut(which func(*wire) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.wires = slices.DeleteFunc(s.wires, func(w *wire) bool {
		cut := which(w)
		if cut {
			_, _ = w.ends[0].Close(), w.ends[1].Close()
		}
		return cut
	})
}

// awaitLocalReads waits until h answers a load of an existing object from its own backend.
func (s *site) awaitLocalReads(c *client, h *host, oid storage.OID) {
	s.Helper()
	s.await(fmt.Sprintf("host %s reads locally", h.name), func() bool {
		before := h.loads.Load()
		_, err := c.load(oid)
		s.check(err)
		return h.loads.Load() > before
	})
}
