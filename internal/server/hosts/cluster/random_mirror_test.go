package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/testkit/clustertest"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// TestPropertyMirrors has three hosts take turns leading a mirror of two backends, which two of the
// hosts export. Hosts lose the leader lock or its replies, stop, and are asked to hand over, and
// backends are reopened. Clients write to all hosts continuously, including a leader that does not
// know that it is fenced. In the end, every acknowledged commit must exist, in the order of
// acknowledgement. A host that claims to have the latest state must have it.
func TestPropertyMirrors(t *testing.T) {
	t.Parallel()
	count, first := seeded.Histories(t, "RAIDSTORAGE_FAILOVERS", 4)
	acknowledged, shared := 0, 0
	for seed := first; seed < first+count && !t.Failed(); seed++ {
		synctest.Test(t, func(t *testing.T) {
			w := &simulation{T: t, lock: clustertest.New(lease), start: time.Now(), quiet: true}
			s := &site{simulation: w, random: rand.New(rand.NewPCG(seed, 1)), dir: testutil.MemoryDir(w)}
			s.play()
			acknowledged += len(s.acknowledged)
			shared = max(shared, s.shared)
			if t.Failed() {
				t.Logf("RAIDSTORAGE_FIRST=%d RAIDSTORAGE_FAILOVERS=1", seed)
			}
		})
	}
	if acknowledged < 20*int(count) || shared < 2 {
		t.Errorf("%d histories have %d acknowledged transactions, at most %d shared a sync", count, acknowledged, shared)
	}
}

// site is a simulation with a mirror.
type site struct {
	*simulation
	random *rand.Rand
	dir    string
	disks  []*mirrorfixture.Disk
	ports  []pipeListener // of the hosts that export the disks
	hosts  []*host

	mu           sync.Mutex // guards the fields below
	exporters    []*remote.Exporter
	acknowledged []commit // in order of acknowledgement
	written      int
	shared       int // the largest group commit
}

type commit struct {
	tid  raidstorage.TID
	oid  raidstorage.OID
	data string
	slow bool
}

func (s *site) play() {
	var ports []func()
	for i := range 2 {
		s.disks = append(s.disks, mirrorfixture.NewDisk(fmt.Sprint("disk", i), s.random.Uint64()))
		s.exporters = append(s.exporters, remote.NewExporter(s.disks[i].Open))
		s.ports = append(s.ports, make(pipeListener))
		ports = append(ports, s.serve(i))
	}
	for _, name := range names {
		s.hosts = append(s.hosts, s.host(name, s.leadMirror(name)))
	}
	for range 15 {
		slow := time.Duration(s.random.IntN(300)) * time.Millisecond
		s.disks[s.random.IntN(len(s.disks))].Inject(func(t *mirrorfixture.DiskFaults) { t.SlowSync = slow })
		s.randomEvent()
		s.advance(time.Duration(s.random.IntN(4000)) * time.Millisecond)
	}
	for _, h := range s.hosts {
		h.lock.On(nil)
	}
	s.advance(90 * time.Second)
	leads := 0
	for _, h := range s.hosts {
		if h.Status().Role == cluster.Leads {
			leads++
		}
	}
	if leads != 1 {
		s.Errorf("%d hosts lead in the end", leads)
	}
	for _, h := range s.hosts {
		h.end()
		<-h.done
	}
	for _, end := range ports {
		end()
	}
	for _, l := range s.exporters {
		if err := l.Close(); err != nil {
			s.Error(err)
		}
	}
	s.check()
}

// exporter returns the current exporter of backend i.
func (s *site) exporter(i int) *remote.Exporter {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.exporters[i]
}

// serve exports backend i to other hosts until end is called.
func (s *site) serve(i int) (end func()) {
	port := remote.NewServer(remote.ServerConfig{
		Exporter: func(string) *remote.Exporter { return s.exporter(i) }, ZEO: zeoserver.Config{TempDir: s.dir},
	})
	calls, served := s.ports[i], make(chan error, 1)
	go func() { served <- port.Serve(calls) }()
	return func() {
		if err := port.Close(); err != nil {
			s.Error(err)
		}
		close(calls)
		if err := <-served; err != nil {
			s.Error(err)
		}
	}
}

func (s *site) randomEvent() {
	i := s.random.IntN(len(s.hosts))
	h := s.hosts[i]
	switch s.random.IntN(7) {
	case 0, 1:
		h.partition()
	case 2:
		random := rand.New(rand.NewPCG(s.random.Uint64(), 0))
		h.lock.On(func(string) clustertest.Fault {
			return clustertest.Fault{Lost: random.IntN(4) == 0, Delay: time.Duration(random.IntN(500)) * time.Millisecond}
		})
	case 3:
		h.lock.On(nil)
	case 4:
		h.end()
		<-h.done
		s.hosts[i] = s.host(h.name, s.leadMirror(h.name))
	case 5: // an exporting host restarts, possibly after a power failure
		n := s.random.IntN(len(s.exporters))
		if s.random.IntN(2) == 0 {
			s.disks[n].Fail(false)
		}
		s.mu.Lock()
		old := s.exporters[n]
		s.exporters[n] = remote.NewExporter(s.disks[n].Open)
		s.mu.Unlock()
		if err := old.Close(); err != nil {
			s.Error(err)
		}
	case 6:
		ctx, cancel := context.WithTimeout(s.Context(), time.Second)
		defer cancel()
		_ = h.HandOver(ctx, names[s.random.IntN(len(names))]) // fails unless it is the leader
	}
}

// leadMirror makes a host open the mirror when it leads.
func (s *site) leadMirror(name string) func(*cluster.Config) {
	lead := func(ctx context.Context, t *cluster.Tenure) error {
		cfg := raidstorage.Config{
			Membership: t.Register("main"), TempDir: s.dir, RetryMin: 100 * time.Millisecond, RetryMax: time.Second,
			Timeouts: raidstorage.Timeouts{Open: 2 * time.Second, Vote: 2 * time.Second, Finish: 2 * time.Second, Read: 2 * time.Second, Register: 2 * time.Second},
		}
		for i := range s.disks {
			cfg.Backends = append(cfg.Backends, raidstorage.Backend{Name: fmt.Sprint("member", i), Open: func(ctx context.Context) (raidstorage.Storage, error) {
				lent, err := s.openBackend(ctx, t, i, name)
				return lent, t.Notice(err)
			}})
		}
		m, err := raidstorage.Open(ctx, cfg)
		if err != nil {
			return err
		}
		t.Serving(cluster.Service{Works: func() { m.Status() }})
		var clients sync.WaitGroup
		for range 3 {
			clients.Go(func() { s.write(ctx, m, t) })
		}
		<-ctx.Done()
		clients.Wait()
		return m.Close()
	}
	return func(c *cluster.Config) { c.Lead = lead }
}

// openBackend opens a backend for a host: its own directly, and another host's over the network.
func (s *site) openBackend(ctx context.Context, t *cluster.Tenure, i int, host string) (raidstorage.Storage, error) {
	if host != names[i] {
		return remote.Dial(ctx, remote.DialOptions{
			Address: names[i] + ":1", Member: "main/a", Host: host, Term: t.Number(), Confirm: t.Confirm,
			Client: zeoclient.Options{Dial: s.ports[i].dial, TempDir: s.dir},
		})
	}
	lent, err := s.exporter(i).Export(ctx, t.Number())
	if err != nil {
		return nil, err
	}
	if err := t.Confirm(ctx); err != nil {
		return nil, errors.Join(err, lent.Close())
	}
	return lent, nil
}

// write is a client that commits until the leader stops.
func (s *site) write(ctx context.Context, m *raidstorage.Mirror, t *cluster.Tenure) {
	for ctx.Err() == nil {
		s.mu.Lock()
		s.written++
		c := commit{oid: raidstorage.OID(s.written%5 + 1), data: fmt.Sprint(s.written), slow: s.written%40 == 9}
		before := s.newestLocked()
		s.mu.Unlock()

		tid, err := s.commit(ctx, m, c)
		s.mu.Lock()
		if c.tid = tid; err == nil {
			if tid <= before {
				s.Errorf("%v is acknowledged in term %d after %v", tid, t.Number(), before)
			}
			s.acknowledged = append(s.acknowledged, c)
		}
		before = s.newestLocked()
		s.mu.Unlock()

		if t.Fresh(ctx) == nil {
			if last, err := m.LastTID(ctx); err == nil && last < before {
				s.Errorf("term %d is sure of the newest state, and has %v when %v is acknowledged", t.Number(), last, before)
			}
		}
		if c.oid%3 == 0 {
			continue // otherwise commits would rarely overlap
		}
		select {
		case <-time.After(time.Duration(30+c.oid*25) * time.Millisecond):
		case <-ctx.Done():
		}
	}
}

// commit commits c. A slow commit pauses between vote and finish, possibly until another host
// leads.
func (s *site) commit(ctx context.Context, m *raidstorage.Mirror, c commit) (raidstorage.TID, error) {
	if !c.slow {
		return mirrorfixture.Commit(m, c.oid, c.data)
	}
	serial := raidstorage.TID(0)
	if rev, err := m.LoadBefore(ctx, c.oid, raidstorage.MaxTID); err == nil {
		serial = rev.Serial
	}
	txn, err := m.Begin(ctx, raidstorage.Meta{})
	if err != nil {
		return 0, err
	}
	defer txn.Abort(context.WithoutCancel(ctx))
	if err := txn.Store(ctx, c.oid, serial, []byte(c.data)); err != nil {
		return 0, err
	}
	if _, err := txn.Vote(ctx); err != nil {
		return 0, err
	}
	s.advance(2 * lease)
	return txn.Finish(context.WithoutCancel(ctx))
}

func (s *site) newestLocked() (newest raidstorage.TID) {
	for _, c := range s.acknowledged[max(0, len(s.acknowledged)-4):] {
		newest = max(newest, c.tid)
	}
	return newest
}

// check verifies that both disks hold every acknowledged commit.
func (s *site) check() {
	for _, d := range s.disks {
		_, shared := d.Counts()
		s.shared = max(s.shared, shared)
		disk, err := d.Open(s.Context()) // only durable data
		if err != nil {
			s.Fatal(err)
		}
		defer disk.Close()
		for _, c := range s.acknowledged {
			rev, err := disk.LoadBefore(s.Context(), c.oid, c.tid+1)
			if err != nil || rev.Serial != c.tid || string(rev.Data) != c.data {
				s.Errorf("%s lacks the acknowledged transaction %v: %q, %v", disk.Name(), c.tid, rev.Data, err)
				return
			}
		}
	}
}
