package histories_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/disk/turns"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storagetest"
)

// TestPropertyRot damages one file backend of a mirror at a time. Every read must succeed with the result
// of a model: an undamaged file without checked reads that got the same commits and packs. In the end
// each backend alone must equal the model. An undamaged backend must report no checksum error. Most histories then
// damage all backends alike, after which no reader may get wrong bytes.
func TestPropertyRot(t *testing.T) {
	t.Parallel()
	count, first := seeded.Histories(t, "RAIDSTORAGE_HISTORIES", seeded.Size(10, 40))
	seed, replay := seeded.Env(t, "RAIDSTORAGE_SEED")
	if replay {
		count, first = 1, seed
	}
	const maxFailures = 20
	var (
		dir            = testutil.MemoryDir(t)
		totals         rotTotals
		next, failures atomic.Uint64
		workers        sync.WaitGroup
	)
	for worker := range runtime.GOMAXPROCS(0) {
		workers.Go(func() {
			t.Run(fmt.Sprint("worker ", worker), func(t *testing.T) {
				for n := next.Add(1); n <= count && failures.Load() < maxFailures; n = next.Add(1) {
					r := &rotRun{seed: first + n - 1, dir: filepath.Join(dir, fmt.Sprint(n)), totals: &totals}
					if r.run(t); r.err != nil {
						failures.Add(1)
						defer t.Errorf("RAIDSTORAGE_SEED=%d: %v\n%s", r.seed, r.err, strings.Join(r.soFar(), "\n"))
					}
				}
			})
		})
	}
	workers.Wait()
	t.Logf("%d histories from RAIDSTORAGE_SEED=%d on: %d faults, %d repairs, %d backends left the mirror",
		min(count, next.Load()), first, totals.damages.Load(), totals.repairs.Load(), totals.departures.Load())
	// Resyncs alone would also make the copies identical.
	if count >= 10 && totals.departures.Load() > totals.damages.Load()/5 {
		t.Error("too few faults were repaired in place")
	}
	if count >= 10 && totals.refusals.Load() == 0 {
		t.Error("no load has met damage on every backend")
	}
}

type rotTotals struct{ damages, repairs, departures, refusals atomic.Int64 }

// rotRun is one history.
type rotRun struct {
	propTrace
	seed   uint64
	dir    string
	totals *rotTotals

	ctx      context.Context
	rng      *rand.Rand
	cfg      raidstorage.Config
	opts     filestorage.Options
	m        *raidstorage.Mirror // nil while it is stopped
	names    []string            // of the backends
	model    *filestorage.Storage
	modelLog []storagetest.LogTransaction // cached; nil after a change
	tids     []raidstorage.TID            // of the commits since the last pack time
	scale    int                          // the typical size of a record

	badSectors bool            // whether the backends read through rotDisk
	slowPeers  bool            // whether they search for copies through rotSlowPeers
	victim     string          // the backend that may have damage now
	suspects   map[string]bool // the victims since the mirror was opened
}

// rotAbort is the panic that ends a history at its first violation.
type rotAbort struct{}

func (r *rotRun) fatalf(format string, args ...any) {
	r.failf(format, args...)
	panic(rotAbort{})
}

func (r *rotRun) must(what string, err error) {
	if err != nil {
		r.fatalf("%s: %v", what, err)
	}
}

func (r *rotRun) oneIn(n int) bool { return r.rng.IntN(n) == 0 }

func rotPick[T any](r *rotRun, from ...T) T { return from[r.rng.IntN(len(from))] }

func (r *rotRun) run(t *testing.T) {
	defer os.RemoveAll(r.dir)
	dog := time.AfterFunc(4*propHistoryTimeout, func() { // each failing search for a block takes up to seconds
		debug.SetTraceback("all")
		panic(fmt.Sprintf("RAIDSTORAGE_SEED=%d hangs after\n%s", r.seed, strings.Join(propHead(r.soFar()), "\n")))
	})
	defer dog.Stop()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()
		defer func() {
			if p := recover(); p != nil && p != (rotAbort{}) {
				panic(p)
			}
			if r.m != nil {
				r.m.Close()
			}
		}()
		r.ctx, r.rng = ctx, rand.New(rand.NewPCG(r.seed, 0x707))
		r.play()
	})
}

func (r *rotRun) play() {
	r.setUp()
	defer r.model.Close()
	if inherited := !r.oneIn(3); inherited {
		r.commitElsewhere(4 + r.rng.IntN(12))
		if r.oneIn(8) {
			r.damageBeforeAdoption()
			return
		}
		r.start()
		r.adopt()
	} else {
		r.start()
		r.commit(4+r.rng.IntN(12), r.m)
	}
	harmless := r.oneIn(8)
	for range rotPick(r, 1, 1, 2) {
		for range r.rng.IntN(3) {
			rotPick(r, r.work, r.work, r.pack, r.fill, r.restart, r.crash, r.powerCut, r.foreignAppend, r.foreignPack, r.damageSums)()
		}
		if len(r.tids)%3 == 0 {
			r.loseState()
		}
		if !harmless {
			r.damage()
		}
		for range r.rng.IntN(3) {
			rotPick(r, r.work, r.work, r.undo, r.pack, r.pack, r.fill, r.restart, r.crash)()
		}
		r.readAll()
		r.settle()
	}
	r.stop()
	for _, name := range r.names {
		r.checkAlone(name)
	}
	if r.seed%3 != 0 {
		r.damageEverywhere()
	}
}

func (r *rotRun) setUp() {
	r.names = []string{"a", "b"}
	r.scale, r.badSectors = rotPick(r, 30, 300, 300, 2000), r.oneIn(4)
	r.opts = filestorage.Options{SaveIndexAfter: rotPick[int64](r, 0, 0, 5000), PackDropOld: r.oneIn(2), Logger: r.logger()}
	r.cfg = raidstorage.Config{
		StateDir: filepath.Join(r.dir, "state"), TempDir: r.dir, Logger: r.opts.Logger, RetryMin: 20 * time.Second,
		ReadPolicy: rotPick(r, raidstorage.RoundRobin, raidstorage.PrimaryFirst), CacheBytes: rotPick[int64](r, -1, -1, 1<<20),
	}
	for _, name := range r.names {
		r.must("mkdir", os.MkdirAll(filepath.Join(r.dir, name), 0o700))
	}
	var err error
	r.model, err = filestorage.Open(r.ctx, r.file(""), filestorage.Options{BlobDir: r.blobDir(""), Durability: filestorage.NoSync, PackDropOld: true})
	r.must("open the model", err)
}

func (r *rotRun) file(name string) string     { return filepath.Join(r.dir, name, "Data.fs") }
func (r *rotRun) blobDir(name string) string  { return filepath.Join(r.dir, name, "blobs") }
func (r *rotRun) logSums(name string) string  { return r.file(name) + ".sums" }
func (r *rotRun) blobSums(name string) string { return r.file(name) + ".blobsums" }

func (r *rotRun) backend(name string) raidstorage.Backend {
	opts := r.opts
	opts.BlobDir = r.blobDir(name)
	b := filestorage.Backend(name, r.file(name), opts)
	b.Open = func(ctx context.Context) (raidstorage.Storage, error) { // without the costly check of the mounts
		if r.slowPeers {
			ctx = openargs.WithPeers(ctx, rotSlowPeers{openargs.Of(ctx).Peers})
		}
		if r.badSectors {
			ctx = openargs.WithPeers(ctx, rotDisk{openargs.Of(ctx).Peers})
		}
		if r.seed%2 == 1 { // jobs then read in other ways, to take turns with clients
			ctx = openargs.With(ctx, func(a *openargs.Args) { a.Disks = &turns.Disks{Latency: time.Millisecond} })
		}
		s, err := filestorage.Open(ctx, r.file(name), opts)
		if err != nil {
			return nil, err
		}
		return s, nil
	}
	return b
}

func (r *rotRun) tryStart() (err error) {
	r.note("start")
	cfg := r.cfg
	for _, name := range r.names {
		cfg.Backends = append(cfg.Backends, r.backend(name))
	}
	r.suspects = map[string]bool{r.victim: true}
	r.m, err = raidstorage.Open(r.ctx, cfg)
	return err
}

func (r *rotRun) start() {
	r.must("start", r.tryStart())
	if r.victim == "" {
		r.awaitOptimal()
	}
}

func (r *rotRun) awaitOptimal() {
	ctx, cancel := context.WithTimeout(r.ctx, time.Minute)
	defer cancel()
	if err := r.m.WaitFor(ctx, raidstorage.Optimal); err != nil {
		r.fatalf("the mirror does not become optimal: %s", r.m.Status().Reason)
	}
}

func (r *rotRun) stop() {
	r.note("stop")
	status := r.m.Status()
	for _, b := range status.Backends {
		c := b.Counters
		r.totals.repairs.Add(c.Repairs)
		r.totals.departures.Add(min(c.Faults, 1))
		if !r.suspects[b.Name] && c.ChecksumErrors+c.Repairs+c.Faults > 0 {
			r.fatalf("false alarm about %s: %+v", b.Name, c)
		}
	}
	if r.victim == "" {
		r.wantNoWarning()
	}
	r.must("close", r.m.Close())
	r.m = nil
}

func (r *rotRun) wantNoWarning() {
	for _, w := range r.m.Status().Warnings {
		r.fatalf("warning without damage: %+v", w)
	}
}

// adopt waits until the scrub that starts by itself has given sums to all data.
func (r *rotRun) adopt() {
	r.note("await the adoption")
	if !testutil.Poll(r.ctx, time.Second, func() bool {
		s := r.m.Status()
		return s.Scrub != nil && s.Scrub.Runs > 0 &&
			!slices.ContainsFunc(s.Backends, func(b raidstorage.BackendStatus) bool { return b.Checked == nil || *b.Checked < 1 })
	}) {
		r.fatalf("the data is not adopted; scrub: %+v", r.m.Status().Scrub)
	}
}

// settle finds the damage that no reader has met. It does not ask for repairs, so only sums can decide.
func (r *rotRun) settle() {
	r.note("verify")
	for attempt := 0; ; attempt++ {
		r.awaitOptimal()
		report, err := r.m.Verify(r.ctx, raidstorage.VerifyOptions{Blobs: true, NoReferences: true})
		left := slices.ContainsFunc(report.Listed, func(f raidstorage.Finding) bool { return !f.Repaired || f.Backend != r.victim })
		if err == nil && !left && len(report.Unread) == 0 && len(report.Backends) == len(r.names) {
			break
		}
		if r.victim == "" || attempt == 2 {
			r.fatalf("verification: %v, findings %v, unread %v", err, report.Listed, report.Unread)
		}
		r.note("await a resync after %v, %v", err, report.Listed)
		ctx, cancel := context.WithTimeout(r.ctx, 10*time.Second)
		testutil.Poll(ctx, time.Second, func() bool { return r.m.Status().Condition != raidstorage.Optimal })
		cancel()
	}
	r.victim = ""
	synctest.Wait()
	r.wantNoWarning()
}
