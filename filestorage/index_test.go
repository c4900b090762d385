package filestorage_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// onSave is a log handler that calls a function, in the saver's goroutine, after each attempt to
// save the index.
type onSave struct {
	slog.Handler
	call func(message string, attrs map[string]slog.Value)
}

func (h onSave) Enabled(context.Context, slog.Level) bool { return true }

func (h onSave) Handle(_ context.Context, r slog.Record) error {
	attrs := make(map[string]slog.Value)
	r.Attrs(func(a slog.Attr) bool { attrs[a.Key] = a.Value; return true })
	h.call(r.Message, attrs)
	return nil
}

// savingStorage opens a storage that saves its index every few bytes. It calls saved with each
// index's end position before the next save.
func savingStorage(t *testing.T, after int64, saved func(path string, end int64)) *filestorage.Storage {
	t.Helper()
	path := filepath.Join(t.TempDir(), "Data.fs")
	log := slog.New(onSave{slog.DiscardHandler, func(message string, attrs map[string]slog.Value) {
		switch message {
		case "saved the index":
			saved(path, attrs["offset"].Int64())
		case "failed to save the index":
			t.Errorf("the index was not saved: %v", attrs["err"])
		}
	}})
	return openFor(t, path, filestorage.Options{SaveIndexAfter: after, Logger: log})
}

// abandon copies the files as a killed process leaves them.
func abandon(t *testing.T, path string) string {
	t.Helper()
	left := filepath.Join(t.TempDir(), "Data.fs")
	copyFile(t, path, left)
	copyFile(t, path+".index", left+".index")
	return left
}

// Regardless of concurrent commits, a saved index equals the one rebuilt from the log up to its
// end, byte for byte.
func TestSavedIndexesAreConsistentSnapshots(t *testing.T) {
	t.Parallel()
	const seed, committers, each, wanted = 5, 4, 150, 5
	t.Logf("seed %d", seed)
	saves, enough := 0, make(chan struct{})
	s := savingStorage(t, 1, func(path string, end int64) {
		if saves++; saves == wanted {
			close(enough)
		}
		if saves > 3*wanted {
			return
		}
		wantIndexOf(t, path, end)
	})
	var wg sync.WaitGroup
	for c := range committers {
		wg.Go(func() {
			random := rand.New(rand.NewPCG(seed, uint64(c)))
			serials := make(map[storage.OID]storage.TID)
			for range each {
				oid := storage.OID(c) << 40
				switch random.IntN(3) {
				case 0:
					oid += storage.OID(random.IntN(100))
				case 1:
					oid |= storage.OID(random.Uint64N(1 << 40))
				case 2:
					oid += storage.OID(len(serials)) << 20
				}
				tid, err := commitErr(t, s, func(txn storage.Txn) error {
					return txn.Store(t.Context(), oid, serials[oid], fmt.Appendf(nil, "%d", random.Uint64()))
				})
				if err != nil {
					t.Error(err)
					return
				}
				serials[oid] = tid
			}
		})
	}
	wg.Wait()
	for serial := storage.TID(0); ; { // until enough indexes were saved
		select {
		case <-enough:
			return
		default:
		}
		tid, err := commitErr(t, s, func(txn storage.Txn) error {
			return txn.Store(t.Context(), 1<<50, serial, []byte("more"))
		})
		if err != nil {
			t.Fatal(err)
		}
		serial = tid
	}
}

// wantIndexOf compares the index file at path with one rebuilt from the log before end.
func wantIndexOf(t *testing.T, path string, end int64) {
	got, err := os.ReadFile(path + ".index")
	if err != nil {
		t.Error(err)
		return
	}
	log, err := os.ReadFile(path)
	if err != nil {
		t.Error(err)
		return
	}
	anew := filepath.Join(t.TempDir(), "anew.fs")
	if err := os.WriteFile(anew, log[:end], 0o666); err != nil {
		t.Error(err)
		return
	}
	s, err := filestorage.Open(context.Background(), anew, filestorage.Options{Durability: filestorage.NoSync})
	if err != nil {
		t.Errorf("the log up to %d: %v", end, err)
		return
	}
	if s.Repaired() != nil {
		t.Errorf("the index ends at %d, where the log was not settled", end)
	}
	if err := s.Close(); err != nil {
		t.Error(err)
	}
	want, err := os.ReadFile(anew + ".index")
	if err != nil || !bytes.Equal(got, want) {
		t.Errorf("the index file up to %d is not that of the log: %d bytes, want %d (%v)", end, len(got), len(want), err)
	}
}

// Deferred transactions are synced before an index covers them.
func TestAnIndexHasNoTransactionThatIsNotOnTheDisk(t *testing.T) {
	t.Parallel()
	s := temp(t)
	first := put(t, s, 1, "one")
	for i := range storage.OID(5) {
		commit(t, s, storage.Meta{Deferred: true}, func(txn storage.Txn) error {
			return txn.Store(t.Context(), 10+i, 0, []byte("deferred"))
		})
	}
	commit(t, s, storage.Meta{Deferred: true}, func(txn storage.Txn) error {
		return txn.Store(t.Context(), 1, first, []byte("deferred"))
	})
	end, err := filestorage.SaveIndexNow(s)
	if err != nil {
		t.Fatal(err)
	}
	if n := filestorage.Queued(s); n != 0 {
		t.Errorf("%d transactions wait for the disk", n)
	}
	wantIndexOf(t, s.Name(), end)
}

// indexHookDir runs a function while the index is being written.
type indexHookDir struct {
	filestorage.DirOps
	once sync.Once
	do   func()
}

func (d *indexHookDir) Create(path string) (filestorage.File, error) {
	if filepath.Ext(path) == ".index_tmp" {
		d.once.Do(d.do)
	}
	return d.DirOps.Create(path)
}

func TestIndexSaveIsDiscardedIfTheLogWasRewritten(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(t *testing.T, s *filestorage.Storage, first, last storage.TID){
		"cut": func(t *testing.T, s *filestorage.Storage, first, last storage.TID) {
			if err := s.TruncateAfter(t.Context(), first, last); err != nil {
				t.Error(err)
			}
		},
		"cut, and others committed": func(t *testing.T, s *filestorage.Storage, first, last storage.TID) {
			if err := s.TruncateAfter(t.Context(), first, last); err != nil {
				t.Error(err)
			}
			put(t, s, 3, "3")
			put(t, s, 4, "4")
		},
		"packed": func(t *testing.T, s *filestorage.Storage, _, _ storage.TID) {
			if err := s.Pack(t.Context(), storage.PackOptions{Through: storage.MaxTID}); err != nil {
				t.Error(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := openFor(t, filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{SaveIndexAfter: -1})
			first := put(t, s, 1, "1")
			put(t, s, 1, "one again")
			last := put(t, s, 2, "2")
			s.SetDir(&indexHookDir{DirOps: filestorage.OSDir(), do: func() { change(t, s, first, last) }})
			if end, err := filestorage.SaveIndexNow(s); err == nil {
				t.Errorf("the index up to %d was saved", end)
			}
			if _, err := os.Stat(s.Name() + ".index.index_tmp"); !errors.Is(err, fs.ErrNotExist) {
				t.Errorf("a part of it stays: %v", err)
			}
			want := mustDump(t, s)
			left := filepath.Join(t.TempDir(), "Data.fs")
			copyFile(t, s.Name(), left)
			if name == "packed" { // the pack has saved its own index
				copyFile(t, s.Name()+".index", left+".index")
			} else if _, err := os.Stat(s.Name() + ".index"); !errors.Is(err, fs.ErrNotExist) {
				t.Errorf("there is an index: %v", err)
			}
			if got := dumpFile(t, left); got != want {
				t.Errorf("after a kill there is\n%s\nwas\n%s", got, want)
			}
			if end, err := filestorage.SaveIndexNow(s); err != nil {
				t.Errorf("the next save: %v", err)
			} else {
				wantIndexOf(t, s.Name(), end)
			}
		})
	}
}

// Each call of a save fails in turn. The previous index must remain, and commits must continue.
func TestFailedIndexSaveKeepsTheOldIndexAndAllowsCommits(t *testing.T) {
	t.Parallel()
	for n := int64(0); ; n++ {
		path := filepath.Join(t.TempDir(), "Data.fs")
		s := openFor(t, path, filestorage.Options{SaveIndexAfter: -1})
		put(t, s, 1, "one")
		if _, err := filestorage.SaveIndexNow(s); err != nil {
			t.Fatal(err)
		}
		before := read(t, path+".index")
		put(t, s, 2, "two")
		dir := &failingDir{DirOps: filestorage.OSDir(), at: n, err: syscall.ENOSPC}
		s.SetDir(dir)
		_, err := filestorage.SaveIndexNow(s)
		s.SetDir(filestorage.OSDir())
		if dir.what.Load() == nil {
			if n < 4 {
				t.Errorf("%d calls were tried only", n)
			}
			return
		}
		if !errors.Is(err, syscall.ENOSPC) {
			t.Errorf("%v fails: %v", dir.what.Load(), err)
		}
		if !bytes.Equal(read(t, path+".index"), before) {
			t.Errorf("%v fails: the index file is another one", dir.what.Load())
		}
		put(t, s, 3, "three")
		if got, want := dumpFile(t, abandon(t, path)), mustDump(t, s); got != want {
			t.Errorf("%v fails: after a kill there is\n%s\nwas\n%s", dir.what.Load(), got, want)
		}
		if end, err := filestorage.SaveIndexNow(s); err != nil {
			t.Errorf("after %v failed: %v", dir.what.Load(), err)
		} else {
			wantIndexOf(t, path, end)
		}
	}
}

// The saver waits for the deferred transactions of a fill, while further ones request the same save.
func TestFillSavesTheIndexOnlyWhenDue(t *testing.T) {
	t.Parallel()
	const every = 100_000
	var previous int64
	var saves atomic.Int64
	s := savingStorage(t, every, func(_ string, end int64) {
		if end-previous < every {
			t.Errorf("the index was saved at %d and again at %d", previous, end)
		}
		previous = end
		saves.Add(1)
	})
	for tid := storage.TID(1); saves.Load() < 20; tid++ {
		storagetest.Transact(t, s, storage.Meta{TID: tid, Deferred: true}, func(txn storage.Txn) error {
			return txn.Restore(t.Context(), storage.Record{OID: 1, TID: tid, Data: make([]byte, 1000)})
		})
	}
}
