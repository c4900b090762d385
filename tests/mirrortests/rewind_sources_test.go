package mirrortests

import (
	"context"
	"iter"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// searchedFile counts the iterations of a file, each of which begins with a search. It can mark a transaction as damaged.
type searchedFile struct {
	*filestorage.Storage
	searches atomic.Int64
	damaged  atomic.Uint64
}

func (s *searchedFile) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	s.searches.Add(1)
	return func(yield func(*storage.Transaction, error) bool) {
		for txn, err := range s.Storage.Iterate(ctx, from, through) {
			if err == nil && uint64(txn.TID) == s.damaged.Load() {
				txn.Extension = checksum.MarkDamaged(uint64(txn.TID), txn.Extension)
			}
			if !yield(txn, err) {
				return
			}
		}
	}
}

func addSearchedFile(t *testing.T, w *world) *searchedFile {
	file, path := new(searchedFile), filepath.Join(t.TempDir(), "Data.fs")
	open := func(ctx context.Context) (_ storage.Storage, err error) {
		file.Storage, err = filestorage.Open(ctx, path, filestorage.Options{Durability: filestorage.NoSync})
		return file, err
	}
	w.Config.Backends = append(w.Config.Backends, storage.Backend{Name: "file", Open: open})
	return file
}

func TestRewindIgnoresDamageInAnObjectThatItDoesNotChange(t *testing.T) {
	scenario(t, 0, func(t *testing.T, w *world) {
		file := addSearchedFile(t, w)
		m := w.Start()
		source := w.MustCommit(m, 1, storagetest.Pickled("same"))
		time.Sleep(time.Second) // simulated; a rewind reads the transactions just before its target
		target := w.MustCommit(m, 2, storagetest.Pickled("old"))
		w.MustCommit(m, 1, storagetest.Pickled("same"))
		w.MustCommit(m, 2, storagetest.Pickled("new"))
		file.damaged.Store(uint64(source))
		if report := mustRewind(t, m, target); report.Objects != 1 {
			t.Errorf("the rewind has restored %d objects", report.Objects)
		}
	})
}

func TestRewindChecksItsSourcesInLogOrder(t *testing.T) {
	t.Parallel()
	for _, damaged := range []int{-1, 0, 30, 60, 99} {
		t.Run(strconv.Itoa(damaged), func(t *testing.T) { rewindWithDamagedSource(t, damaged) })
	}
}

// rewindWithDamagedSource rewinds objects that were written in random order. damaged is the index of a source, or -1.
func rewindWithDamagedSource(t *testing.T, damaged int) {
	const objects, afterGap = 100, 60
	scenario(t, 0, func(t *testing.T, w *world) {
		file := addSearchedFile(t, w)
		m := w.Start()
		var sources []storage.TID
		for i := range objects {
			for n := 0; i == afterGap && n < 10; n++ {
				w.MustCommit(m, 0, storagetest.Pickled("root"))
			}
			sources = append(sources, w.MustCommit(m, storage.OID(1+i*37%objects), storagetest.Pickled("old")))
		}
		for i := range objects {
			w.MustCommit(m, storage.OID(1+i), storagetest.Pickled("new"))
		}
		if damaged >= 0 {
			file.damaged.Store(uint64(sources[damaged]))
		}
		file.searches.Store(0)
		_, err := rewindTo(t, m, sources[objects-1])
		if (err != nil) != (damaged >= 0) {
			t.Errorf("with source %d damaged, the rewind returns %v", damaged, err)
		}
		if n := file.searches.Load(); n > objects/4 {
			t.Errorf("%d sources took %d searches", objects, n)
		}
	})
}
