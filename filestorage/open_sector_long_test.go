//go:build long

package filestorage_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// blockSizes has the block size of a file system, and the aligned size that a bad sector makes unreadable.
type blockSizes struct{ large, unreadable int64 }

// largeBlocks is a file system that must read a large block to change a part of it. It has one bad sector, which goes
// away when its block is freed.
type largeBlocks struct {
	filestorage.File
	bad *atomic.Int64 // the offset, or -1
	blockSizes
}

func (f largeBlocks) hits(off int64, n int, unit int64) bool {
	bad := f.bad.Load()
	return bad >= 0 && off/unit <= bad/unit && bad/unit <= (off+int64(n)-1)/unit
}

func (f largeBlocks) ReadAt(b []byte, off int64) (int, error) {
	if !f.hits(off, len(b), f.unreadable) {
		return f.File.ReadAt(b, off)
	}
	n, _ := f.File.ReadAt(b[:max(0, f.bad.Load()/f.unreadable*f.unreadable-off)], off)
	return n, syscall.EIO
}

func (f largeBlocks) WriteAt(b []byte, off int64) (int, error) {
	if f.hits(off, len(b), f.large) {
		return 0, syscall.EIO
	}
	return f.File.WriteAt(b, off)
}

func (f largeBlocks) Truncate(size int64) error {
	if size%f.large != 0 && f.hits(size, 1, f.large) {
		return syscall.EIO
	}
	if size <= f.bad.Load() {
		f.bad.Store(-1)
	}
	return f.File.Truncate(size)
}

// largeBlockSite is a mirror whose first backend is on largeBlocks.
type largeBlockSite struct {
	*raidstorage.Mirror
	t     *testing.T
	cfg   raidstorage.Config
	paths [2]string
	bad   atomic.Int64
	oids  storage.OID
}

func newLargeBlockSite(t *testing.T, sizes blockSizes, auto raidstorage.AutoRecover) *largeBlockSite {
	s := &largeBlockSite{t: t, paths: [2]string{filepath.Join(t.TempDir(), "Data.fs"), filepath.Join(t.TempDir(), "Data.fs")}}
	s.bad.Store(-1)
	open := func(ctx context.Context) (storage.Storage, error) {
		file, err := filestorage.OpenWith(ctx, s.paths[0], filestorage.Options{}, func(f filestorage.File) filestorage.File {
			return largeBlocks{f, &s.bad, sizes}
		})
		if err != nil {
			return nil, err
		}
		return file, nil
	}
	s.cfg = raidstorage.Config{
		Membership: &raidstorage.MemoryRegister{}, AutoRecover: auto,
		Backends: []storage.Backend{{Name: "a", Open: open}, filestorage.Backend("b", s.paths[1], filestorage.Options{})},
	}
	s.open()
	t.Cleanup(func() { _ = s.Close() })
	small := int(sizes.large * 3 / 8)
	s.commit(small, small, small, small, small, int(sizes.large)-400)
	return s
}

func (s *largeBlockSite) must(err error) {
	s.t.Helper()
	testutil.Must(s.t, err)
}

func (s *largeBlockSite) open() {
	s.t.Helper()
	m, err := raidstorage.Open(s.t.Context(), s.cfg)
	s.must(err)
	s.Mirror = m
}

func (s *largeBlockSite) commit(sizes ...int) {
	for _, size := range sizes {
		storagetest.Commit(s.t, s.Mirror, map[storage.OID]string{s.oids: storagetest.Pickled(strings.Repeat("x", size))})
		s.oids++
	}
}

// Each of these leaves the site running, with a bad sector at the given offset.
func largeBlockIncidents() map[string]func(s *largeBlockSite, bad int64) {
	return map[string]func(*largeBlockSite, int64){
		"running": func(s *largeBlockSite, bad int64) { s.bad.Store(bad) },
		"stopped": func(s *largeBlockSite, bad int64) {
			s.must(s.Close())
			s.bad.Store(bad)
			s.open()
		},
		"crashed": func(s *largeBlockSite, bad int64) {
			s.must(s.Close())
			index, sums := read(s.t, s.paths[0]+".index"), read(s.t, s.paths[0]+".sums")
			s.open()
			s.commit(100, 20_000, 100)
			s.must(errors.Join(s.Close(), os.WriteFile(s.paths[0]+".index", index, 0o600), os.WriteFile(s.paths[0]+".sums", sums, 0o600)))
			s.bad.Store(bad)
			s.open()
		},
	}
}

func TestBadSectorThatCannotBeOverwrittenEndsInAResync(t *testing.T) {
	xfs, zfs := blockSizes{16 << 10, logfile.BlockSize}, blockSizes{128 << 10, 128 << 10}
	for _, c := range []struct {
		incident string
		blockSizes
		block int64 // of the three that the log has
		auto  raidstorage.AutoRecover
	}{
		{"running", xfs, 2, raidstorage.AutoRecoverOn}, {"running", zfs, 2, raidstorage.AutoRecoverOff},
		{"stopped", xfs, 0, raidstorage.AutoRecoverOn}, {"stopped", xfs, 1, raidstorage.AutoRecoverOff},
		{"stopped", xfs, 2, raidstorage.AutoRecoverOn}, {"stopped", zfs, 1, raidstorage.AutoRecoverOn},
		{"crashed", xfs, 1, raidstorage.AutoRecoverOn}, {"crashed", xfs, 2, raidstorage.AutoRecoverOff},
		{"crashed", zfs, 0, raidstorage.AutoRecoverOn},
	} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				s := newLargeBlockSite(t, c.blockSizes, c.auto)
				largeBlockIncidents()[c.incident](s, c.block*c.large+c.large/2)
				s.commit(100)
				s.wantResync(c.auto)
			})
		})
	}
}

func TestBadSectorThatCannotBeOverwrittenCostsNoTransactionThatOnlyItsBackendHas(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newLargeBlockSite(t, blockSizes{16 << 10, logfile.BlockSize}, raidstorage.AutoRecoverOn)
		s.must(s.Disable(t.Context(), "a", "test"))
		synctest.Wait()
		alone, err := filestorage.Open(t.Context(), s.paths[0], filestorage.Options{})
		s.must(err)
		put(t, alone, 100, "only here")
		s.must(alone.Close())
		s.bad.Store(25_000)
		before := read(t, s.paths[0])
		s.commit(100)
		if err := s.Recover(t.Context(), "a"); !errtype.Is[*raidstorage.DivergedError](err) {
			t.Errorf("the recovery returned %v", err)
		}
		time.Sleep(time.Hour)
		if !bytes.Equal(read(t, s.paths[0]), before) {
			t.Error("the file has changed")
		}
	})
}

func (s *largeBlockSite) wantResync(auto raidstorage.AutoRecover) {
	ctx := s.t.Context()
	_, err := s.Verify(ctx, raidstorage.VerifyOptions{Repair: true})
	s.must(err)
	if time.Sleep(time.Minute); auto == raidstorage.AutoRecoverOff {
		s.must(s.Recover(ctx, "a"))
	}
	s.commit(100)
	if b := s.Status().Backends[0]; b.State != raidstorage.StateInSync || s.bad.Load() >= 0 {
		s.t.Fatalf("the backend is %v, with a bad sector at %d: %s", b.State, s.bad.Load(), b.Reason)
	}
	if r, err := s.Verify(ctx, raidstorage.VerifyOptions{KeepAll: true}); err != nil || r.Findings > 0 || len(r.Backends) != 2 {
		s.t.Errorf("the verification returned %+v, %v", r, err)
	}
	if len(read(s.t, s.paths[0]+".tr0")) < 40_000 {
		s.t.Error("the old log was not saved")
	}
}
