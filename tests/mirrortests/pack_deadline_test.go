package mirrortests

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// ownCollector starts a mirror with data to pack, in which b2 collects its own garbage.
func (w *world) ownCollector() (m *raidstorage.Mirror, through raidstorage.TID) {
	w.MakeZEOLike("b2")
	w.Config.Timeouts.Pack = time.Minute
	m = w.Start()
	through = w.tree(m)[2]
	<-time.After(time.Second) // simulated time; b2 must keep the last transaction
	w.MustCommit(m, 1, storagetest.Pickled("the last one"))
	return m, through
}

// A backend that hangs and ignores its context blocks neither this pack nor the next one. Its late
// reply to the first pack is not taken for a reply to another.
func TestPackLeavesABackendThatIgnoresItsContext(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m, through := w.ownCollector()
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallPack, Kind: storagetest.HangHard, Times: 1})
		begun := time.Now()
		err := m.Pack(t.Context(), raidstorage.PackOptions{Through: through, GC: true})
		if b := mirrorfixture.WantErr[*raidstorage.BackendError](t, "Pack", err); b.Backend != "b2" || b.Op != "pack" || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("the error is %v", err)
		}
		if took := time.Since(begun); took < time.Minute || took > 2*time.Minute {
			t.Errorf("Pack took %v with a deadline of 1m", took)
		}
		w.MustCommit(m, 1, storagetest.Pickled("goes on"))
		w.WantInSync("b1", "b2")
		if r := w.Record(); !slices.Equal(r.Unpacked, []string{"b2"}) || r.Lock != nil {
			t.Errorf("unpacked are %v, lock %v", r.Unpacked, r.Lock)
		}
		err = m.Pack(t.Context(), raidstorage.PackOptions{Through: through, GC: true})
		if b := mirrorfixture.WantErr[*raidstorage.BackendError](t, "the next pack", err); b.Backend != "b2" || !strings.Contains(b.Error(), "an earlier pack") {
			t.Errorf("while the call hangs, the next pack returned %v", err)
		}
		if got := count(w.Backend("b2"), storagetest.CallPack); got != 1 {
			t.Errorf("b2 received %d pack calls, want 1", got)
		}
		w.Backend("b2").Release()
		synctest.Wait()
		if r := w.Record(); !slices.Equal(r.Unpacked, []string{"b2"}) {
			t.Errorf("the late answer has made unpacked %v", r.Unpacked)
		}
		mustPack(t, m, through)
		w.wantPacked(through)
		w.WantInSync("b1", "b2")
	})
}

// The backend honors its context, so its pack stops at the deadline.
func TestPackEndsAtItsDeadline(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m, through := w.ownCollector()
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallPack, Kind: storagetest.Hang, Times: 1})
		begun := time.Now()
		err := m.Pack(t.Context(), raidstorage.PackOptions{Through: through, GC: true})
		if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "timed out after 1m") {
			t.Errorf("Pack: got %v", err)
		}
		if took := time.Since(begun); took != time.Minute {
			t.Errorf("Pack took %v, want its deadline of 1m", took)
		}
		mustPack(t, m, through)
		w.wantPacked(through)
	})
}

func TestCloseLeavesAPackThatHangs(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m, through := w.ownCollector()
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallPack, Kind: storagetest.HangHard, Times: 1})
		packed := make(chan error, 1)
		go func() { packed <- m.Pack(t.Context(), raidstorage.PackOptions{Through: through, GC: true}) }()
		w.Backend("b2").WaitFor(t.Context(), storagetest.CallPack, 1)
		begun := time.Now()
		err := m.Close()
		if took := time.Since(begun); took > 2*time.Minute || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Close returned %v after %v, and was to report the call that hangs", err, took)
		}
		if err := <-packed; !errors.Is(err, raidstorage.ErrClosed) {
			t.Errorf("Pack: %v", err)
		}
		w.Backend("b2").Release()
	})
}

// lateFinder ignores its context, and hangs before it calls decide.
type lateFinder struct {
	*storagetest.FaultyStorage
	release chan struct{}
	said    chan error
}

func (s lateFinder) FindGarbage(ctx context.Context, _ raidstorage.TID, decide func(context.Context) error) ([]raidstorage.OID, error) {
	<-s.release
	err := decide(context.WithoutCancel(ctx))
	s.said <- err
	return []raidstorage.OID{0, 1}, err
}

// A backend that hangs while it searches for garbage is abandoned for another one. When it resumes,
// it can neither decide anything nor block commits.
func TestAbandonedGarbageFinderHasNoLaterEffect(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.Timeouts.Pack = time.Minute
		late := lateFinder{release: make(chan struct{}), said: make(chan error, 1)}
		open := w.Config.Backends[0].Open
		w.Config.Backends[0].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			s, err := open(ctx)
			if err != nil {
				return nil, err
			}
			late.FaultyStorage = s.(*storagetest.FaultyStorage)
			return late, nil
		}
		m := w.Start()
		through := w.tree(m)[2]
		mustPack(t, m, through)
		w.wantPacked(through)
		close(late.release)
		if err := <-late.said; err == nil {
			t.Error("the decide callback succeeded for the abandoned backend")
		}
		w.MustCommit(m, 1, storagetest.Pickled("goes on"))
		w.WantInSync("b1", "b2")
		w.WantEqual("b1", "b2")
	})
}

// A backend that hangs during the comparison is abandoned, and the others are compared.
func TestComparisonLeavesABackendThatIgnoresItsContext(t *testing.T) {
	for _, call := range []storagetest.Call{storagetest.CallCurrentRecords, storagetest.CallNext} {
		t.Run(string(call), func(t *testing.T) {
			scenario(t, 3, func(t *testing.T, w *world) {
				m := w.Start()
				through := w.tree(m)[2]
				w.packExternally(2, raidstorage.PackOptions{Through: through, Decided: true, Garbage: []raidstorage.OID{0}})
				b2 := w.Backend("b2") // the current connection, which is replaced later
				var comparing atomic.Bool
				w.observe("b1", storagetest.CallCurrentRecords, func() { comparing.Store(true) })
				b2.Inject(storagetest.Fault{Call: call, Kind: storagetest.HangHard, Times: 1})
				begun := time.Now()
				err := m.Pack(t.Context(), raidstorage.PackOptions{Through: through, GC: true})
				if took := time.Since(begun); took > time.Minute {
					t.Errorf("Pack took %v with a hung backend, want at most 1m", took)
				}
				if b := mirrorfixture.WantErr[*raidstorage.BackendError](t, "Pack", err); b.Backend != "b2" {
					t.Errorf("the error is %v", err)
				}
				if d := mirrorfixture.WantErr[*raidstorage.DifferenceError](t, "Pack", err); d.Backend != "b3" || d.OID != 0 {
					t.Errorf("the others were not compared: %v", err)
				}
				b2.Release()
				if !comparing.Load() {
					t.Error("nothing was compared")
				}
			})
		})
	}
}

func TestComparisonHonorsItsRateLimit(t *testing.T) {
	for _, rate := range []int64{0, 100 << 10} {
		for _, own := range []bool{true, false} {
			t.Run(fmt.Sprint(rate, own), func(t *testing.T) {
				scenario(t, 2, func(t *testing.T, w *world) {
					opts := raidstorage.PackOptions{GC: true, Through: raidstorage.MaxTID}
					if own {
						opts.CompareBytesPerSecond = rate
					} else {
						w.Config.CompareBytesPerSecond = rate
					}
					m := w.Start()
					var refs []raidstorage.OID
					for oid := raidstorage.OID(1); oid <= 100; oid++ {
						w.MustCommit(m, oid, storagetest.Pickled(strings.Repeat("x", 10<<10)))
						refs = append(refs, oid)
					}
					w.MustCommit(m, 0, storagetest.Pickled("root", refs...))
					begun := time.Now()
					if err := m.Pack(t.Context(), opts); err != nil {
						t.Fatal(err)
					}
					took, want := time.Since(begun), time.Duration(0)
					if rate > 0 {
						want = 10 * time.Second // 1000 KiB
					}
					if took < want-want/10 || took > want+want/10 {
						t.Errorf("the comparison took %v, want about %v", took, want)
					}
				})
			})
		}
	}
}

// A backend that was refused because it alone had been packed rejoins once the others are packed.
func TestBackendThatAloneWasPackedRejoinsAfterTheNextPack(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		w.Config.AutoRecover = raidstorage.AutoRecoverOn
		w.MakeZEOLike("b3")
		m := w.Start()
		w.tree(m)
		<-time.After(time.Second) // simulated time
		w.MustCommit(m, 1, storagetest.Pickled("the last one"))
		for _, b := range []string{"b1", "b2"} {
			w.Backend(b).Inject(storagetest.Fault{Call: storagetest.CallSwitch, Times: 1})
		}
		pack := func() error {
			return m.Pack(t.Context(), raidstorage.PackOptions{Through: raidstorage.MaxTID, GC: true})
		}
		if err := pack(); !errors.Is(err, storagetest.ErrInjected) {
			t.Fatal(err)
		}
		w.Backend("b3").CutOff()
		w.MustCommit(m, 1, storagetest.Pickled("missed by b3"))
		w.waitReason(m, "b3", "pack again, then recover")
		<-time.After(time.Hour) // simulated time
		w.WantInSync("b1", "b2")
		if err := pack(); err != nil {
			t.Fatal(err)
		}
		w.WaitState(m, "b3", raidstorage.StateInSync)
		w.wantSameObjects(10, 11)
	})
}

// waitReason waits until a backend has failed with a reason that contains want.
func (w *world) waitReason(m *raidstorage.Mirror, name, want string) {
	w.T.Helper()
	ctx, cancel := context.WithTimeout(w.T.Context(), 24*time.Hour) // simulated time
	defer cancel()
	events := m.Watch(ctx)
	for {
		got, reason := mirrorfixture.State(m, name)
		if got == raidstorage.StateFailed && strings.Contains(reason, want) {
			return
		}
		if _, ok := <-events; !ok {
			w.T.Fatalf("backend %s is %v (%s)", name, got, reason)
		}
	}
}
