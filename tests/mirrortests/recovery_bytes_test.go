package mirrortests

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// byteFill is a mirror of files with several pieces of data, and an empty backend. Only a byte copy gives that the
// same file, because a copy by records marks its checksums.
type byteFill struct {
	*disks
	target int
	step   atomic.Pointer[func() error] // precedes each piece on the target
}

func onByteFill(t *testing.T, sources int, test func(*testing.T, *byteFill)) {
	onCheckedFiles(t, sources+1, func(t *testing.T, d *disks) {
		f := &byteFill{disks: d, target: sources}
		f.atStep(0, nil)
		d.cfg.AutoRecover, d.cfg.WriteQuorum = raidstorage.AutoRecoverOff, 1
		open := d.cfg.Backends[sources].Open
		d.cfg.Backends[sources].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			s, err := open(ctx)
			if err != nil {
				return nil, err
			}
			return struct {
				*filestorage.Storage
				mirrorfixture.GatedCopier
			}{s.(*filestorage.Storage), mirrorfixture.GatedCopier{File: s, Gate: func(context.Context) error { return (*f.step.Load())() }}}, nil
		}
		d.fill()
		d.disable(mirrorfixture.Name(sources))
		synctest.Wait()
		wantSame(t, "new disk", errors.Join(os.RemoveAll(d.dirs[sources]), os.Mkdir(d.dirs[sources], 0o700)), nil)
		f.grow("abcde")
		test(t, f)
	})
}

// grow commits a piece for each letter.
func (f *byteFill) grow(letters string) {
	for _, letter := range letters {
		f.tids = append(f.tids, storagetest.Commit(f.t, f.m, map[raidstorage.OID]string{3: storagetest.Pickled(strings.Repeat(string(letter), 150<<10))}))
	}
}

func (f *byteFill) atStep(n int, do func() error) {
	f.step.Store(new(func() error {
		if n--; n == 0 {
			return do()
		}
		return nil
	}))
}

func (f *byteFill) recover() error { return f.m.Recover(f.t.Context(), mirrorfixture.Name(f.target)) }

func (f *byteFill) contents(i int) []byte { return f.all(i)[f.file(i)] }

// interrupt leaves the target with the pieces a and b.
func (f *byteFill) interrupt() {
	f.atStep(5, func() error { return mirrorfixture.ErrDown })
	wantSame(f.t, "interrupted", errors.Is(f.recover(), mirrorfixture.ErrDown), true)
	synctest.Wait()
	wantSame(f.t, "copied pieces", len(f.contents(f.target))/(150<<10), 2)
}

func (f *byteFill) wantFilled(identical bool) {
	f.t.Helper()
	wantSame(f.t, "recover", f.recover(), nil)
	wantSame(f.t, "identical", bytes.Equal(f.contents(0), f.contents(f.target)), identical)
}

func (f *byteFill) wantVerified() {
	f.t.Helper()
	if r, err := f.m.Verify(f.t.Context(), raidstorage.VerifyOptions{Blobs: true}); err != nil || r.Findings > 0 || len(r.Backends) != f.target+1 {
		f.t.Errorf("verification: %+v, %v", r, err)
	}
}

// alone closes the mirror, and opens a file.
func (f *byteFill) alone(i int) *filestorage.Storage {
	f.m.Close()
	s, err := filestorage.Open(f.t.Context(), f.file(i), filestorage.Options{BlobDir: filepath.Join(f.dirs[i], "blobs")})
	if err != nil {
		f.t.Fatal(err)
	}
	f.t.Cleanup(func() { s.Close() })
	return s
}

func TestByteCopyResumesAndNeedsNoComparison(t *testing.T) {
	onByteFill(t, 1, func(t *testing.T, f *byteFill) {
		f.interrupt()
		f.wantFilled(true)
		wantSame(t, "blobs", len(f.blobFiles(1)), 1)
		size := int64(len(f.contents(0)))
		coverage, _ := native.Of(f.alone(1)).Sums.Coverage(t.Context())
		wantSame(t, "coverage", coverage, sumkeeper.Coverage{Bytes: size, Covered: size})
	})
}

// Without rule V17: B1 is packed while the fill of B2 is interrupted. B2 appends the bytes that B1 now has after that
// offset, whose pointers lead to other records in its own file.
func TestInterruptedByteCopySurvivesAPack(t *testing.T) {
	onByteFill(t, 1, func(t *testing.T, f *byteFill) {
		f.interrupt()
		wantSame(t, "pack", f.m.Pack(t.Context(), storage.PackOptions{Through: f.tids[4]}), nil)
		f.wantFilled(false)
		f.wantVerified()
	})
}

func TestInterruptedByteCopySurvivesATruncation(t *testing.T) {
	onByteFill(t, 1, func(t *testing.T, f *byteFill) {
		f.interrupt()
		s := f.alone(0)
		wantSame(t, "truncate", errors.Join(s.TruncateAfter(t.Context(), f.tids[6], f.tids[10]), s.Close()), nil)
		f.cfg.Force = []string{"b1"}
		f.m = mirrorfixture.Open(t, f.cfg)
		f.grow("xyz") // at the same offsets
		f.wantFilled(true)
		f.wantVerified()
	})
}

func TestByteCopyRepairsItsSource(t *testing.T) {
	onByteFill(t, 2, func(t *testing.T, f *byteFill) {
		intact := f.contents(0)
		f.corruptFile(0, "cccccccc", -70000, "rot")
		f.wantFilled(true)
		wantSame(t, "intact", bytes.Equal(f.contents(2), intact), true)
	})
}

func TestByteCopyHidesNoDamage(t *testing.T) {
	for name, description := range map[string]int{"with a checksum": 0, "without": 9000} {
		t.Run(name, func(t *testing.T) {
			onByteFill(t, 1, func(t *testing.T, f *byteFill) {
				damaged := storagetest.Transact(t, f.m, raidstorage.Meta{Description: make([]byte, description)}, func(txn raidstorage.Txn) error {
					return txn.Store(t.Context(), 20, 0, []byte(storagetest.Pickled(strings.Repeat("q", 20000))))
				})
				f.grow("fg")
				f.corruptFile(0, "qqqqqqqq", -9000, "rot")
				f.wantFilled(false)
				wantSame(t, "warning", warnsOfDamage(f.m), true)
				for txn, err := range f.alone(1).Iterate(t.Context(), 0, raidstorage.MaxTID) {
					wantSame(t, "iterate", err, nil)
					wantSame(t, "damaged", compare.IsDamaged(txn), txn.TID == damaged)
				}
			})
		})
	}
}

func TestByteCopyFindsOrReportsLostBlobs(t *testing.T) {
	onByteFill(t, 2, func(t *testing.T, f *byteFill) {
		tids := f.blobs(f.m, 10, 11)
		f.loseWithoutTrace(0, 12, f.encryptedBlob(f.m, 12, 0))
		f.lose(0, 10, tids[0])
		f.lose(0, 11, tids[1])
		f.lose(1, 11, tids[1])
		f.wantFilled(true)
		synctest.Wait()
		wantSame(t, "blobs", len(f.blobFiles(2)), 3)
		if lost := f.m.Status().Membership.LostBlobs; lost == nil || lost.Count != 1 || lost.First[0].OID != 11 {
			t.Errorf("lost blobs: %v", lost)
		}
	})
}

func TestByteCopyKeepsThePython2Marker(t *testing.T) {
	onByteFill(t, 1, func(t *testing.T, f *byteFill) {
		f.m.Close()
		f.corruptFile(0, "FS30", 0, "FS21")
		f.m = mirrorfixture.Open(t, f.cfg)
		f.wantFilled(true)
	})
}

func TestWrappedFileIsFilledByRecords(t *testing.T) {
	onByteFill(t, 1, func(t *testing.T, f *byteFill) {
		f.m.Close()
		open := f.cfg.Backends[0].Open
		f.cfg.Backends[0].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			s, err := open(ctx)
			return storage.Forwarder{Inner: s}, err
		}
		f.m = mirrorfixture.Open(t, f.cfg)
		f.wantFilled(false)
	})
}

func TestSlowByteCopyShowsProgressAndThrottlesCommits(t *testing.T) {
	onByteFill(t, 1, func(t *testing.T, f *byteFill) {
		const step = 8 * time.Second // together they exceed every timeout
		f.step.Store(new(func() error { <-time.After(step); return nil }))
		done := make(chan error)
		go func() { done <- f.recover() }()
		letPass(5*step + time.Second)
		p := f.m.Recoveries()[0]
		if p.Phase != raidstorage.PhaseCopy || p.TID != f.tids[8] || p.Left == 0 || int(p.Bytes+p.BytesToDo) != len(f.contents(0))-len("FS30") {
			t.Errorf("progress: %+v", p)
		}
		f.grow("xy") // three pieces pay for one
		wantSame(t, "delayed commits", f.m.Status().CatchUp.Delayed, 1)
		wantSame(t, "recover", <-done, nil)
		f.wantVerified()
	})
}
