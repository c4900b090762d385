package mirrortests

import (
	"bytes"
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/replica/health"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	lastPage, lastPageOID = "page 29.", 29 % 3
	miscopied             = "page 92."
)

// copyByHand gives the first two backends the same files without sums, and lets the mirror spread its reads.
func (f *firstFill) copyByHand() {
	f.cfg.ReadPolicy = raidstorage.RoundRobin
	f.cfg.Membership, f.cfg.StateDir = nil, f.t.TempDir()
	f.write(30)
	wantSame(f.t, "copy", os.CopyFS(f.dirs[1], os.DirFS(f.dirs[0])), nil)
}

// wantRightPages checks that no kind of read returns the miscopied page, and which backends a standby may read.
func (f *firstFill) wantRightPages(readable string) {
	f.t.Helper()
	ctx := f.t.Context()
	check := func(what string, data []byte, err error) {
		f.t.Helper()
		wantSame(f.t, what, err, nil)
		wantSame(f.t, what+" is wrong", bytes.Contains(data, []byte(miscopied)), false)
	}
	for range f.dirs {
		rev, err := f.m.LoadBefore(ctx, lastPageOID, storage.MaxTID)
		check("load", rev.Data, err)
	}
	if rev, err := f.m.LoadBefore(loadhint.Optional(ctx), lastPageOID, storage.MaxTID); !errors.Is(err, loadhint.ErrWouldWait) {
		check("read-ahead", rev.Data, err)
	}
	for range f.dirs {
		for txn, err := range f.m.Iterate(ctx, f.tids[29], f.tids[29]) {
			wantSame(f.t, "iterate", err, nil)
			for record, err := range txn.Records {
				check("iteration", record.Data, err)
			}
		}
	}
	var names []string
	for i := range f.dirs {
		if name := mirrorfixture.Name(i); health.Of(f.m).Readable(name) {
			names = append(names, name)
		}
	}
	wantSame(f.t, "readable at a standby", strings.Join(names, " "), readable)
}

// wantRightPagesThroughout starts the mirror, and checks its reads before, during and after the scrub, and after a restart.
func (f *firstFill) wantRightPagesThroughout(readable string) {
	f.t.Helper()
	f.cfg.Scrub.BytesPerSecond = 200 << 10 // so that each of its phases takes some seconds
	f.start()
	for range 30 {
		f.wantRightPages(readable)
		letPass(2 * time.Second)
	}
	wantSame(f.t, "warning", warnsOfDamage(f.m), true)
	f.wantRightPages(readable)
	f.stop()
	f.start()
	f.wantRightPages(readable)
}

// Without rule R9: an operator copies Python's file to the second disk, where a byte arrives wrong. Every other load
// returns it, even after the scrub has found the difference.
func TestFaultyCopyByHandReachesNoReader(t *testing.T) {
	for name, prepare := range map[string]func(*firstFill){
		"files":             func(*firstFill) {},
		"the copy is near":  func(f *firstFill) { f.cfg.Backends[1].Near = true },
		"a server's copy":   func(f *firstFill) { f.serveLikeZEO(1) },
		"a server's origin": func(f *firstFill) { f.serveLikeZEO(0) },
	} {
		t.Run(name, func(t *testing.T) {
			onFirstFill(t, 2, func(t *testing.T, f *firstFill) {
				f.copyByHand()
				f.corruptFile(1, lastPage, 0, miscopied)
				prepare(f)
				f.wantRightPagesThroughout("b1")
			})
		})
	}
}

func TestDifferenceReturnsWithADisabledBackendUnlessThatIsResynced(t *testing.T) {
	for _, name := range []string{"b1", "b2"} {
		t.Run(name, func(t *testing.T) {
			onFirstFill(t, 2, func(t *testing.T, f *firstFill) {
				ctx := t.Context()
				f.copyByHand()
				f.corruptFile(1, lastPage, 0, miscopied)
				f.start()
				letPass(time.Minute)
				wantSame(t, "disable", f.m.Disable(ctx, name, "for a new cable"), nil)
				wantSame(t, "recover", f.m.Recover(ctx, name), nil)
				f.wantRightPages("b1")
				letPass(time.Minute)
				f.wantRightPages("b1")
				wantSame(t, "warning", warnsOfDamage(f.m), true)

				wantSame(t, "disable", f.m.Disable(ctx, "b2", "it is wrong"), nil)
				wantSame(t, "resync", f.m.RecoverWith(ctx, "b2", raidstorage.RecoverOptions{Rollback: true, Full: true}), nil)
				wantSame(t, "warning after the resync", warnsOfDamage(f.m), false)
				letPass(time.Minute)
				f.wantRightPages("b1 b2")
			})
		})
	}
}

func TestCheckedBackendAnswersBeforeAnEarlierOneWithoutSums(t *testing.T) {
	onFirstFill(t, 2, func(t *testing.T, f *firstFill) {
		f.copyByHand()
		f.start()
		letPass(time.Minute)
		f.wantRightPages("b1 b2")
		f.stop()
		wantSame(t, "remove the sums", os.Remove(f.file(0)+".sums"), nil)
		f.corruptFile(0, lastPage, 0, miscopied)
		f.wantRightPagesThroughout("b2")
	})
}

func TestServersThatWereCopiedByHandShareReadsOnlyAfterTheirComparison(t *testing.T) {
	onFirstFill(t, 2, func(t *testing.T, f *firstFill) {
		f.copyByHand()
		f.serveLikeZEO(0)
		f.serveLikeZEO(1)
		f.cfg.Scrub.BytesPerSecond = 200 << 10
		for range 2 { // a restart interrupts the scrub
			f.start()
			f.wantRightPages("b1")
			f.stop()
		}
		f.start()
		letPass(time.Minute)
		f.wantRightPages("b1 b2")
	})
}

func TestServerThatWasFilledFromAMovedFileDoesNotTakeOverItsReads(t *testing.T) {
	onFirstFill(t, 2, func(t *testing.T, f *firstFill) {
		f.write(30)
		f.serveLikeZEO(1)
		f.cfg.AutoRecover = raidstorage.AutoRecoverOff
		f.start()
		wantSame(t, "recover", f.m.Recover(t.Context(), "b2"), nil)
		letPass(time.Minute)
		f.wantRightPages("b1")
		_, err := f.m.Verify(t.Context(), raidstorage.VerifyOptions{Blobs: true})
		wantSame(t, "verify", err, nil)
		f.wantRightPages("b1 b2")
	})
}

func TestUncomparedCopyAnswersIfTheFirstBackendFails(t *testing.T) {
	onFirstFill(t, 2, func(t *testing.T, f *firstFill) {
		f.copyByHand()
		f.cfg.AutoRecover = raidstorage.AutoRecoverOff
		f.start()
		f.onRead.Store(new(func([]byte) error { return os.ErrPermission }))
		rev, err := f.m.LoadBefore(t.Context(), lastPageOID, storage.MaxTID)
		wantSame(t, "load", err, nil)
		wantSame(t, "page", bytes.Contains(rev.Data, []byte(lastPage)), true)
	})
}

// A third backend with the wrong page would make it the majority.
func TestResyncDoesNotSpreadAFaultyCopyByHand(t *testing.T) {
	onFirstFill(t, 4, func(t *testing.T, f *firstFill) {
		f.copyByHand()
		f.corruptFile(1, lastPage, 0, miscopied)
		f.cfg.AutoRecover, f.cfg.Backends[1].Near = raidstorage.AutoRecoverOff, true
		f.cfg.Backends[2] = mirrorfixture.Unchecked(f.cfg.Backends[2])
		f.start()
		for _, name := range []string{"b3", "b4"} { // by records, and as bytes
			wantSame(t, "recover", f.m.Recover(t.Context(), name), nil)
		}
		report, err := f.m.Verify(t.Context(), raidstorage.VerifyOptions{KeepAll: true})
		wantSame(t, "verify", err, nil)
		for _, finding := range report.Listed {
			wantSame(t, "the backend of "+finding.String(), finding.Backend, "b2")
		}
		wantSame(t, "findings", report.Findings > 0, true)
	})
}
