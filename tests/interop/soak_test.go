//go:build interop

package interop_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// The soak test runs 8 writers and 8 readers in this process, and two Python applications, against
// `zeoraid serve` with two native files and a runzeo server. Faults (soak_faults_test.go,
// soak_server_test.go) are injected at random, but never more than the mirror is guaranteed to
// survive. These properties are checked during and after the run:
//
//	writers    Every acknowledged transaction is in the served log, complete and as written.
//	           A refused one is absent. An in-doubt one is complete or absent
//	           (soak_ledger_test.go).
//	readers    A snapshot shows only complete transactions, includes all that were
//	           acknowledged before it, and never goes back (soak_reader_test.go).
//	Python     The checks of failover.py pass, and no cache is ever ahead of the server.
//	files      The above holds in each backend's file, as read by Go and by Python, and all
//	           files have the same transactions (soak_files_test.go).
//
// In addition, no fault may stop commits for longer than its timeouts allow.

const (
	soakWriters = 8
	soakReaders = 8
	soakPythons = 2

	// soakDeadline is the mirror's timeout for votes, finishes and reads.
	soakDeadline = 2 * time.Second
	// soakWaitTimeout is the timeout for every wait in the test.
	soakWaitTimeout = 90 * time.Second
	// soakDefaultDuration is the default duration, which is too short for all kinds of faults.
	soakDefaultDuration = 12 * time.Second
	// soakAll is the minimum duration at which every kind of fault must occur.
	soakAll = time.Minute
)

// soak is one run. Fields that are not marked as shared belong to the test's goroutine.
type soak struct {
	t      *testing.T
	ctx    context.Context // covers the whole run
	length time.Duration
	random *rand.Rand

	dir, program string
	settings     soakSettings
	runzeo       *runzeo
	proxy        *proxy
	serve        *process // the latest `zeoraid serve`, which may have exited
	family       *clientGroup
	watchdog     *watchdog
	operator     *zeoclient.Storage
	faults       map[string]int // counts by kind

	ledger  *soakLedger // shared
	record  *soakRecord // shared
	stalls  stalls      // shared
	broken  atomic.Bool // shared; a violation was found
	workers sync.WaitGroup
	rest    atomic.Bool // shared; tells writers and readers to stop
}

// TestSoak runs for the duration RAIDSTORAGE_SOAK, such as 8h, with the seed RAIDSTORAGE_SEED. If
// RAIDSTORAGE_SOAK_DIR names a new directory, all files are kept there.
func TestSoak(t *testing.T) {
	t.Parallel()
	length := soakDefaultDuration
	if text := os.Getenv("RAIDSTORAGE_SOAK"); text != "" {
		var err error
		if length, err = time.ParseDuration(text); err != nil {
			t.Fatal(err)
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), length+10*time.Minute)
	defer cancel()
	s := newSoak(ctx, t, length)
	s.begin()
	s.play()
	s.settle()
	s.rest.Store(true)
	s.workers.Wait()
	s.end()
	report := s.report()
	t.Log(report)
	if err := os.WriteFile(filepath.Join(s.dir, "report"), []byte(report+"\n"), 0o666); err != nil {
		t.Fatal(err)
	}
}

func newSoak(ctx context.Context, t *testing.T, length time.Duration) *soak {
	t.Helper()
	dir := os.Getenv("RAIDSTORAGE_SOAK_DIR")
	if dir == "" {
		dir = t.TempDir()
	} else if err := os.Mkdir(dir, 0o777); err != nil {
		t.Fatal(err)
	}
	seed := seeded.Seed(t)
	s := &soak{
		t: t, ctx: ctx, length: length, dir: dir, program: build(ctx, t),
		random: rand.New(rand.NewPCG(seed, 1)), faults: make(map[string]int), record: newSoakRecord(),
		watchdog: startWatchdog(ctx, t), proxy: newProxy(t),
	}
	s.ledger = newSoakLedger(s.fault)
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("%s\n%s\nthe server's log ends:\n%s", s.report(), s.record.journal(), s.logEnd(8000))
		}
	})
	s.runzeo = newRunzeo(t, filepath.Join(dir, "zeo"))
	s.proxy.target = s.runzeo.address
	s.settings = soakSettings{zeo: freeAddress(t), admin: freeAddress(t), readPolicy: "round-robin", quorum: 1}
	for _, name := range natives {
		if err := os.MkdirAll(s.backendDir(name), 0o777); err != nil {
			t.Fatal(err)
		}
	}
	s.startRunzeo()
	s.mustServe()
	s.family = newSeededClientGroup(ctx, t, s.settings.zeo, soakPythons, seed)
	s.family.mixClients()
	s.family.think = 150 * time.Millisecond
	return s
}

// begin creates the objects and starts all clients.
func (s *soak) begin() {
	oids := soakOIDs(s.t, pythonOutput(s.ctx, s.t, "soak.py", "setup", s.settings.zeo, fmt.Sprint(soakWriters*soakFixed+soakCounters)))
	counters := oids[:soakCounters]
	var writers []*soakWriter
	for i := range soakWriters {
		writers = append(writers, s.newWriter(i, oids[soakCounters+i*soakFixed:][:soakFixed], counters))
	}
	s.watchdog.list(s)
	for _, w := range writers {
		s.workers.Go(w.run)
	}
	for i := range soakReaders {
		s.workers.Go(s.newReader(i, writers).run)
	}
	s.operator = s.client("operator", 0)
	s.workers.Go(s.followLog)
	s.workers.Go(func() {
		if err := s.stalls.watch(s.dir, s.rest.Load); err != nil {
			s.fault("the watch of the machine's stalls: %v", err)
		}
	})
	s.t.Cleanup(func() { // also runs if the test has failed
		s.rest.Store(true)
		s.workers.Wait()
	})
	s.family.startAll(s.ctx, s.t)
	s.watchdog.list(s)
	s.record.begin()
}

// client returns a connection to the server that is closed after the test.
func (s *soak) client(label string, cache int64) *zeoclient.Storage {
	s.t.Helper()
	c, err := zeoclient.Open(s.ctx, zeoclient.Options{
		Addresses: []string{s.settings.zeo}, Label: label, CacheBytes: cache,
		DialTimeout: 5 * time.Second, CallTimeout: 30 * time.Second,
	})
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { c.Close() })
	return c
}

// fault records a violated guarantee. It may be called from any goroutine.
func (s *soak) fault(format string, args ...any) {
	s.broken.Store(true)
	text := fmt.Sprintf(format, args...)
	s.record.note("BROKEN", "%s", text)
	s.t.Error(text)
}

// play injects faults until the time is up and, in a sufficiently long run, every kind has
// occurred.
func (s *soak) play() {
	end := time.Now().Add(s.length)
	var deck []soakAction
	for first := true; ; first = false {
		deck = append(deck[:0], soakActions()...)
		s.random.Shuffle(len(deck), func(i, j int) { deck[i], deck[j] = deck[j], deck[i] })
		for _, a := range deck {
			if time.Now().After(end) && (!first || s.length < soakAll) {
				return
			}
			if !first || s.faults[a.kind] == 0 {
				s.act(a)
			}
		}
	}
}

// act injects one kind of fault, and clears it.
func (s *soak) act(a soakAction) {
	s.check()
	needs := a.needs
	if s.faults[a.kind] == 0 && len(needs) > 0 {
		needs = soakBackends // otherwise the fault may have no effect
	}
	s.awaitInSync(needs...)
	s.faults[a.kind]++
	window := s.record.open(a.kind)
	a.do(s)
	s.awaitCommits(3)
	window.close()
	s.tidy()
}

// check stops the test at the first violation, because later events would only obscure it.
func (s *soak) check() {
	if s.broken.Load() {
		s.t.FailNow()
	}
	if s.ctx.Err() != nil {
		s.t.Fatal("the run takes too long")
	}
}

// hold keeps a fault active for a random time, while it processes the Python clients' events.
// Sometimes one of the other actions happens in between.
func (s *soak) hold(from, through time.Duration, others ...soakAction) {
	d := from + time.Duration(s.random.Int64N(int64(through-from)+1))
	if len(others) > 0 && s.random.IntN(2) == 0 {
		s.pause(d / 2)
		a := others[s.random.IntN(len(others))]
		s.faults[a.kind]++
		window := s.record.open(a.kind)
		a.do(s)
		s.pause(d / 2)
		window.close()
		return
	}
	s.pause(d)
}

// settle waits until the mirror has recovered without intervention.
func (s *soak) settle() {
	window := s.record.open("settle")
	s.awaitInSync(soakBackends...)
	s.awaitCommits(20)
	window.close()
	s.check()
}
