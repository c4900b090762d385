//go:build long

package filestorage_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// A damaged index is detected even if it is too large to compare with the file. Trusting it could
// lose an object, or move the next tid far into the future.
func TestAnIndexInWhichAByteHasChangedIsIgnored(t *testing.T) {
	t.Parallel()
	const objects = 5000
	s := openFor(t, filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{Durability: filestorage.NoSync})
	for first := 0; first < objects; first += objects / 5 {
		commit(t, s, storage.Meta{}, func(txn storage.Txn) error {
			for i := range objects / 5 {
				if err := txn.Store(t.Context(), storage.OID(first+i), 0, []byte("x")); err != nil {
					return err
				}
			}
			return nil
		})
	}
	last, err := s.LastTID(t.Context())
	if err = errors.Join(err, s.Close()); err != nil {
		t.Fatal(err)
	}
	index, path := read(t, s.Name()+".index"), filepath.Join(t.TempDir(), "Data.fs")
	write(t, path, read(t, s.Name()))
	for i := len(index) - 1; i >= 0; i -= 401 {
		changed := bytes.Clone(index)
		changed[i] ^= 1
		write(t, path+".index", changed)
		s := openFor(t, path, filestorage.Options{Durability: filestorage.NoSync})
		n := 0
		for _, err := range s.CurrentRecords(t.Context(), 0) {
			if err != nil {
				t.Fatalf("byte %d of %d: %v", i, len(index), err)
			}
			n++
		}
		if now, err := s.LastTID(t.Context()); n != objects || now != last || err != nil {
			t.Fatalf("byte %d of %d: %d objects up to %v (%v), want %d up to %v", i, len(index), n, now, err, objects, last)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

func TestCopySpendsLittleOnSavingTheIndex(t *testing.T) {
	t.Parallel()
	const transactions, records = 31_000, 4
	var saves atomic.Int64
	s := savingStorage(t, 0, func(string, int64) { saves.Add(1) })
	for n := range transactions {
		commit(t, s, storage.Meta{TID: risingTIDs(n), Deferred: true}, func(txn storage.Txn) (err error) {
			for i := 0; i < records && err == nil; i++ {
				err = txn.Restore(t.Context(), storage.Record{OID: storage.OID(n*records + i), TID: risingTIDs(n), Data: []byte("small")})
			}
			return err
		})
	}
	if saves.Load() > 1 {
		t.Errorf("the index was saved %d times", saves.Load())
	}
	put(t, s, 0, "the first commit after the copy")
	testutil.Eventually(t, time.Minute, time.Millisecond, "a saved index", func() bool { return saves.Load() > 0 })
}

// readCounter counts the bytes read from a file.
type readCounter struct {
	filestorage.File
	bytes atomic.Int64
}

func (f *readCounter) ReadAt(b []byte, off int64) (int, error) {
	n, err := f.File.ReadAt(b, off)
	f.bytes.Add(int64(n))
	return n, err
}

// After a kill, Open uses the last saved index and reads only the later transactions.
func TestAfterAKillOnlyTheTailIsScanned(t *testing.T) {
	t.Parallel()
	ends := make(chan int64, 100)
	s := savingStorage(t, 3_000_000, func(_ string, end int64) { ends <- end })
	fill(t, s, 4000, 100, 1000)
	end := <-ends
	for oid := range storage.OID(3) {
		put(t, s, 10_000+oid, "the tail")
	}
	left := abandon(t, s.Name())
	info, err := os.Stat(left)
	if err != nil {
		t.Fatal(err)
	}
	counted := &readCounter{}
	again, err := filestorage.OpenWith(t.Context(), left, filestorage.Options{ReadOnly: true}, func(f filestorage.File) filestorage.File {
		counted.File = f
		return counted
	})
	if err != nil {
		t.Fatal(err)
	}
	opened := counted.bytes.Load()
	if got, want := mustDump(t, again), mustDump(t, s); got != want {
		t.Errorf("the storage is another one after the kill:\n%.500s\nwas\n%.500s", got, want)
	}
	if err := again.Close(); err != nil {
		t.Error(err)
	}
	if err := os.Remove(left + ".index"); err != nil {
		t.Fatal(err)
	}
	counted.bytes.Store(0)
	again, err = filestorage.OpenWith(t.Context(), left, filestorage.Options{ReadOnly: true}, func(f filestorage.File) filestorage.File {
		counted.File = f
		return counted
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("index to %d of %d bytes: %d were read, %d without it", end, info.Size(), opened, counted.bytes.Load())
	// A long transaction may be read twice, because its end is read first.
	if opened > 2*(info.Size()-end)+1<<20 || opened >= counted.bytes.Load()*2/3 {
		t.Errorf("%d bytes were read at open, %d without an index", opened, counted.bytes.Load())
	}
	if err := again.Close(); err != nil {
		t.Error(err)
	}
}

// An index is rejected if it maps an object to a wrong record or an earlier revision. Open checks
// the objects of the last transactions, or all if there are few.
func TestAnIndexWithAWrongPositionIsRebuilt(t *testing.T) {
	t.Parallel()
	s := temp(t)
	for oid := range storage.OID(100) {
		put(t, s, oid, "first")
	}
	for oid := range storage.OID(60) {
		put(t, s, oid, "second")
	}
	want := mustDump(t, s)
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	good := read(t, s.Name()+".index")
	entries, end, err := filestorage.ReadIndex(bytes.NewReader(good), int64(len(good)))
	if err != nil {
		t.Fatal(err)
	}
	sample := sampler(t, 8)
	for oid := range uint64(100) {
		if !sample() {
			continue
		}
		pos := entries[oid]
		for _, wrong := range []int64{entries[(oid+1)%100], pos - 1, 27, end - 1} {
			if wrong == pos {
				continue
			}
			entries[oid] = wrong
			var b bytes.Buffer
			if err := filestorage.WriteIndex(&b, entries, end); err != nil {
				t.Fatal(err)
			}
			entries[oid] = pos
			write(t, s.Name()+".index", b.Bytes())
			if got := dumpFile(t, s.Name()); got != want {
				t.Fatalf("object %d at %d was believed", oid, wrong)
			}
			again, err := filestorage.Open(t.Context(), s.Name(), filestorage.Options{Durability: filestorage.NoSync})
			if err != nil {
				t.Fatal(err)
			}
			if err := again.Close(); err != nil {
				t.Fatal(err)
			}
			if !bytes.Equal(read(t, s.Name()+".index"), good) {
				t.Fatalf("object %d at %d: the index was not rebuilt", oid, wrong)
			}
		}
	}
}
