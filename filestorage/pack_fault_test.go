//go:build long

package filestorage_test

import (
	"errors"
	"fmt"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// Each call of a pack fails in turn. The database must stay unchanged and writable, and a later
// pack must succeed. It refuses writes only if the rename succeeded but could not be made durable.
func TestNoFaultDuringAPackHarmsTheDatabase(t *testing.T) {
	t.Parallel()
	step := int64(sized(1, 2)) // by default, the two faults take turns
	for i, fault := range []error{syscall.ENOSPC, syscall.EIO} {
		for n := int64(i) % step; ; n += step {
			path := filepath.Join(t.TempDir(), "Data.fs")
			s := openFor(t, path, filestorage.Options{})
			through := packable(t, s)
			before := mustDump(t, s)
			d := &failingDir{DirOps: filestorage.OSDir(), at: n, err: fault}
			s.SetDir(d)
			opts := storage.PackOptions{Through: through, GC: true}
			err := s.Pack(t.Context(), opts)
			d.calls.Store(n + 1) // no further faults
			call, fired := d.what.Load().(string)
			if !fired {
				if err != nil || n < 12 {
					t.Errorf("without a fault: %v, %d calls", err, n)
				}
				break
			}
			faultDuringPack(t, fmt.Sprintf("%v at call %d, %s", fault, n, call), s, before, opts, err, fault)
		}
	}
}

// faultDuringPack checks the state of s after its pack returned err.
func faultDuringPack(t *testing.T, name string, s *filestorage.Storage, before string, opts storage.PackOptions, err, fault error) {
	t.Helper()
	after := mustDump(t, s)
	switch {
	case err == nil && after != before: // packed, although the index or a cleanup failed
	case err != nil && !errors.Is(err, fault):
		t.Errorf("%s: the pack returns %v", name, err)
	case err == nil:
		t.Errorf("%s: the pack returns nothing and has done nothing", name)
	}
	if _, beginErr := s.Begin(t.Context(), storage.Meta{}); beginErr != nil {
		wantErr[*storage.ReadOnlyError](t, beginErr)
		if after == before {
			t.Errorf("%s: read-only, though the file is what it was", name)
		}
	} else {
		if err != nil && after != before {
			t.Errorf("%s: the database changed", name)
		}
		put(t, s, 2, storagetest.Pickled("it goes on"))
		after = mustDump(t, s)
		if err := s.Close(); err != nil {
			t.Errorf("%s: close: %v", name, err)
		}
	}
	_ = s.Close()
	r := openFor(t, s.Name(), filestorage.Options{})
	if got := mustDump(t, r); got != after {
		t.Errorf("%s: after reopening there is\n%.500s\nbefore there was\n%.500s", name, got, after)
	}
	if err := r.Pack(t.Context(), opts); err != nil {
		t.Errorf("%s: the next pack: %v", name, err)
	}
	put(t, r, 2, storagetest.Pickled("it goes on after the pack"))
}
