package mirrortests

import (
	"bytes"
	"context"
	"errors"
	"iter"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// fileWithHiddenTID writes a file with an index like Python's, and returns copies of it. One
// transaction is ahead by the given time, too far from the ends of the file for Open to see it.
func fileWithHiddenTID(t *testing.T, ahead time.Duration, copies int) (paths []string) {
	t.Helper()
	ctx, path := t.Context(), filepath.Join(t.TempDir(), "Data.fs")
	s, err := filestorage.Open(ctx, path, filestorage.Options{Durability: filestorage.NoSync})
	if err != nil {
		t.Fatal(err)
	}
	began, data := time.Now().Add(-2*time.Hour), []byte(storagetest.Pickled(strings.Repeat("x", 40_000)))
	for i := range 60 {
		at, oid := began.Add(time.Duration(i)*time.Minute), storage.OID(i)
		if i == 30 {
			at, oid = at.Add(ahead), oid+1
		}
		txn, err := s.Begin(ctx, storage.Meta{TID: storage.TIDFromTime(at), StepsBack: true})
		if err != nil {
			t.Fatal(err)
		}
		err = txn.Restore(ctx, storage.Record{OID: oid, TID: storage.TIDFromTime(at), Data: data})
		for n := 0; i == 59 && n < 300 && err == nil; n++ { // Open validates the index with the last few hundred objects
			err = txn.Restore(ctx, storage.Record{OID: storage.OID(1000 + n), TID: storage.TIDFromTime(at), Data: []byte(storagetest.Pickled("small"))})
		}
		_, voteErr := txn.Vote(ctx)
		if _, finishErr := txn.Finish(ctx); errors.Join(err, voteErr, finishErr) != nil {
			t.Fatal(err, voteErr, finishErr)
		}
	}
	closeErr := s.Close()
	log, logErr := os.ReadFile(path)
	index, err := os.ReadFile(path + ".index")
	err = errors.Join(closeErr, logErr, err)
	for range copies {
		path := filepath.Join(t.TempDir(), "Data.fs")
		err = errors.Join(err, os.WriteFile(path, log, 0o600), os.WriteFile(path+".index", index[:bytes.LastIndex(index, []byte("sum:"))], 0o600))
		paths = append(paths, path)
	}
	if err != nil {
		t.Fatal(err)
	}
	return paths
}

// The empty transaction that covers out-of-order tids has the same id in a shorter log.
func TestCoveredLogsOfDifferentLengthsHaveDifferentFingerprints(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	var digests [2]compare.Digest
	for i, path := range fileWithHiddenTID(t, 24*time.Hour, 2) {
		s, err := filestorage.Open(ctx, path, filestorage.Options{Durability: filestorage.NoSync})
		if err != nil {
			t.Fatal(err)
		}
		if i == 1 {
			storagetest.Commit(t, s, map[raidstorage.OID]string{100: storagetest.Pickled("new")})
		}
		if err := errors.Join(s.Close(), os.Remove(path+".index")); err != nil {
			t.Fatal(err)
		}
		if s, err = filestorage.Open(ctx, path, filestorage.Options{Durability: filestorage.NoSync}); err != nil {
			t.Fatal(err)
		}
		last, err := s.LastTID(ctx)
		if err == nil {
			digests[i], _, err = compare.DigestAt(ctx, s, last)
		}
		if err := errors.Join(err, s.Close()); err != nil {
			t.Fatal(err)
		}
	}
	if digests[0] == digests[1] {
		t.Error("the shorter log passes for the longer one")
	}
}

// interruptedFile fails the first copy that passes the transaction of fileWithHiddenTID that is ahead.
type interruptedFile struct {
	*filestorage.Storage
	done *atomic.Bool
}

func (f interruptedFile) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		n := 0
		for txn, err := range f.Storage.Iterate(ctx, from, through) {
			if !yield(txn, err) {
				return
			}
			if n++; n == 31 && !loadhint.ReadsHeadersOnly(ctx) && f.done.CompareAndSwap(false, true) {
				yield(nil, &storage.InvalidError{Op: "iterate", Reason: "interrupted"})
				return
			}
		}
	}
}

// openInterrupted opens a mirror of interruptedFiles, whose names are a, b and so on.
func openInterrupted(t *testing.T, paths []string) (*raidstorage.Mirror, *atomic.Bool) {
	t.Helper()
	done := new(atomic.Bool)
	config := raidstorage.Config{Membership: &raidstorage.MemoryRegister{}, AutoRecover: raidstorage.AutoRecoverOff}
	for i, path := range paths {
		config.Backends = append(config.Backends, raidstorage.Backend{Name: string(rune('a' + i)), Open: func(ctx context.Context) (raidstorage.Storage, error) {
			s, err := filestorage.Open(ctx, path, filestorage.Options{Durability: filestorage.NoSync})
			if err != nil {
				return nil, err
			}
			return interruptedFile{s, done}, nil
		}})
	}
	m, err := raidstorage.Open(t.Context(), config)
	if err != nil {
		t.Fatal(err)
	}
	return m, done
}

// The next source has not seen the tid that is ahead, so its search for what follows would end too late.
func TestResyncThatChangesItsSourceAtAHiddenTIDSkipsNothing(t *testing.T) {
	t.Parallel()
	for sources := 2; sources <= 3; sources++ { // their turns differ
		paths := append(fileWithHiddenTID(t, 15*time.Minute+time.Second, sources), filepath.Join(t.TempDir(), "Data.fs"))
		m, done := openInterrupted(t, paths)
		if err := errors.Join(m.Recover(t.Context(), string(rune('a'+sources))), m.Close()); err != nil || !done.Load() {
			t.Fatalf("interrupted: %v, error: %v", done.Load(), err)
		}
		wantSameFile(t, paths[0], paths[sources])
	}
}

func TestIterationThatChangesItsBackendAtAHiddenTIDSkipsNothing(t *testing.T) {
	t.Parallel()
	m, done := openInterrupted(t, fileWithHiddenTID(t, 15*time.Minute+time.Second, 2))
	n := 0
	for _, err := range m.Iterate(t.Context(), 0, storage.MaxTID) {
		if n++; err != nil {
			t.Error(err)
		}
	}
	if err := m.Close(); err != nil || n != 60 || !done.Load() {
		t.Errorf("%d transactions, interrupted: %v, error: %v", n, done.Load(), err)
	}
}
