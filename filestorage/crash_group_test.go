//go:build long

package filestorage_test

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/storage"
)

// powerDisk simulates power failures under concurrent commits. Any subset of the sectors of
// unsynced writes may survive.
type powerDisk struct {
	filestorage.File
	mu       sync.Mutex
	random   *rand.Rand
	durable  []byte
	unsynced []diskWrite
	images   int // maximum number of images per call
	check    func(image []byte, acked map[storage.TID]bool)
	acked    map[storage.TID]bool // acknowledged transactions, ordered consistently with the calls
}

const sectorSize = 512

func (d *powerDisk) WriteAt(b []byte, off int64) (int, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	n, err := d.File.WriteAt(b, off)
	d.unsynced = append(d.unsynced, diskWrite{off, bytes.Clone(b)})
	d.losePower()
	return n, err
}

func (d *powerDisk) Truncate(size int64) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.unsynced = append(d.unsynced, diskWrite{off: size})
	err := d.File.Truncate(size)
	d.losePower()
	return err
}

// Sync makes only the writes durable that preceded its start.
func (d *powerDisk) Sync() error {
	d.mu.Lock()
	n := len(d.unsynced)
	d.losePower()
	d.mu.Unlock()
	err := d.File.Sync()
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, w := range d.unsynced[:n] {
		d.durable = w.apply(d.durable)
	}
	d.unsynced = slices.Clone(d.unsynced[n:])
	d.losePower()
	return err
}

func (d *powerDisk) ack(tid storage.TID) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.acked[tid] = true
}

// losePower checks some of the images that the disk may hold now.
func (d *powerDisk) losePower() {
	for range d.images {
		image, chance := slices.Clone(d.durable), d.random.Float64()
		for _, w := range d.unsynced {
			for len(w.data) > 0 {
				n := min(len(w.data), sectorSize-int(w.off%sectorSize))
				if d.random.Float64() < chance {
					image = diskWrite{w.off, w.data[:n]}.apply(image)
				}
				w.off, w.data = w.off+int64(n), w.data[n:]
			}
			if w.data == nil && d.random.Float64() < chance {
				image = w.apply(image)
			}
		}
		d.check(image, maps.Clone(d.acked))
	}
}

// crashed is the content of an image.
type crashed struct {
	tids  []storage.TID
	acked map[storage.TID]bool
}

// Several goroutines commit and abort concurrently. After a power failure, the disk must hold an
// intact prefix of the log that includes every acknowledged transaction.
func TestNoPowerFailureLosesOrTearsGroupCommits(t *testing.T) {
	t.Parallel()
	seed := seeded.Seed(t) // does not determine goroutine scheduling
	dir, n := t.TempDir(), 0
	var states []crashed
	d := &powerDisk{random: rand.New(rand.NewPCG(seed, 0)), acked: make(map[storage.TID]bool)}
	d.check = func(image []byte, acked map[storage.TID]bool) {
		n++
		path := filepath.Join(dir, fmt.Sprintf("crash%d.fs", n))
		write(t, path, image)
		tids, err := intactTIDs(path)
		if err != nil {
			kept := filepath.Join(os.TempDir(), fmt.Sprintf("crash-%d.fs", seed))
			write(t, kept, image)
			t.Errorf("image %d, kept as %s: %v", n, kept, err)
		}
		states = append(states, crashed{tids, acked})
		for _, name := range []string{path, path + ".index", path + ".lock"} {
			_ = os.Remove(name) // it may not exist
		}
	}
	s, err := filestorage.OpenWith(t.Context(), filepath.Join(dir, "Data.fs"), filestorage.Options{}, func(f filestorage.File) filestorage.File {
		d.File = f
		return d
	})
	if err != nil {
		t.Fatal(err)
	}
	d.images = 2
	var wg sync.WaitGroup
	for i := range 6 {
		wg.Go(func() { commitAndAbort(t, s, d, i, rand.New(rand.NewPCG(seed, uint64(i)+1))) })
	}
	wg.Wait()
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	final, err := intactTIDs(filepath.Join(dir, "Data.fs"))
	if err != nil {
		t.Fatal(err)
	}
	for i, c := range states {
		if len(c.tids) > len(final) || !slices.Equal(c.tids, final[:len(c.tids)]) {
			t.Errorf("image %d is no beginning of the log: %v", i, c.tids)
		}
		for tid := range c.acked {
			if !slices.Contains(c.tids, tid) {
				t.Errorf("image %d lacks %v, which was acknowledged", i, tid)
			}
		}
	}
	t.Logf("%d images, %d transactions", len(states), len(final))
}

func commitAndAbort(t *testing.T, s *filestorage.Storage, d *powerDisk, committer int, r *rand.Rand) {
	var serial storage.TID
	for range sized(15, 6) {
		ctx := context.Background()
		deferred := r.IntN(4) == 0
		txn, err := s.Begin(ctx, storage.Meta{Deferred: deferred})
		if err != nil {
			t.Error(err)
			return
		}
		data := bytes.Repeat([]byte{byte('a' + committer)}, 1+r.IntN(1+r.IntN(3000)))
		if err := txn.Store(ctx, storage.OID(committer), serial, data); err != nil {
			t.Error(err)
		}
		if err := txn.Store(ctx, storage.OID(100+committer), serial, data); err != nil {
			t.Error(err)
		}
		if _, err := txn.Vote(ctx); err != nil {
			t.Error(err)
			return
		}
		if r.IntN(4) == 0 {
			if err := txn.Abort(ctx); err != nil {
				t.Error(err)
			}
			continue
		}
		if serial, err = txn.Finish(ctx); err != nil {
			t.Error(err)
			return
		}
		if !deferred { // a deferred transaction may be lost, but not torn
			d.ack(serial)
		}
	}
}
