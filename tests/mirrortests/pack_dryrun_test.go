package mirrortests

import (
	"context"
	"errors"
	"reflect"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// The estimate of one backend matches what the pack removes from each backend. A dry run does not
// change the record.
func TestDryRunMatchesThePack(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		through := w.tree(m)[2]
		w.MustCommit(m, 12, storagetest.Pickled("later"))
		opts := raidstorage.PackOptions{Through: through, GC: true}
		record := w.Record()
		e, err := m.EstimatePack(t.Context(), opts)
		if err != nil || e.Objects != 2 || e.Revisions != 2 || e.Through != through || len(e.Classes) != 1 {
			t.Fatalf("the estimate is %+v, %v", e, err)
		}
		if now := w.Record(); !reflect.DeepEqual(now, record) {
			t.Errorf("the dry run has written the record: %+v", now)
		}
		before := map[int]int64{}
		for name, s := range w.Disks {
			_, before[name], _ = s.Size(t.Context())
		}
		mustPack(t, m, through)
		for name, s := range w.Disks {
			if _, after, err := s.Size(t.Context()); err != nil || before[name]-after != e.Bytes {
				t.Errorf("backend %d has lost %d bytes, %v, not %d", name, before[name]-after, err, e.Bytes)
			}
		}
		if e, err := m.EstimatePack(t.Context(), opts); err != nil || e.Objects+e.Revisions+e.Bytes != 0 {
			t.Errorf("after the pack the estimate is %+v, %v", e, err)
		}
	})
}

// Without garbage collection, a dry run neither searches for garbage nor counts it.
func TestDryRunWithoutGC(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		through := w.tree(m)[2]
		e, err := m.EstimatePack(t.Context(), raidstorage.PackOptions{Through: through})
		if err != nil || e.Objects != 0 || e.Revisions != 2 {
			t.Errorf("the estimate is %+v, %v", e, err)
		}
	})
}

// Commits continue during an estimate. A backend that hangs times out and stays in sync.
func TestDryRunAllowsCommitsAndTimesOut(t *testing.T) {
	for _, call := range []storagetest.Call{storagetest.CallFindGarbage, storagetest.CallEstimatePack} {
		t.Run(string(call), func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				w.Config.Timeouts.Pack = time.Minute
				m := w.Start()
				through := w.tree(m)[2]
				for _, b := range []string{"b1", "b2"} {
					w.Backend(b).Inject(storagetest.Fault{Call: call, Kind: storagetest.HangHard})
				}
				done := make(chan error, 1)
				go func() {
					_, err := m.EstimatePack(context.Background(), raidstorage.PackOptions{Through: through, GC: true})
					done <- err
				}()
				synctest.Wait()
				w.MustCommit(m, 1, storagetest.Pickled("meanwhile"))
				if err := <-done; !errors.Is(err, context.DeadlineExceeded) {
					t.Errorf("the dry run returned %v, want context.DeadlineExceeded", err)
				}
				w.WantInSync("b1", "b2")
				w.Backend("b1").Release()
				w.Backend("b2").Release()
			})
		})
	}
}

// A dry run needs at least one native backend.
func TestDryRunNeedsANativeBackend(t *testing.T) {
	for _, c := range []struct {
		name    string
		selfish []string
	}{{"one", []string{"b1"}}, {"none", []string{"b1", "b2"}}} {
		t.Run(c.name, func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				w.MakeZEOLike(c.selfish...)
				m := w.Start()
				through := w.tree(m)[2]
				e, err := m.EstimatePack(t.Context(), raidstorage.PackOptions{Through: through, GC: true})
				if len(c.selfish) == 1 {
					if err != nil || e.Through != through {
						t.Errorf("the estimate is %+v, %v", e, err)
					}
					return
				}
				mirrorfixture.WantErr[*raidstorage.UnsupportedError](t, "a dry run", err)
			})
		})
	}
}

// If one backend fails, another provides the estimate.
func TestDryRunFailsOverToAnotherBackend(t *testing.T) {
	for _, call := range []storagetest.Call{storagetest.CallFindGarbage, storagetest.CallEstimatePack} {
		for _, fails := range []string{"b1", "b2"} {
			t.Run(string(call)+" of "+fails, func(t *testing.T) {
				scenario(t, 2, func(t *testing.T, w *world) {
					m := w.Start()
					through := w.tree(m)[2]
					w.Backend(fails).Inject(storagetest.Fault{Call: call})
					e, err := m.EstimatePack(t.Context(), raidstorage.PackOptions{Through: through, GC: true})
					if err != nil || e.Objects != 2 {
						t.Errorf("the estimate is %+v, %v", e, err)
					}
					w.WantInSync("b1", "b2")
				})
			})
		}
	}
}
