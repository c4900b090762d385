//go:build long

package mirrortests

import (
	"bytes"
	"context"
	"errors"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/replica/native"
)

// holds reports whether the log or a blob of backend i contains text.
func (f *firstFill) holds(i int, text string) bool {
	return slices.ContainsFunc(append(f.blobFiles(i), f.file(i)), func(path string) bool {
		data, _ := os.ReadFile(path)
		return bytes.Contains(data, []byte(text))
	})
}

func (f *firstFill) wantUnconfirmed(names string) {
	f.t.Helper()
	wantSame(f.t, "unconfirmed", strings.Join(f.m.Status().Membership.Generation.Unconfirmed, " "), names)
}

// wantMark stops the mirror, and checks whether backend i counts as uncompared.
func (f *firstFill) wantMark(i int, want bool) {
	f.t.Helper()
	coverage, _ := native.Of((&byteFill{disks: f.disks}).alone(i)).Sums.Coverage(f.t.Context())
	wantSame(f.t, "uncompared", coverage.UncomparedImport, want)
}

func TestMisreadFirstFillsDoNotOutvoteTheirSource(t *testing.T) {
	for _, text := range []string{"page 28.", "photo 1."} {
		t.Run(text, func(t *testing.T) {
			onFirstFill(t, 3, func(t *testing.T, f *firstFill) {
				f.cfg.AutoRecover = raidstorage.AutoRecoverOff
				f.write(30)
				f.start()
				for i, name := range []string{"b2", "b3"} {
					f.misread(text, func() bool { return strings.Count(f.log.String(), messageBytes) == i })
					wantSame(t, "recover", f.m.Recover(t.Context(), name), nil)
					letPass(time.Second)
					wantSame(t, "the copy is intact", f.holds(i+1, text), false)
				}
				for _, repair := range []bool{false, true, true} {
					r, err := f.m.Verify(t.Context(), raidstorage.VerifyOptions{Blobs: true, Repair: repair})
					wantSame(t, "reported", err == nil && r.Findings > 0, true)
					wantSame(t, "findings against the source", r.Wrong["b1"], 0)
					wantSame(t, "the source is intact", f.holds(0, text), true)
					f.stop()
					f.start()
				}
			})
		})
	}
}

func TestFirstFillIsOptimalBeforeItIsChecked(t *testing.T) {
	onFirstFill(t, 2, func(t *testing.T, f *firstFill) {
		f.write(30)
		f.stallSecondRead()
		f.start()
		f.wantInSync("b1", "b2")
		f.wantWarningKinds("")
		wantSame(t, "condition", f.m.Status().Condition, raidstorage.Optimal)
		wantSame(t, "checked at the join", f.isChecked(0), false)
		<-time.After(5 * time.Second)
		wantSame(t, "checked", f.isChecked(0) && f.isChecked(1), true)
		f.wantUnconfirmed("")
	})
}

func TestCopyOfAnUnconfirmedFirstFillIsUnconfirmed(t *testing.T) {
	onFirstFill(t, 3, func(t *testing.T, f *firstFill) {
		f.cfg.AutoRecover = raidstorage.AutoRecoverOff
		f.write(30)
		f.start()
		f.misread("page 28.", func() bool { return f.hasLogged(messageRereading) && !f.hasLogged("not enough") })
		wantSame(t, "recover", f.m.Recover(t.Context(), "b2"), nil)
		letPass(time.Second)
		f.disable("b1")
		wantSame(t, "recover", f.m.Recover(t.Context(), "b3"), nil)
		f.repair()
		f.wantUnconfirmed("b2 b3")
		wantSame(t, "recover", f.m.Recover(t.Context(), "b1"), nil)
		f.repair()
		f.wantUnconfirmed("")
	})
}

func TestFirstFillThatJoinsAtItsSecondAttemptIsNotForeign(t *testing.T) {
	onFirstFill(t, 2, func(t *testing.T, f *firstFill) {
		f.cfg.AutoRecover = raidstorage.AutoRecoverOff
		f.write(30)
		f.start()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		f.onRead.Store(new(func([]byte) error {
			if f.hasLogged(messageBytes) && ctx.Err() == nil {
				cancel()
				<-time.After(time.Millisecond)
			}
			return nil
		}))
		wantSame(t, "canceled", errors.Is(f.m.Recover(ctx, "b2"), context.Canceled), true)
		letPass(time.Second)
		f.wantInSync("b1")
		wantSame(t, "recover", f.m.Recover(t.Context(), "b2"), nil)
		f.stop()
		f.cfg.AutoRecover = raidstorage.AutoRecoverOn
		f.forceAndWant("b2", false)
	})
}

func TestFirstFillIsConfirmedBeforeItReplacesItsSource(t *testing.T) {
	for text, replaces := range map[string]bool{"no such text": true, "page 7.": false, "photo 1.": false} {
		t.Run(text, func(t *testing.T) {
			onFirstFill(t, 1, func(t *testing.T, f *firstFill) {
				f.write(30)
				f.start()
				f.misread(text, func() bool { return !f.hasLogged(messageBytes) })
				wantSame(t, "replace", f.m.Replace(t.Context(), "b1", f.emptyBackend("b1")), nil)
				for range 2 {
					wantSame(t, "replaced", f.m.Recover(t.Context(), "b1") == nil, replaces)
				}
				f.wantLogged(messageBytes)
				f.wantUnconfirmed("")
				f.wantMark(1, !replaces)
			})
		})
	}
}

// wantNoMajority checks that a repair keeps the right page on b2, although b1 and b3 have the wrong one.
func (f *firstFill) wantNoMajority(third int) {
	f.t.Helper()
	letPass(time.Second)
	wantSame(f.t, "b3 has the wrong page", f.holds(third, miscopied), true)
	f.wantUnconfirmed("b3")
	f.repair()
	wantSame(f.t, "b2 has the right page", f.holds(1, lastPage), true)
}

// startWithWrongFirstBackend starts a mirror whose first two backends are known to differ. The third is still empty.
func (f *firstFill) startWithWrongFirstBackend(opts raidstorage.VerifyOptions) {
	f.cfg.AutoRecover = raidstorage.AutoRecoverOff
	f.copyByHand()
	f.corruptFile(0, lastPage, 0, miscopied)
	f.start()
	report, err := f.m.Verify(f.t.Context(), opts)
	wantSame(f.t, "the difference is found", err == nil && report.Findings > 0, true)
}

// Otherwise an operator adds a third backend to settle a difference, and a repair overwrites the right copy.
func TestCopyOfDisputedDataGivesItsSourceNoMajority(t *testing.T) {
	onFirstFill(t, 3, func(t *testing.T, f *firstFill) {
		f.startWithWrongFirstBackend(raidstorage.VerifyOptions{Blobs: true, Repair: true})
		wantSame(t, "recover", f.m.Recover(t.Context(), "b3"), nil)
		f.wantNoMajority(2)

		f.disable("b1")
		f.disable("b3")
		for _, name := range []string{"b1", "b3"} {
			wantSame(t, "resync", f.m.RecoverWith(t.Context(), name, raidstorage.RecoverOptions{Rollback: true, Full: true}), nil)
		}
		wantSame(t, "findings", f.repair().Findings, 0)
		f.wantUnconfirmed("")
	})
}

func TestReplacementWithDisputedDataGivesItsSourceNoMajority(t *testing.T) {
	onFirstFill(t, 3, func(t *testing.T, f *firstFill) {
		f.startWithWrongFirstBackend(raidstorage.VerifyOptions{Blobs: true, Repair: true})
		wantSame(t, "recover", f.m.Recover(t.Context(), "b3"), nil)
		letPass(time.Second)
		f.cfg.Backends[2] = f.emptyBackend("b3")
		f.serveLikeZEO(2) // so that it is filled by records
		wantSame(t, "replace", f.m.Replace(t.Context(), "b3", f.cfg.Backends[2]), nil)
		wantSame(t, "fill", f.m.Recover(t.Context(), "b3"), nil)
		f.wantNoMajority(3)
	})
}

func TestFollowerThatWasFilledBeforeTheDifferenceWasFoundGivesItsSourceNoMajority(t *testing.T) {
	onFirstFill(t, 3, func(t *testing.T, f *firstFill) {
		f.cfg.Backends[2].Role = raidstorage.RoleAsync
		f.startWithWrongFirstBackend(raidstorage.VerifyOptions{Blobs: true, Repair: true})
		wantSame(t, "b3 has the wrong page", f.holds(2, miscopied), true)
		wantSame(t, "promote", f.m.Promote(t.Context(), "b3"), nil)
		f.wantNoMajority(2)
	})
}

// No difference is listed at the promotion, because the backend with the right page is disabled.
func TestFollowerThatWasFilledWithDisputedDataGivesItsSourceNoMajority(t *testing.T) {
	onFirstFill(t, 3, func(t *testing.T, f *firstFill) {
		third := f.cfg.Backends[2]
		third.Role, f.cfg.Backends = raidstorage.RoleAsync, f.cfg.Backends[:2]
		f.startWithWrongFirstBackend(raidstorage.VerifyOptions{Blobs: true, Repair: true})
		f.stop()
		f.cfg.Backends = append(f.cfg.Backends, third)
		f.start()
		f.disable("b2")
		wantSame(t, "promote", f.m.Promote(t.Context(), "b3"), nil)
		wantSame(t, "recover", f.m.Recover(t.Context(), "b2"), nil)
		f.wantNoMajority(2)
	})
}

// A second read shows only that the copy equals its source.
func TestSecondReadConfirmsNoCopyOfDisputedData(t *testing.T) {
	onFirstFill(t, 3, func(t *testing.T, f *firstFill) {
		f.startWithWrongFirstBackend(raidstorage.VerifyOptions{KeepAll: true}) // b1 stays uncompared
		wantSame(t, "recover", f.m.Recover(t.Context(), "b3"), nil)
		letPass(time.Second)
		f.wantLogged(messageRereading)
		f.wantNoMajority(2)
	})
}
