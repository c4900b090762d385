package maintenance

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/storage"
)

type testPack struct{}

func (testPack) String() string     { return "packing" }
func (testPack) Started() time.Time { return time.Time{} }
func (testPack) Waits(string)       {}

func newLock() *Lock[testPack] {
	return New[testPack](time.Now, nil, func() {})
}

func wantBusy(t *testing.T, err error, holder string) {
	t.Helper()
	if busy, ok := errors.AsType[*storage.BusyError](err); !ok || busy.Holder != holder {
		t.Fatalf("got %v, want to be blocked by a %s", err, holder)
	}
}

func TestWaitingChangeCancelsALaterRecoveryOfADepartingName(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l, ctx := newLock(), t.Context()
		endVerification, err := l.Share(ctx, "verify", "verification", true)
		if err != nil {
			t.Fatal(err)
		}
		recovering, cancel := context.WithCancel(ctx)
		defer cancel()
		cancels := make(map[string]func()) // the lock's mutex guards it
		changed := make(chan error)
		go func() {
			changed <- l.BeginChange(ctx, false, []string{"b"}, func(name string) {
				if cancel := cancels[name]; cancel != nil {
					cancel()
				}
			})
		}()
		synctest.Wait()
		endRecovery, err := l.BeginRecovery(ctx, "b", true)
		if err != nil {
			t.Fatal(err)
		}
		cancels["b"] = cancel
		context.AfterFunc(recovering, endRecovery)
		endVerification()
		if err := <-changed; err != nil {
			t.Fatal(err)
		}
		wantBusy(t, l.CheckRecovery("b", true), "change")
	})
}

func TestChangeWithoutWaitingStopsOnlyTheRecoveriesOfDepartingBackends(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l, ctx := newLock(), t.Context()
		end, err := l.BeginRecovery(ctx, "b", true)
		if err != nil {
			t.Fatal(err)
		}
		wantBusy(t, l.BeginChange(ctx, true, []string{"a"}, func(name string) { t.Errorf("%s was interrupted", name) }), "recovery of b")
		if err := l.BeginChange(ctx, true, []string{"b"}, func(string) { go end() }); err != nil {
			t.Fatal(err)
		}
	})
}

func TestBackendInterruptsPacksOnlyTwiceInARow(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l, ctx := newLock(), t.Context()
		beginPack := func() {
			t.Helper()
			if err := l.BeginPack(ctx, testPack{}, true, func() { go l.End() }); err != nil {
				t.Fatal(err)
			}
			wantBusy(t, l.CheckRecovery("a", true), "pack")
			if err := l.AwaitRecovery(ctx, "a", true); err != nil { // the grace period
				t.Fatal(err)
			}
		}
		for range maxOvertakes {
			beginPack()
			wantBusy(t, l.CheckRecovery("b", false), "pack")
			end, err := l.BeginRecovery(ctx, "b", true)
			if err != nil {
				t.Fatal(err)
			}
			end()
		}
		beginPack()
		wantBusy(t, l.CheckRecovery("b", true), "pack")
		l.End()
		beginPack()
		if err := l.CheckRecovery("b", true); err != nil {
			t.Errorf("after a completed pack: %v", err)
		}
		l.PinPack()
		wantBusy(t, l.CheckRecovery("b", true), "pack")
		l.End()
	})
}

func TestPackStopsRestingWhenAnUrgentRecoveryWaitsForIt(t *testing.T) {
	t.Parallel()
	l, ctx := newLock(), loadhint.Background(t.Context())
	if err := l.BeginPack(ctx, testPack{}, true, func() {}); err != nil {
		t.Fatal(err)
	}
	l.PinPack()
	for _, urgent := range []bool{false, true} {
		if err := l.CheckRecovery("b", urgent); err == nil || loadhint.JobOf(ctx).TakesTurns() == urgent {
			t.Errorf("urgent=%v: got %v, and the pack takes turns: %v", urgent, err, !urgent)
		}
	}
	if l.End(); !loadhint.JobOf(ctx).TakesTurns() {
		t.Error("the next attempt of the pack would not take turns")
	}
}
