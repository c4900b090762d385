package mirrortests

import (
	"context"
	"errors"
	"reflect"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// detectionTime is the time within which an idle mirror must detect a lost backend.
const detectionTime = 10 * time.Second

// idle lets d pass without any request to the mirror.
func idle(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// wantOut checks that a backend is no longer in sync, and that the reason contains text.
func (w *world) wantOut(m *raidstorage.Mirror, name, text string) {
	w.T.Helper()
	got, reason := mirrorfixture.State(m, name)
	if got == raidstorage.StateInSync || !strings.Contains(reason, text) {
		w.T.Errorf("%s is %v (%s), want it out with %q", name, got, reason, text)
	}
	if c := m.Status().Condition; c != raidstorage.Degraded {
		w.T.Errorf("the mirror is %v", c)
	}
}

func TestHealthCheckDetectsALostBackend(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "x")
		w.Backend("b2").CutOff()
		idle(detectionTime)
		w.wantOut(m, "b2", "the connection is cut")
		w.WantInSync("b1")
	})
}

func TestHealthCheckDetectsLostTransactions(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		first := w.MustCommit(m, 1, "x")
		last := w.MustCommit(m, 1, "y")
		if err := w.Disks[1].Another("by hand").TruncateAfter(t.Context(), first, last); err != nil {
			t.Fatal(err)
		}
		idle(detectionTime)
		w.wantOut(m, "b2", "before the last acknowledged transaction")
		w.WantInSync("b1")
	})
}

// The backend sends no notifications, as if they were lost.
func TestHealthCheckDetectsAForeignCommit(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "x")
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallNotify})
		w.MustCommit(w.Disks[1].Another("an old client"), 1, "foreign")
		idle(detectionTime)
		w.wantOut(m, "b2", "last transaction")
		mirrorfixture.WantData(t, m, 1, "x")
	})
}

// All backends hang at once, as they would on a shared disk. The last one is kept and reported.
func TestLastReplicaIsNotDroppedForASlowReply(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "x")
		for _, b := range []string{"b1", "b2"} {
			w.Backend(b).Inject(storagetest.Fault{Call: storagetest.CallLastTID, Kind: storagetest.HangHard})
		}
		idle(time.Minute)
		left := ""
		for _, b := range m.Status().Backends {
			if b.State == raidstorage.StateInSync {
				left += b.Name
				if !strings.Contains(b.Reason, "no heartbeat") {
					t.Errorf("the reason is %q", b.Reason)
				}
			}
		}
		if len(left) != 2 {
			t.Fatalf("in sync are %q, want one", left)
		}
		mirrorfixture.WantData(t, m, 1, "x")
		for _, b := range []string{"b1", "b2"} {
			w.Backend(b).Clear()
			w.Backend(b).Release()
		}
		idle(detectionTime)
		if got, reason := mirrorfixture.State(m, left); got != raidstorage.StateInSync || reason != "" {
			t.Errorf("%s answers again, and is %v (%s)", left, got, reason)
		}
	})
}

func TestHealthCheckSkipsABackendThatJustCommitted(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		asked := func() (n int) {
			for _, c := range w.Backend("b1").Calls() {
				if c.Call == storagetest.CallLastTID {
					n++
				}
			}
			return n
		}
		before := asked()
		for range 100 {
			w.MustCommit(m, 1, "x")
			idle(time.Second)
		}
		if asked() != before {
			t.Error("the health check requested the last tid of a backend that had just committed")
		}
		idle(detectionTime)
		if asked() == before {
			t.Error("the idle backend was not checked")
		}
	})
}

// checked is a storage that, like a file, is held exclusively and can check that it still exists.
type checked struct {
	*storagetest.FaultyStorage
	lost  atomic.Bool
	stall atomic.Int64 // duration of a Check
}

var errReplaced = errors.New("the file was replaced")

func (c *checked) Check(ctx context.Context) error {
	select {
	case <-time.After(time.Duration(c.stall.Load())):
	case <-ctx.Done():
		return ctx.Err()
	}
	if c.lost.Load() {
		return errReplaced
	}
	return nil
}

func (c *checked) Supports(capability reflect.Type) bool {
	return capability == reflect.TypeFor[storage.Checker]() || c.FaultyStorage.Supports(capability)
}

// checkable wraps each backend in a checked storage, and returns the wrappers by name.
func (w *world) checkable() map[string]*checked {
	files := make(map[string]*checked)
	for i, b := range w.Config.Backends {
		files[b.Name] = &checked{}
		w.Config.Backends[i].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			s, err := b.Open(ctx)
			if err != nil {
				return nil, err
			}
			files[b.Name].FaultyStorage = s.(*storagetest.FaultyStorage)
			return files[b.Name], nil
		}
	}
	return files
}

func TestAReplacedFileIsNoticed(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		files := w.checkable()
		m := w.Start()
		w.MustCommit(m, 1, "x")
		files["b2"].lost.Store(true)
		for range 5 { // successful commits do not replace the check
			w.MustCommit(m, 1, "y")
			idle(time.Second)
		}
		w.wantOut(m, "b2", errReplaced.Error())

		// The open file is all that remains of the last replica, so it is kept.
		files["b1"].lost.Store(true)
		idle(detectionTime)
		if got, reason := mirrorfixture.State(m, "b1"); got != raidstorage.StateInSync || !strings.Contains(reason, errReplaced.Error()) {
			t.Errorf("the last copy is %v (%s)", got, reason)
		}
		w.MustCommit(m, 1, "z")
		for _, c := range w.Backend("b1").Calls() {
			if c.Call == storagetest.CallClose {
				t.Error("the last copy was closed")
			}
		}
	})
}
