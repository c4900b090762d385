//go:build linux

package maintenance

import (
	"cmp"
	"context"
	"fmt"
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
	"github.com/zeoraid/raidstorage/internal/testkit/disktest"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

func BenchmarkMaintenance(b *testing.B) {
	objects, err := strconv.Atoi(cmp.Or(os.Getenv("RAIDSTORAGE_OBJECTS"), "200000"))
	testutil.Must(b, err)
	db := &database{dirs: make(map[string]string), objects: objects, uncached: os.Getenv("RAIDSTORAGE_UNCACHED") != ""}
	for _, name := range []string{"first", "second"} {
		disk := b.TempDir()
		if os.Getenv("RAIDSTORAGE_SLOW_DISKS") != "" {
			disk = disktest.NewSlow(b, 1<<30+1000*int64(objects)).Dir
		}
		db.dirs[name] = filepath.Join(disk, name)
	}
	defer db.remove(b)
	b.Run("first-day", func(b *testing.B) { db.measure(b, unsummed, db.copyTime, db.firstDay) })
	b.Run("refill", func(b *testing.B) { db.measure(b, summed, db.copyTime, db.fill) })
	b.Run("verify", func(b *testing.B) { db.measure(b, filled, db.cmpTime, db.verify) })
	b.Run("pack", func(b *testing.B) { db.measure(b, filled, db.copyTime, db.pack) })
}

// stage is how far a database has come. Each operation continues with what the previous one has left.
type stage int

const (
	unsummed stage = iota // the second backend is empty, and the first has no block sums
	summed                // the second backend is empty
	filled
	packed
)

type database struct {
	dirs     map[string]string // by backend
	objects  int
	uncached bool
	mirror   *raidstorage.Mirror
	stage    stage
	size     int64         // of the generated file
	copied   time.Duration // the result of copyTime, if no operation has run since
	inSync   time.Duration // the part of all first days until the second backend has joined
}

func (db *database) remove(b *testing.B) {
	if db.mirror != nil {
		testutil.Must(b, db.mirror.Close())
	}
	for _, dir := range db.dirs {
		testutil.Must(b, os.RemoveAll(dir))
	}
}

func (db *database) file(name string) string { return filepath.Join(db.dirs[name], "Data.fs") }

// generate writes the first backend and opens the mirror. It returns false if it was only to prepare the file.
func (db *database) generate(b *testing.B, to stage) bool {
	db.remove(b)
	cfg := raidstorage.Config{Membership: &raidstorage.MemoryRegister{}, AutoRecover: raidstorage.AutoRecoverOff}
	for _, name := range []string{"first", "second"} {
		cfg.Backends = append(cfg.Backends, filestorage.Backend(name, db.file(name), filestorage.Options{BlobDir: filepath.Join(db.dirs[name], "blobs")}))
	}
	testutil.Must(b, os.MkdirAll(db.dirs["second"], 0o700))
	if !mirrorfixture.Generate(b, fmt.Sprint("maintenance-", db.objects, "-", to == summed), db.dirs["first"], func() {
		if testutil.Must(b, writeSite(db.file("first"), db.objects)); to == summed {
			mirrorfixture.Adopt(b, cfg.Backends[0])
		}
	}) {
		return false
	}
	info, err := os.Stat(db.file("first"))
	testutil.Must(b, err)
	db.mirror, err = raidstorage.Open(b.Context(), cfg)
	testutil.Must(b, err)
	db.stage, db.size = to, info.Size()
	return true
}

// reach brings the database to a stage. It returns false if generate does.
func (db *database) reach(b *testing.B, to stage) bool {
	if db.stage == filled && to == summed {
		testutil.Must(b, db.mirror.Disable(b.Context(), "second", "refill"))
		testutil.Must(b, os.RemoveAll(db.dirs["second"]))
		testutil.Must(b, os.Mkdir(db.dirs["second"], 0o700))
		db.stage = summed
	}
	if (db.mirror == nil || db.stage > to) && !db.generate(b, min(to, summed)) {
		return false
	}
	if db.stage < to {
		db.fill(b)
	}
	return true
}

// sources returns the files that an operation reads.
func (db *database) sources() []string {
	if db.stage < filled {
		return []string{db.file("first")}
	}
	return []string{db.file("first"), db.file("second")}
}

// prepareCache gives an operation and its baseline the same conditions for reading the files, until done is called.
func (db *database) prepareCache(b *testing.B, paths ...string) (done func()) {
	timeCommand(b, "sync")
	if db.uncached {
		return keepUncached(b, paths...)
	}
	timeCommand(b, "cat", paths...)
	return func() {}
}

// copyTime measures a copy of the unpacked file to the disk of the second backend.
func (db *database) copyTime(b *testing.B) time.Duration {
	if db.copied > 0 {
		return db.copied
	}
	from, to := db.file("first"), db.dirs["second"]+".copy"
	if db.stage == packed {
		from += ".old"
		testutil.Must(b, os.Remove(db.file("second")+".old")) // makes room
	}
	defer db.prepareCache(b, from)()
	defer os.Remove(to)
	db.copied = timeCommand(b, "cp", "--reflink=never", from, to) + timeCommand(b, "sync", to)
	return db.copied
}

// cmpTime measures a comparison of the files, which may differ in later commits.
func (db *database) cmpTime(b *testing.B) time.Duration {
	defer db.prepareCache(b, db.sources()...)()
	return timeCommand(b, "cmp", "-n", fmt.Sprint(db.size), db.file("first"), db.file("second"))
}

func timeCommand(b *testing.B, name string, args ...string) time.Duration {
	began := time.Now()
	testutil.Must(b, exec.CommandContext(b.Context(), name, args...).Run())
	return time.Since(began)
}

func (db *database) firstDay(b *testing.B) {
	began := time.Now()
	db.fill(b)
	db.inSync += time.Since(began)
	ctx, cancel := context.WithTimeout(b.Context(), time.Minute+10*time.Since(began))
	defer cancel()
	unchecked := func(s raidstorage.BackendStatus) bool { return s.Checked == nil || *s.Checked < 1 }
	for slices.ContainsFunc(db.mirror.Status().Backends, unchecked) {
		testutil.Must(b, backoff.Sleep(ctx, 10*time.Millisecond))
	}
}

func (db *database) fill(b *testing.B) {
	testutil.Must(b, db.mirror.Recover(b.Context(), "second"))
	db.stage = filled
}

func (db *database) verify(b *testing.B) {
	r, err := db.mirror.Verify(b.Context(), raidstorage.VerifyOptions{Blobs: true, Progress: func(raidstorage.VerifyProgress) {}})
	testutil.Must(b, err)
	complete := len(r.Backends) == 2 && len(r.Unread) == 0 && r.Objects >= int64(db.objects) && r.References.Error == ""
	if !complete || r.Findings > 0 || r.References.Dangling > 0 {
		b.Fatalf("report: %+v, references: %+v", r, r.References)
	}
}

func (db *database) pack(b *testing.B) {
	testutil.Must(b,
		db.mirror.Pack(b.Context(), storage.PackOptions{Through: tidOfItem(db.objects / (partsPerItem + 1) * 3 / 4), GC: true}))
	db.stage = packed
}

// measure times an operation on a database in the given stage, between two runs of its baseline.
func (db *database) measure(b *testing.B, from stage, baseline func(*testing.B) time.Duration, operation func(*testing.B)) {
	b.StopTimer()
	var before, after time.Duration
	db.inSync = 0
	for range b.N {
		if !db.reach(b, from) {
			return
		}
		before += baseline(b)
		db.observe(b, operation)
		db.copied = 0
		after += baseline(b)
	}
	b.ReportMetric(before.Seconds()/float64(b.N), "baseline-before-s")
	b.ReportMetric(after.Seconds()/float64(b.N), "baseline-after-s")
	b.ReportMetric(2*b.Elapsed().Seconds()/(before+after).Seconds(), "ratio")
	if db.inSync > 0 {
		b.ReportMetric(db.inSync.Seconds()/float64(b.N), "in-sync-s")
		b.ReportMetric(2*db.inSync.Seconds()/(before+after).Seconds(), "in-sync-ratio")
	}
}

// observe runs an operation, and reports its effect on the heap and on clients.
func (db *database) observe(b *testing.B, operation func(*testing.B)) {
	defer db.prepareCache(b, db.sources()...)()
	runtime.GC()
	if dir := os.Getenv("RAIDSTORAGE_PROFILES"); dir != "" {
		f, err := os.Create(filepath.Join(dir, path.Base(b.Name())+".prof"))
		testutil.Must(b, err)
		defer f.Close()
		testutil.Must(b, pprof.StartCPUProfile(f))
		defer pprof.StopCPUProfile()
	}
	running, stop := context.WithCancel(b.Context())
	var observers sync.WaitGroup
	var heap uint64
	var commits, loads []time.Duration
	observers.Go(func() { heap = peakHeap(running) })
	if os.Getenv("RAIDSTORAGE_CLIENTS") != "" {
		observers.Go(func() { commits = latencies(running, b, 50*time.Millisecond, db.commit) })
		pause := time.Millisecond
		if db.uncached { // each load then reads 128 KiB from the disk, which the baseline has to itself
			pause = 20 * time.Millisecond
		}
		observers.Go(func() { loads = latencies(running, b, pause, db.load) })
	}
	defer func() {
		stop()
		observers.Wait()
		b.ReportMetric(float64(heap)/float64(db.objects), "peak-heap-B/object")
		if len(commits) > 0 && len(loads) > 0 {
			b.ReportMetric(commits[len(commits)/2].Seconds()*1e3, "p50-commit-ms")
			b.ReportMetric(commits[len(commits)*9/10].Seconds()*1e3, "p90-commit-ms")
			b.ReportMetric(mean(commits).Seconds()*1e3, "mean-commit-ms")
			b.ReportMetric(slices.Max(commits).Seconds()*1e3, "max-commit-ms")
			b.ReportMetric(loads[len(loads)/2].Seconds()*1e3, "p50-load-ms")
			b.ReportMetric(loads[len(loads)*99/100].Seconds()*1e3, "p99-load-ms")
		}
	}()
	defer usageSoFar(b).reportSince(b, db.size)
	b.StartTimer()
	operation(b)
	b.StopTimer()
}

func mean(all []time.Duration) (sum time.Duration) {
	for _, d := range all {
		sum += d
	}
	return sum / time.Duration(len(all))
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
