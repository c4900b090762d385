package histories_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// TestPropertyProtection mixes the ways in which data arrives in a mirror with the things that operators and
// other programs do to its files, and applies protOracles after every step. The default sample has each of
// protSteps at least once.
func TestPropertyProtection(t *testing.T) {
	t.Parallel()
	count, first := seeded.Histories(t, "RAIDSTORAGE_HISTORIES", protRound())
	protPlay(t, count, first, func(r *protRun) protHosts { return protOneHost{r} })
}

// TestPropertyProtectionInACluster plays the same histories with each backend on a host of its own. It
// plays a tenth of RAIDSTORAGE_HISTORIES.
func TestPropertyProtectionInACluster(t *testing.T) {
	t.Parallel()
	const share = 10
	count, first := seeded.Histories(t, "RAIDSTORAGE_HISTORIES", share*seeded.Size(3, protRound()))
	protPlay(t, (count+share-1)/share, first, newProtCluster)
}

// protOracles are applied in this order after every step.
var protOracles = []struct {
	name  string
	check func(*protRun)
}{
	{"backup", (*protRun).checkBackup},
	{"protection", (*protRun).checkProtection},
	{"conservation", (*protRun).checkConservation},
}

// A history has protDealt steps that its seed takes from protSteps in turn, and protDrawn random ones. Many
// more would retire a backend for its repairs.
const protDealt, protDrawn = 2, 2

// protTimeout limits the simulated time of a history, apart from its pauses.
const protTimeout = 30 * time.Minute

// protRound returns the number of consecutive seeds that are dealt every step.
func protRound() uint64 { return uint64(len(protSteps)+protDealt-1) / protDealt }

func protPlay(t *testing.T, count, first uint64, hosts func(*protRun) protHosts) {
	if seed, replay := seeded.Env(t, "RAIDSTORAGE_SEED"); replay {
		count, first = 1, seed
	}
	const maxFailures = 20
	var (
		dir            = testutil.MemoryDir(t)
		totals         rotTotals
		restores       protRestores
		next, failures atomic.Uint64
		workers        sync.WaitGroup
	)
	for worker := range runtime.GOMAXPROCS(0) {
		workers.Go(func() {
			t.Run(fmt.Sprint("worker ", worker), func(t *testing.T) {
				for n := next.Add(1); n <= count && failures.Load() < maxFailures; n = next.Add(1) {
					r := &protRun{rotRun: rotRun{seed: first + n - 1, dir: filepath.Join(dir, fmt.Sprint(n)), totals: &totals}, restores: &restores}
					r.hosts = hosts(r)
					if r.run(t); r.err != nil {
						failures.Add(1)
						defer t.Errorf("RAIDSTORAGE_SEED=%d: %s: %v\n%s", r.seed, r.doing, r.err, strings.Join(r.soFar(), "\n"))
					}
				}
			})
		})
	}
	workers.Wait()
	t.Logf("%d histories from RAIDSTORAGE_SEED=%d on: %d rounds of flipped bits, of which %d needed a resync",
		min(count, next.Load()), first, totals.damages.Load(), totals.departures.Load())
	fromDir, fromS3 := restores.dir.Load(), restores.s3.Load()
	t.Logf("healthy backups were restored %d times from a directory, and %d times from S3", fromDir, fromS3)
	if count >= 10 && min(fromDir, fromS3) < count/2 {
		t.Error("too few backups were restored")
	}
	if count >= 10 && totals.departures.Load() > totals.damages.Load()/10 {
		t.Error("too few faults were repaired in place")
	}
}

// protRun is one history. It has the model, the commits and the readers of a rotRun, but starts and stops
// the mirror itself, so it must not use the methods of rotRun that do.
type protRun struct {
	rotRun
	doing    string // the current step or oracle
	hosts    protHosts
	follower string      // the one of names that is asynchronous, or ""
	backup   *protBackup // nil if the mirror has none
	restores *protRestores
	deadline *time.Timer // cancels ctx
	placed   []protPlaced
	dirs     int // made by tempDir
}

func (r *protRun) run(t *testing.T) {
	defer os.RemoveAll(r.dir)
	dog := time.AfterFunc(4*propHistoryTimeout, func() {
		panic(fmt.Sprintf("RAIDSTORAGE_SEED=%d hangs after\n%s", r.seed, strings.Join(propHead(r.soFar()), "\n")))
	})
	defer dog.Stop()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		r.deadline = time.AfterFunc(protTimeout, cancel)
		defer func() {
			if p := recover(); p != nil && p != (rotAbort{}) {
				panic(p)
			}
			if err := r.shutDown(); err != nil {
				r.failf("close: %v", err)
			}
			if r.model != nil {
				r.model.Close()
			}
		}()
		r.ctx, r.rng = ctx, rand.New(rand.NewPCG(r.seed, 0x9707))
		r.play()
	})
}

func (r *protRun) play() {
	r.doing = "the first start"
	r.setUp()
	for _, step := range r.plan() {
		r.doing = step.name
		r.note("STEP: %s", step.name)
		step.do(r)
		for _, oracle := range protOracles {
			r.doing = oracle.name + " after " + step.name
			r.note("ORACLE: %s", oracle.name)
			oracle.check(r)
		}
	}
	r.doing = "backup after the last repair"
	r.checkBackup()
}

func (r *protRun) plan() (steps []protStep) {
	for i := range uint64(protDealt) {
		steps = append(steps, protSteps[(r.seed+i*protRound())%uint64(len(protSteps))])
	}
	for range protDrawn {
		steps = append(steps, protPick(r, protSteps...))
	}
	r.rng.Shuffle(len(steps), func(i, j int) { steps[i], steps[j] = steps[j], steps[i] })
	return steps
}

// setUp starts a mirror with some data, which another program may have written.
func (r *protRun) setUp() {
	r.names = protPick(r, []string{"a", "b"}, []string{"a", "b"}, []string{"a", "b", "c"})
	if len(r.names) == 3 && r.oneIn(2) {
		r.follower = "c"
	}
	r.scale = protPick(r, 30, 300, 300, 2000)
	r.opts = filestorage.Options{PackDropOld: r.oneIn(2), Logger: r.logger()}
	r.cfg = raidstorage.Config{
		TempDir: r.dir, Logger: r.opts.Logger, CacheBytes: protPick[int64](r, -1, -1, 1<<20),
		Scrub: raidstorage.Scrub{Interval: protPick(r, 0, 30*24*time.Hour)},
	}
	for _, name := range r.names {
		r.must("mkdir", os.MkdirAll(r.home(name), 0o700))
	}
	r.openModel()
	if !r.oneIn(5) || r.seed <= protRound() { // some steps of the default sample prove nothing without it
		r.backup = r.newBackup()
	}
	if inherited := r.oneIn(3); inherited {
		r.elsewhere(func(all ...raidstorage.Storage) { r.commit(4+r.rng.IntN(8), all...) })
		r.start()
	} else {
		r.start()
		r.commit(4+r.rng.IntN(8), r.m)
	}
	r.awaitHealth()
}

func protPick[T any](r *protRun, from ...T) T { return rotPick(&r.rotRun, from...) }
