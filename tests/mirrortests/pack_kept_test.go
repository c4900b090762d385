package mirrortests

import (
	"context"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// mixed runs f with a native backend, b1, and a backend that collects its own garbage, b2. It does
// so once with staged packs and once with single-step packs. Neither backend can be degraded.
func mixed(t *testing.T, f func(t *testing.T, w *world)) {
	t.Helper()
	for _, one := range []bool{false, true} {
		t.Run(map[bool]string{false: "two steps", true: "one step"}[one], func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				if one {
					w.packsInOneStep()
					w.makeOneStepZEOLike("b2")
				} else {
					w.MakeZEOLike("b2")
				}
				w.Config.WriteQuorum, w.Config.StartQuorum = 2, 2
				f(t, w)
			})
		})
	}
}

// makeOneStepZEOLike is like MakeZEOLike, for backends that pack in one step.
func (w *world) makeOneStepZEOLike(names ...string) {
	for i := range w.Config.Backends {
		for _, n := range names {
			if b := &w.Config.Backends[i]; b.Name == n {
				open := b.Open
				b.Open = func(ctx context.Context) (raidstorage.Storage, error) {
					s, err := open(ctx)
					if err != nil {
						return nil, err
					}
					return mirrorfixture.ZEOLike{FaultyStorage: s.(oneStep).FaultyStorage}, nil
				}
			}
		}
	}
}

// wantRefused checks that a pack was refused because of oid, and that nothing has changed.
func (w *world) wantRefused(m *raidstorage.Mirror, err error, oid raidstorage.OID, epoch uint64) {
	w.T.Helper()
	if invalid := mirrorfixture.WantErr[*raidstorage.InvalidError](w.T, "Pack", err); !strings.Contains(invalid.Reason, "object "+oid.String()) {
		w.T.Errorf("the refusal does not name %v: %v", oid, err)
	}
	synctest.Wait()
	if r := w.Record(); r.Epoch != epoch || r.Lock != nil || r.Unfinished != nil {
		w.T.Errorf("the record is %+v, the epoch was %d", r, epoch)
	}
	if s := m.Status(); s.Condition != raidstorage.Optimal {
		w.T.Errorf("the mirror is %v: %s", s.Condition, s.Reason)
	}
	w.WantEqual("b1", "b2")
}

// wait advances the clock and commits, so that the pack time of a mirror with ZEO servers is after
// all earlier transactions.
func (w *world) wait(m *raidstorage.Mirror) raidstorage.TID {
	w.T.Helper()
	<-time.After(time.Second) // simulated time
	return w.MustCommit(m, 30, storagetest.Pickled(fmt.Sprint("at ", time.Now())))
}

// A ZEO server would remove an object that was unreachable at the pack time and referenced later,
// but the other backends would keep it. That pack is refused, and a pack to another time succeeds.
func TestMixedPackIsRefusedIfBackendsWouldDiffer(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		what  string
		later func(w *world, m *raidstorage.Mirror)
		oid   raidstorage.OID // the first object that the error names
		count int
	}{
		{"linked again", func(w *world, m *raidstorage.Mirror) {
			w.MustCommit(m, 0, storagetest.Pickled("root", 1, 10))
		}, 10, 2},
		{"linked by what is garbage itself", func(w *world, m *raidstorage.Mirror) {
			w.MustCommit(m, 12, storagetest.Pickled("written again", 11))
		}, 11, 1},
		// Undoing the last change would restore a revision that only one backend has.
		{"linked again and written again", func(w *world, m *raidstorage.Mirror) {
			w.MustCommit(m, 0, storagetest.Pickled("root", 1, 11))
			w.MustCommit(m, 11, storagetest.Pickled("written again"))
		}, 11, 1},
	} {
		t.Run(c.what, func(t *testing.T) {
			t.Parallel()
			mixed(t, func(t *testing.T, w *world) {
				m := w.Start()
				w.MustCommit(m, 0, storagetest.Pickled("root", 10))
				linked := w.MustCommit(m, 12, storagetest.Pickled("garbage"))
				<-time.After(time.Second) // simulated time
				through := w.tree(m)[2]
				w.wait(m)
				c.later(w, m)
				w.wait(m)
				epoch := w.Record().Epoch
				err := m.Pack(t.Context(), raidstorage.PackOptions{Through: through, GC: true})
				w.wantRefused(m, err, c.oid, epoch)
				if more := fmt.Sprintf("and %d more", c.count-1); strings.Contains(err.Error(), more) != (c.count > 1) {
					t.Errorf("the error does not report %d objects: %v", c.count, err)
				}
				mustPack(t, m, linked) // no garbage is this old
				mustPack(t, m, raidstorage.MaxTID)
				w.WantEqual("b1", "b2")
				w.WantInSync("b1", "b2")
				w.wantPacked(w.Record().PackHorizon)
			})
		})
	}
}

// If garbage is referenced again during a pack, a pack to the current time moves to a later time,
// and a pack to a fixed time is refused.
func TestMixedPackMovesOrIsRefusedIfGarbageIsRelinked(t *testing.T) {
	t.Parallel()
	for _, call := range []storagetest.Call{storagetest.CallFindGarbage, storagetest.CallStagePack, storagetest.CallCatchUp, storagetest.CallRelinked} {
		for _, now := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, to now: %v", call, now), func(t *testing.T) {
				scenario(t, 2, func(t *testing.T, w *world) {
					w.MakeZEOLike("b2")
					w.Config.WriteQuorum, w.Config.StartQuorum = 2, 2
					m := w.Start()
					through := w.tree(m)[2]
					w.MustCommit(m, 40, storagetest.Pickled("garbage for good"))
					w.wait(m)
					w.observe("b1", call, func() {
						w.MustCommit(m, 0, storagetest.Pickled("root", 1, 10))
						w.wait(m)
					})
					epoch := w.Record().Epoch
					if !now {
						w.wantRefused(m, m.Pack(t.Context(), raidstorage.PackOptions{Through: through, GC: true}), 10, epoch)
					} else {
						mustPack(t, m, raidstorage.MaxTID)
						w.wantPacked(w.Record().PackHorizon)
						w.wantObjectsAlike("b1", "b2")
						mirrorfixture.WantData(t, w.Disks[1], 40, "")
					}
					for _, s := range w.Disks {
						mirrorfixture.WantData(t, s, 10, storagetest.Pickled("garbage", 11))
						mirrorfixture.WantData(t, s, 11, storagetest.Pickled("below garbage"))
					}
				})
			})
		}
	}
}

// If garbage is referenced again during every attempt, the pack fails and changes nothing.
func TestMixedPackFailsIfGarbageIsRelinkedInEveryAttempt(t *testing.T) {
	t.Parallel()
	mixed(t, func(t *testing.T, w *world) {
		m := w.Start()
		w.tree(m)
		for oid := raidstorage.OID(50); oid < 60; oid++ {
			w.MustCommit(m, oid, storagetest.Pickled("garbage"))
		}
		w.wait(m)
		attempts := 0
		w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallFindGarbage, Kind: storagetest.Observe, Hook: func() {
			w.MustCommit(m, 0, storagetest.Pickled("root", 1, raidstorage.OID(50+attempts)))
			w.wait(m)
			attempts++
		}})
		epoch := w.Record().Epoch
		err := m.Pack(t.Context(), raidstorage.PackOptions{Through: raidstorage.MaxTID, GC: true})
		w.wantRefused(m, err, raidstorage.OID(50+attempts-1), epoch)
		if attempts != 4 {
			t.Errorf("there were %d attempts", attempts)
		}
		w.Backend("b1").Clear()
		mustPack(t, m, raidstorage.MaxTID)
		w.wantObjectsAlike("b1", "b2")
	})
}

// withoutKept is a native backend that cannot predict what ZEO servers would remove.
type withoutKept struct{ *storagetest.FaultyStorage }

func (s withoutKept) Supports(capability reflect.Type) bool {
	return capability != reflect.TypeFor[storage.KeptFinder]() && s.FaultyStorage.Supports(capability)
}

// Nothing is packed unless a native backend can predict what the ZEO servers would remove.
func TestMixedPackNeedsABackendThatPredictsZEOsGarbage(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		w.MakeZEOLike("b3")
		open := w.Config.Backends[1].Open
		for i := range w.Config.Backends[:2] {
			open := w.Config.Backends[i].Open
			w.Config.Backends[i].Open = func(ctx context.Context) (raidstorage.Storage, error) {
				s, err := open(ctx)
				if err != nil {
					return nil, err
				}
				return withoutKept{s.(*storagetest.FaultyStorage)}, nil
			}
		}
		m := w.Start()
		through := w.tree(m)[2]
		w.wait(m)
		epoch := w.Record().Epoch
		err := m.Pack(t.Context(), raidstorage.PackOptions{Through: through, GC: true})
		if u := mirrorfixture.WantErr[*raidstorage.UnsupportedError](t, "Pack", err); u.Capability != "KeptFinder" || w.Record().Epoch != epoch {
			t.Errorf("Pack: %v, at epoch %d, which was %d", err, w.Record().Epoch, epoch)
		}
		m.Close()
		w.Config.Backends[1].Open = open
		m = w.Start()
		mustPack(t, m, through)
		w.WantEqual("b1", "b2", "b3")
	})
}

// An asynchronous backend that collects its own garbage is not packed if it would remove objects
// that the others keep. The next pack makes up for it.
func TestAsyncBackendThatWouldDropMoreIsNotPacked(t *testing.T) {
	t.Parallel()
	for _, call := range []storagetest.Call{"", storagetest.CallStagePack} {
		t.Run(string(call), func(t *testing.T) {
			following(t, 2, func(t *testing.T, w *world, async string) {
				w.MakeZEOLike(async)
				m := w.Start()
				through := w.tree(m)[2]
				w.MustCommit(m, 40, storagetest.Pickled("garbage, too"))
				w.wait(m)
				link := func() { w.MustCommit(m, 0, storagetest.Pickled("root", 1, 10)) }
				if call == "" {
					link()
				} else {
					w.observe("b1", call, link)
				}
				<-time.After(time.Second) // simulated time
				mustPack(t, m, through)
				<-time.After(time.Minute)
				mirrorfixture.WantData(t, w.Disks[2], 10, storagetest.Pickled("garbage", 11))
				mirrorfixture.WantData(t, w.Disks[2], 11, storagetest.Pickled("below garbage"))
				if r := w.Record(); len(r.Unpacked) != 1 || r.Unpacked[0] != async {
					t.Errorf("unpacked are %v", r.Unpacked)
				}
				w.wait(m)
				<-time.After(time.Second) // until the commit has been replicated
				mustPack(t, m, raidstorage.MaxTID)
				<-time.After(time.Minute)
				w.wantPacked(w.Record().PackHorizon)
				w.wantObjectsAlike("b1", "b2", async)
			})
		})
	}
}

// slowKeptFinder is slow, after it has called decide, to predict what ZEO servers would remove.
type slowKeptFinder struct{ *storagetest.FaultyStorage }

func (s slowKeptFinder) FindKept(ctx context.Context, through raidstorage.TID, decide func(context.Context) error) (garbage, kept []raidstorage.OID, err error) {
	garbage, kept, err = s.FaultyStorage.FindKept(ctx, through, decide)
	select {
	case <-time.After(time.Hour): // simulated time
	case <-ctx.Done():
		return nil, nil, ctx.Err()
	}
	return garbage, kept, err
}

// Predicting what a ZEO server would remove can be slow if an undo has revived many objects.
// Commits do not wait for that search.
func TestSlowGarbagePredictionDoesNotBlockCommits(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.MakeZEOLike("b2")
		open := w.Config.Backends[0].Open
		w.Config.Backends[0].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			s, err := open(ctx)
			if err != nil {
				return nil, err
			}
			return slowKeptFinder{s.(*storagetest.FaultyStorage)}, nil
		}
		m := w.Start()
		through := w.tree(m)[2]
		w.wait(m)
		mustPack(t, m, through)
		w.WantEqual("b1", "b2")
		w.wantPacked(through)
	})
}

// An interrupted pack may have completed on only one backend. If an object that it removed is
// referenced again, that backend is no longer in sync, and the pack is repeated without it.
func TestInterruptedPackDropsABackendThatLostARelinkedObject(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		w.MakeZEOLike("b3")
		w.Config.WriteQuorum, w.Config.StartQuorum = 2, 2
		m := w.Start()
		through := w.tree(m)[2]
		w.wait(m)
		for _, b := range []string{"b1", "b2"} {
			w.Backend(b).Inject(storagetest.Fault{Call: storagetest.CallSwitch, Times: 1, Hook: func() {
				<-time.After(time.Millisecond) // simulated time; b3 has packed
				w.Register.Cut()
				for _, b := range []string{"b1", "b2", "b3"} {
					w.Backend(b).CutOff()
				}
			}})
		}
		if err := m.Pack(t.Context(), raidstorage.PackOptions{Through: through, GC: true}); err == nil {
			t.Fatal("the pack of a dead process succeeded")
		}
		w.Crash(m)
		mirrorfixture.WantData(t, w.Disks[0], 11, storagetest.Pickled("below garbage"))
		mirrorfixture.WantData(t, w.Disks[2], 11, "")
		m = w.Start()
		w.MustCommit(m, 0, storagetest.Pickled("root", 1, 10))
		<-time.After(time.Minute) // tids are ahead of the clock after a restart
		w.wait(m)
		m.Close()
		w.Config.AutoRecover = raidstorage.AutoRecoverOn
		m = w.Start()
		<-time.After(time.Hour) // simulated time
		if s := status(t, m, "b3"); s.State == raidstorage.StateInSync {
			t.Error("b3 is in sync and lacks what can be reached")
		}
		w.WantInSync("b1", "b2")
		if r := w.Record(); r.Unfinished != nil || len(r.Unpacked) != 1 || r.Lock != nil {
			t.Errorf("the record is %+v", r)
		}
		mirrorfixture.WantData(t, m, 11, storagetest.Pickled("below garbage"))
		w.WantEqual("b1", "b2")
	})
}
