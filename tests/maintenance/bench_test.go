package maintenance

import (
	"cmp"
	"context"
	"math/rand/v2"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"runtime"
	"runtime/metrics"
	"runtime/pprof"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/storage"
)

func BenchmarkMaintenance(b *testing.B) {
	objects, err := strconv.Atoi(cmp.Or(os.Getenv("RAIDSTORAGE_OBJECTS"), "200000"))
	must(b, err)
	db := &database{dir: filepath.Join(b.TempDir(), "db"), objects: objects}
	defer db.remove(b)
	b.Run("fill", func(b *testing.B) { db.measure(b, generated, &db.copyTime, db.fill) })
	b.Run("verify", func(b *testing.B) { db.measure(b, filled, &db.cmpTime, db.verify) })
	b.Run("pack", func(b *testing.B) { db.measure(b, filled, &db.copyTime, db.pack) })
}

// stage is how far a database has come. Each operation continues with what the previous one has left.
type stage int

const (
	generated stage = iota
	filled
	packed
)

type database struct {
	dir               string
	objects           int
	mirror            *raidstorage.Mirror
	stage             stage
	packTime          storage.TID
	copyTime, cmpTime time.Duration // the baselines
}

func must(b *testing.B, err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}

func (db *database) remove(b *testing.B) {
	if db.mirror != nil {
		must(b, db.mirror.Close())
	}
	must(b, os.RemoveAll(db.dir))
}

// generate writes the first backend, measures the baselines with it, and opens the mirror.
func (db *database) generate(b *testing.B) {
	db.remove(b)
	must(b, os.Mkdir(db.dir, 0o700))
	first, second := filepath.Join(db.dir, "first.fs"), filepath.Join(db.dir, "second.fs")
	var err error
	db.packTime, err = writeSite(first, db.objects)
	must(b, err)
	db.copyTime = timeCommand(b, "cp", "--reflink=never", first, second) + timeCommand(b, "sync", second)
	db.cmpTime = timeCommand(b, "cmp", first, second)
	must(b, os.Remove(second))
	db.mirror, err = raidstorage.Open(b.Context(), raidstorage.Config{
		Membership: &raidstorage.MemoryRegister{}, AutoRecover: raidstorage.AutoRecoverOff,
		Backends: []raidstorage.Backend{
			filestorage.Backend("first", first, filestorage.Options{BlobDir: first + ".blobs"}),
			filestorage.Backend("second", second, filestorage.Options{BlobDir: second + ".blobs"}),
		},
	})
	must(b, err)
	db.stage = generated
}

func timeCommand(b *testing.B, name string, args ...string) time.Duration {
	began := time.Now()
	must(b, exec.CommandContext(b.Context(), name, args...).Run())
	return time.Since(began)
}

func (db *database) fill(b *testing.B) {
	must(b, db.mirror.Recover(b.Context(), "second"))
	db.stage = filled
}

func (db *database) verify(b *testing.B) {
	r, err := db.mirror.Verify(b.Context(), raidstorage.VerifyOptions{Blobs: true, Progress: func(raidstorage.VerifyProgress) {}})
	must(b, err)
	complete := len(r.Backends) == 2 && len(r.Unread) == 0 && r.Objects >= int64(db.objects) && r.References.Error == ""
	if !complete || r.Findings > 0 || r.References.Dangling > 0 {
		b.Fatalf("report: %+v, references: %+v", r, r.References)
	}
}

func (db *database) pack(b *testing.B) {
	must(b, db.mirror.Pack(b.Context(), storage.PackOptions{Through: db.packTime, GC: true}))
	db.stage = packed
}

// measure times an operation on a database in the given stage.
func (db *database) measure(b *testing.B, from stage, baseline *time.Duration, operation func(*testing.B)) {
	b.StopTimer()
	for range b.N {
		if db.mirror == nil || db.stage > from {
			db.generate(b)
		}
		if db.stage < from {
			db.fill(b)
		}
		db.observe(b, operation)
	}
	b.ReportMetric(baseline.Seconds(), "baseline-s")
	b.ReportMetric(b.Elapsed().Seconds()/float64(b.N)/baseline.Seconds(), "ratio")
}

// observe runs an operation, and reports its effect on the heap and on clients.
func (db *database) observe(b *testing.B, operation func(*testing.B)) {
	runtime.GC()
	if dir := os.Getenv("RAIDSTORAGE_PROFILES"); dir != "" {
		f, err := os.Create(filepath.Join(dir, path.Base(b.Name())+".prof"))
		must(b, err)
		defer f.Close()
		must(b, pprof.StartCPUProfile(f))
		defer pprof.StopCPUProfile()
	}
	running, stop := context.WithCancel(b.Context())
	var observers sync.WaitGroup
	var heap uint64
	var commits, loads []time.Duration
	observers.Go(func() { heap = peakHeap(running) })
	if os.Getenv("RAIDSTORAGE_CLIENTS") != "" {
		observers.Go(func() { commits = latencies(running, b, 50*time.Millisecond, db.commit) })
		observers.Go(func() { loads = latencies(running, b, time.Millisecond, db.load) })
	}
	defer func() {
		stop()
		observers.Wait()
		b.ReportMetric(float64(heap)/float64(db.objects), "peak-heap-B/object")
		if len(commits) > 0 && len(loads) > 0 {
			b.ReportMetric(slices.Max(commits).Seconds()*1e3, "max-commit-ms")
			b.ReportMetric(loads[len(loads)/2].Seconds()*1e3, "p50-load-ms")
			b.ReportMetric(loads[len(loads)*99/100].Seconds()*1e3, "p99-load-ms")
		}
	}()
	b.StartTimer()
	operation(b)
	b.StopTimer()
}

// peakHeap returns the largest size of the heap, with the indexes and uncollected garbage.
func peakHeap(running context.Context) (peak uint64) {
	sample := []metrics.Sample{{Name: "/memory/classes/heap/objects:bytes"}}
	for backoff.Sleep(running, 10*time.Millisecond) == nil {
		metrics.Read(sample)
		peak = max(peak, sample[0].Value.Uint64())
	}
	return peak
}

// latencies repeats call, and returns its sorted durations. They count from the time at which the call was
// due, so they include the wait for a processor.
func latencies(running context.Context, b *testing.B, pause time.Duration, call func(context.Context) error) (all []time.Duration) {
	for began := time.Now(); backoff.Sleep(running, pause) == nil; began = time.Now() {
		if err := call(b.Context()); err != nil {
			b.Error(err)
			break
		}
		all = append(all, time.Since(began)-pause)
	}
	slices.Sort(all)
	return all
}

func (db *database) commit(ctx context.Context) error {
	const part = 1
	rev, err := db.mirror.LoadBefore(ctx, part, storage.MaxTID)
	if err == nil {
		_, err = storage.Update(ctx, db.mirror, storage.Meta{}, func(txn storage.Txn) error { return txn.Store(ctx, part, rev.Serial, rev.Data) })
	}
	return err
}

func (db *database) load(ctx context.Context) error {
	_, err := db.mirror.LoadBefore(ctx, storage.OID(rand.IntN(db.objects)), storage.MaxTID)
	if errtype.Is[*storage.NotFoundError](err) { // garbage
		return nil
	}
	return err
}
