//go:build compare

package storage_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/bbolt"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// This file measures View and Transact on a mirror of two files, in turn with bbolt on one file. Both
// make each commit durable before they return. docs/reference/performance.md has the results.
//
//	go test -tags compare -count 1 -v ./storage -run SpeedOf

const (
	speedRounds  = 9
	speedObjects = 100_000
	speedBytes   = 200
)

// database is one side of a comparison.
type database interface {
	// read gets a copy of each key, in one transaction.
	read(keys []uint64) error
	// load writes n new keys from first on, in one transaction.
	load(first, n uint64, value []byte) error
	// increment adds 1 to the number at the start of a value.
	increment(key uint64) error
}

type mirrorSide struct {
	t *testing.T
	s storage.Storage
}

func newMirrorSide(t *testing.T) mirrorSide { return newMirrorSideWithCache(t, 0) }

func newMirrorSideWithCache(t *testing.T, cacheBytes int64) mirrorSide {
	dir := t.TempDir()
	m, err := raidstorage.Open(t.Context(), raidstorage.Config{StateDir: dir + "/state", CacheBytes: cacheBytes, Backends: []storage.Backend{
		filestorage.Backend("a", dir+"/a.fs", filestorage.Options{}),
		filestorage.Backend("b", dir+"/b.fs", filestorage.Options{}),
	}})
	testutil.Must(t, err)
	t.Cleanup(func() { m.Close() })
	return mirrorSide{t, m}
}

func (m mirrorSide) read(keys []uint64) error {
	return storage.View(m.t.Context(), m.s, func(tx *storage.Tx) (err error) {
		for i := 0; i < len(keys) && err == nil; i++ {
			_, err = tx.Get(storage.OID(keys[i]))
		}
		return err
	})
}

func (m mirrorSide) load(first, n uint64, value []byte) error {
	_, err := storage.Transact(m.t.Context(), m.s, storage.Meta{}, func(tx *storage.Tx) (err error) {
		for key := first; key < first+n && err == nil; key++ {
			err = tx.Put(storage.OID(key), value)
		}
		return err
	})
	return err
}

func (m mirrorSide) increment(key uint64) error {
	_, err := storage.Transact(m.t.Context(), m.s, storage.Meta{}, func(tx *storage.Tx) error {
		value, err := tx.Get(storage.OID(key))
		if err != nil {
			return err
		}
		return tx.Put(storage.OID(key), incremented(value))
	})
	return err
}

func incremented(value []byte) []byte {
	binary.BigEndian.PutUint64(value, binary.BigEndian.Uint64(value)+1)
	return value
}

// creatingSide lets the storage choose the keys of a load.
type creatingSide struct{ mirrorSide }

func (c creatingSide) load(_, n uint64, value []byte) error {
	_, err := storage.Transact(c.t.Context(), c.s, storage.Meta{}, func(tx *storage.Tx) (err error) {
		for i := uint64(0); i < n && err == nil; i++ {
			_, err = tx.Create(value)
		}
		return err
	})
	return err
}

type boltSide struct{ db *bbolt.DB }

const boltBucket = "objects"

func newBoltSide(t *testing.T) boltSide {
	db, err := bbolt.Open(t.TempDir()+"/bolt.db", 0o600, nil)
	testutil.Must(t, err)
	t.Cleanup(func() { db.Close() })
	testutil.Must(t, db.Update(func(tx *bbolt.Tx) error { _, err := tx.CreateBucket([]byte(boltBucket)); return err }))
	return boltSide{db}
}

func boltKey(key uint64) []byte { return binary.BigEndian.AppendUint64(make([]byte, 0, 8), key) }

func (b boltSide) read(keys []uint64) error {
	return b.db.View(func(tx *bbolt.Tx) error {
		bucket := tx.Bucket([]byte(boltBucket))
		for _, key := range keys {
			if bytes.Clone(bucket.Get(boltKey(key))) == nil {
				return &storage.NotFoundError{OID: storage.OID(key)}
			}
		}
		return nil
	})
}

func (b boltSide) load(first, n uint64, value []byte) error {
	return b.db.Update(func(tx *bbolt.Tx) (err error) {
		bucket := tx.Bucket([]byte(boltBucket))
		for key := first; key < first+n && err == nil; key++ {
			err = bucket.Put(boltKey(key), value)
		}
		return err
	})
}

func (b boltSide) increment(key uint64) error {
	return b.db.Update(func(tx *bbolt.Tx) error {
		bucket := tx.Bucket([]byte(boltBucket))
		return bucket.Put(boltKey(key), incremented(bytes.Clone(bucket.Get(boltKey(key)))))
	})
}

// compareTimes runs ours and theirs in turn, and logs the medians of their results and of the ratios.
func compareTimes(t *testing.T, ours, theirs func() time.Duration) {
	var a, b []time.Duration
	var ratios []float64
	for i := range speedRounds {
		if i%2 == 0 {
			a, b = append(a, ours()), append(b, theirs())
		} else {
			b, a = append(b, theirs()), append(a, ours())
		}
		ratios = append(ratios, float64(a[i])/float64(b[i]))
	}
	slices.Sort(a)
	slices.Sort(b)
	slices.Sort(ratios)
	const median = speedRounds / 2
	t.Logf("%v against %v: %.2f of the time (%.2f to %.2f), %.2f of the rate",
		a[median], b[median], ratios[median], ratios[0], ratios[speedRounds-1], 1/ratios[median])
}

func compareSides(t *testing.T, name string, ours, theirs database, measure func(*testing.T, database) time.Duration) {
	t.Run(name, func(t *testing.T) {
		compareTimes(t, func() time.Duration { return measure(t, ours) }, func() time.Duration { return measure(t, theirs) })
	})
}

// timeEach calls step for 0, size, 2*size and so on, and returns the time for each of total items.
func timeEach(t *testing.T, total, size int, step func(first int) error) time.Duration {
	start := time.Now()
	for first := 0; first < total; first += size {
		if err := step(first); err != nil {
			t.Fatal(err)
		}
	}
	return time.Since(start) / time.Duration(total)
}

// fillForReads loads the objects into each side, and returns their keys in random order.
func fillForReads(t *testing.T, sides ...database) []uint64 {
	for _, db := range sides {
		testutil.Must(t, db.load(0, speedObjects, make([]byte, speedBytes)))
	}
	keys := make([]uint64, speedObjects)
	for i, key := range rand.New(rand.NewPCG(1, 2)).Perm(speedObjects) {
		keys[i] = uint64(key)
	}
	return keys
}

func inViewsOf(size int, keys []uint64) func(*testing.T, database) time.Duration {
	return func(t *testing.T, db database) time.Duration {
		return timeEach(t, len(keys), size, func(first int) error { return db.read(keys[first : first+size]) })
	}
}

// besideWriter is like inViewsOf for 8 readers, while a writer changes random objects without pauses.
func besideWriter(size int, keys []uint64) func(*testing.T, database) time.Duration {
	const readers, passes = 8, 3
	return func(t *testing.T, db database) time.Duration {
		var writing, reading sync.WaitGroup
		var done atomic.Bool
		defer writing.Wait()
		defer done.Store(true)
		writing.Go(func() {
			for !done.Load() {
				if err := db.increment(rand.Uint64N(speedObjects)); err != nil {
					t.Error(err)
					return
				}
			}
		})
		start := time.Now()
		for part := range slices.Chunk(keys, len(keys)/readers) {
			reading.Go(func() {
				for view := range slices.Chunk(slices.Repeat(part, passes), size) {
					if err := db.read(view); err != nil {
						t.Error(err)
						return
					}
				}
			})
		}
		reading.Wait()
		return time.Since(start) / time.Duration(passes*len(keys))
	}
}

func TestSpeedOfReads(t *testing.T) {
	ours, theirs := newMirrorSide(t), newBoltSide(t)
	keys := fillForReads(t, ours, theirs)
	compareSides(t, "1 per view", ours, theirs, inViewsOf(1, keys))
	compareSides(t, "100 per view", ours, theirs, inViewsOf(100, keys))
	compareSides(t, "8 readers and a writer, 1 per view", ours, theirs, besideWriter(1, keys))
	compareSides(t, "8 readers and a writer, 100 per view", ours, theirs, besideWriter(100, keys))
}

// The data has ten times the size of the cache, and no object is hot. The peer is a mirror without a cache.
func TestSpeedOfCacheMisses(t *testing.T) {
	ours, theirs := newMirrorSideWithCache(t, speedObjects*speedBytes/10), newMirrorSideWithCache(t, -1)
	keys := fillForReads(t, ours, theirs)
	compareSides(t, "each once", ours, theirs, inViewsOf(100, keys))
	for i := range keys {
		keys[i] = rand.Uint64N(speedObjects)
	}
	compareSides(t, "at random", ours, theirs, inViewsOf(100, keys))
}

func TestSpeedOfBulkLoads(t *testing.T) {
	inCommitsOf := func(size int) func(*testing.T, database) time.Duration {
		loaded := make(map[database]int)
		return func(t *testing.T, db database) time.Duration {
			defer func() { loaded[db] += speedObjects }()
			value := make([]byte, speedBytes)
			return timeEach(t, speedObjects, size, func(first int) error { return db.load(uint64(loaded[db]+first), uint64(size), value) })
		}
	}
	compareSides(t, "Put 1000", newMirrorSide(t), newBoltSide(t), inCommitsOf(1000))
	compareSides(t, "Put 10000", newMirrorSide(t), newBoltSide(t), inCommitsOf(10_000))
	compareSides(t, "Create 1000", creatingSide{newMirrorSide(t)}, newBoltSide(t), inCommitsOf(1000))
	compareSides(t, "Create 10000", creatingSide{newMirrorSide(t)}, newBoltSide(t), inCommitsOf(10_000))
}

// appendingSide is a bound for commits: it only makes system calls, concurrently on two files.
type appendingSide struct {
	database // only increment is implemented
	files    [2]*os.File
	phases   []func(f *os.File, end int64) error // each completes on both files before the next starts
	queue    chan struct{}                       // a fair lock
	end      int64
}

const appendedBytes = speedBytes + 100 // with headers and a checksum

func newAppendingSide(t *testing.T, phases ...func(*os.File, int64) error) *appendingSide {
	a, dir := &appendingSide{phases: phases, queue: make(chan struct{}, 1)}, t.TempDir()
	for i := range a.files {
		f, err := os.CreateTemp(dir, "")
		testutil.Must(t, err)
		t.Cleanup(func() { f.Close() })
		a.files[i] = f
	}
	return a
}

func (a *appendingSide) increment(uint64) (err error) {
	a.queue <- struct{}{}
	defer func() { <-a.queue }()
	errs := make(chan error, len(a.files))
	for _, phase := range a.phases {
		for _, f := range a.files {
			go func() { errs <- phase(f, a.end) }()
		}
		err = errors.Join(err, <-errs, <-errs)
	}
	a.end += appendedBytes
	return err
}

func TestSpeedOfPlainAppends(t *testing.T) {
	compareCommits(t, newAppendingSide(t, func(f *os.File, end int64) error {
		_, err := f.WriteAt(make([]byte, appendedBytes), end)
		return errors.Join(err, osfile.Datasync(f))
	}))
}

// As in a mirror, a vote checks that the file is still at its path and appends, and a finish sets the status.
// Preallocated files would sync faster, but a concurrent cp could then miss commits.
func TestSpeedOfPlainVotes(t *testing.T) {
	vote := func(f *os.File, end int64) error {
		_, missing := os.Stat(f.Name())
		_, err := f.WriteAt(make([]byte, appendedBytes), end)
		return errors.Join(missing, err)
	}
	finish := func(f *os.File, end int64) error {
		_, err := f.WriteAt([]byte{byte(storage.StatusNormal)}, end)
		return errors.Join(err, osfile.Datasync(f))
	}
	compareCommits(t, newAppendingSide(t, vote, finish))
}

func TestSpeedOfOneKey(t *testing.T) {
	ours := newMirrorSide(t)
	testutil.Must(t, ours.load(1, 1, make([]byte, speedBytes)))
	compareCommits(t, ours)
}

func compareCommits(t *testing.T, ours database) {
	theirs := newBoltSide(t)
	testutil.Must(t, theirs.load(1, 1, make([]byte, speedBytes)))
	const writers, each = 16, 50
	contend := func(t *testing.T, db database) (longest, perCommit time.Duration) {
		var all sync.WaitGroup
		waits, start := make([]time.Duration, writers), time.Now()
		for i := range waits {
			all.Go(func() {
				for range each {
					start := time.Now()
					if err := db.increment(1); err != nil {
						t.Error(err)
					}
					waits[i] = max(waits[i], time.Since(start))
				}
			})
		}
		all.Wait()
		return slices.Max(waits), time.Since(start) / (writers * each)
	}
	compareSides(t, "commit of 1 writer", ours, theirs, func(t *testing.T, db database) time.Duration {
		return timeEach(t, 300, 1, func(int) error { return db.increment(1) })
	})
	compareSides(t, "commit of 16 writers", ours, theirs, func(t *testing.T, db database) time.Duration {
		_, perCommit := contend(t, db)
		return perCommit
	})
	compareSides(t, "longest wait of 16 writers", ours, theirs, func(t *testing.T, db database) time.Duration {
		longest, _ := contend(t, db)
		return longest
	})
}

// The peer is LoadBefore on the same storage.
func TestSpeedOfChangedObjects(t *testing.T) {
	for _, c := range []struct {
		name  string
		s     storage.Storage
		loads int
	}{
		{"mirror", newMirrorSide(t).s, 20_000},
		{"file", openFile(t), 20_000},
		{"client", openClientWithCache(t, newMirrorSide(t).s, 0), 500},
	} {
		t.Run(c.name, func(t *testing.T) {
			const changed = 1000
			db, value := mirrorSide{t, c.s}, make([]byte, speedBytes)
			testutil.Must(t, db.load(0, changed, value))
			testutil.Must(t, storage.View(t.Context(), c.s, func(tx *storage.Tx) error {
				testutil.Must(t, db.load(0, changed, value))
				compareTimes(t, func() time.Duration {
					return timeEach(t, c.loads, 1, func(i int) error { _, err := tx.Get(storage.OID(i % changed)); return err })
				}, func() time.Duration {
					return timeEach(t, c.loads, 1, func(i int) error {
						_, err := c.s.LoadBefore(t.Context(), storage.OID(i%changed), tx.TID()+1)
						return err
					})
				})
				return nil
			}))
		})
	}
}

// The peer is a mirror without blob directories, in which Put need not look for a blob to keep.
func TestSpeedOfReplacingBesideBlobs(t *testing.T) {
	ours, theirs, value := mirrorSide{t, openFileMirror(t)}, newMirrorSide(t), make([]byte, speedBytes)
	testutil.Must(t, ours.load(0, 1000, value))
	testutil.Must(t, theirs.load(0, 1000, value))
	compareSides(t, "Put 1000", ours, theirs, func(t *testing.T, db database) time.Duration {
		return timeEach(t, 5000, 1000, func(int) error { return db.load(0, 1000, value) })
	})
}
