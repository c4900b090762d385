package mirrortests

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// An asynchronous backend ends up with the same objects as the others, however far it lagged during
// the pack and whatever is referenced again after the cut (rule K1).
func TestAsyncBackendIsPackedAtTheCut(t *testing.T) {
	t.Parallel()
	const (
		inTime  = "it has everything"
		behind  = "it is behind the pack time"
		away    = "it cannot be reached"
		dies    = "the process dies before it is packed"
		twice   = "two packs while it is away"
		changed = "garbage is linked again after the cut"
	)
	for _, own := range []bool{false, true} {
		for _, what := range []string{inTime, behind, away, dies, twice, changed} {
			t.Run(map[bool]string{false: "by the same set, ", true: "by its own decision, "}[own]+what, func(t *testing.T) {
				following(t, 2, func(t *testing.T, w *world, async string) {
					if own {
						w.MakeZEOLike(async)
					}
					m := w.Start()
					w.MustCommit(m, 0, storagetest.Pickled("root", 1))
					w.MustCommit(m, 40, storagetest.Pickled("what all have in common")) // survives every pack
					synctest.Wait()
					away := func(is bool) {
						w.SetDown(is, async)
						if is {
							w.Backend(async).CutOff()
							time.Sleep(20 * time.Second) // until the failure is detected
						}
					}
					if what == behind {
						w.Backend(async).Inject(storagetest.Fault{Call: storagetest.CallVote, Kind: storagetest.Hang})
					}
					if what != inTime && what != changed && what != behind {
						away(true)
					}
					w.tree(m)
					w.MustCommit(m, 20, storagetest.Pickled("garbage, too"))
					through := w.MustCommit(m, 0, storagetest.Pickled("root", 1, 40))
					time.Sleep(time.Second)
					w.MustCommit(m, 30, storagetest.Pickled("later"))
					if what == changed { // after the cut, before any backend is packed
						w.observe("b1", storagetest.CallPack, func() { w.MustCommit(m, 0, storagetest.Pickled("root", 1, 40, 10)) })
					}
					mustPack(t, m, through)
					if what == twice {
						w.MustCommit(m, 1, storagetest.Pickled("child again"))
						through = w.MustCommit(m, 0, storagetest.Pickled("root", 40))
						time.Sleep(time.Second)
						w.MustCommit(m, 31, storagetest.Pickled("later still"))
						mustPack(t, m, through)
					}
					w.MustCommit(m, 32, storagetest.Pickled("after the pack"))
					switch what {
					case dies:
						w.Crash(m)
						w.SetDown(false, async)
						m = w.Start()
					case behind:
						w.Backend(async).Clear()
						w.Backend(async).Release()
					default:
						away(false)
					}
					time.Sleep(time.Minute)
					if n := status(t, m, async).LagTransactions; n != 0 {
						t.Fatalf("the async backend is %d transactions behind: %s", n, status(t, m, async).Reason)
					}
					if own && what != inTime && what != changed { // extra objects are allowed, but recorded
						if r := w.Record(); !slices.Equal(r.Unpacked, []string{async}) {
							t.Errorf("unpacked are %v", r.Unpacked)
						}
						mustPack(t, m, through)
						time.Sleep(time.Minute)
					}
					w.wantPacked(w.Record().PackHorizon)
					w.wantObjectsAlike("b1", "b2", async)
				})
			})
		}
	}
}

// wantObjectsAlike checks that the named disks hold the same current records.
func (w *world) wantObjectsAlike(names ...string) {
	w.T.Helper()
	var first map[raidstorage.OID]raidstorage.TID
	for i := range w.Disks {
		if !slices.Contains(names, mirrorfixture.Name(i)) {
			continue
		}
		serials := make(map[raidstorage.OID]raidstorage.TID)
		for rec, err := range w.Disks[i].Another("objects").CurrentRecords(context.Background(), 0) {
			if err != nil {
				w.T.Fatal(err)
			}
			serials[rec.OID] = rec.TID
		}
		if first == nil {
			first = serials
			continue
		}
		for oid, serial := range serials {
			if first[oid] != serial {
				w.T.Errorf("%s has object %v of %v, %s has %v", mirrorfixture.Name(i), oid, serial, names[0], first[oid])
			}
		}
		if len(first) != len(serials) {
			w.T.Errorf("%s has %d objects, %s has %d", mirrorfixture.Name(i), len(serials), names[0], len(first))
		}
	}
}

// An asynchronous backend receives nothing after the cut until it is packed. Otherwise its own
// garbage collection would keep objects that were referenced again later.
func TestAsyncBackendPausesAtTheCutUntilPacked(t *testing.T) {
	following(t, 2, func(t *testing.T, w *world, async string) {
		w.MakeZEOLike(async)
		m := w.Start()
		through := w.tree(m)[2]
		time.Sleep(time.Second)
		w.Backend(async).Inject(storagetest.Fault{Call: storagetest.CallVote, Kind: storagetest.Hang, Times: 1},
			storagetest.Fault{Call: storagetest.CallPack, Kind: storagetest.Hang, Times: 1})
		w.MustCommit(m, 30, storagetest.Pickled("later"))
		mustPack(t, m, through)
		w.MustCommit(m, 0, storagetest.Pickled("root", 1, 10)) // a dangling reference on every backend
		synctest.Wait()
		w.Backend(async).Release() // the vote; replication reaches the cut, with more pending
		synctest.Wait()
		cut := w.Log(async)
		if last := cut[len(cut)-1]; len(last.Records) != 1 || last.Records[0].OID != 30 {
			t.Errorf("before it was packed it had transaction %v", last.TID)
		}
		w.Backend(async).Release()
		synctest.Wait()
		w.wantObjectsAlike("b1", "b2", async)
		w.wantPacked(w.Record().PackHorizon)
	})
}

// A comparison or the next pack makes up for a failed pack of an asynchronous backend.
func TestFailedPackOfAnAsyncBackendIsRepeated(t *testing.T) {
	following(t, 2, func(t *testing.T, w *world, async string) {
		m := w.Start()
		through := w.tree(m)[2]
		w.MustCommit(m, 30, storagetest.Pickled("later"))
		synctest.Wait()
		w.Backend(async).Inject(storagetest.Fault{Call: storagetest.CallPack, Times: 1})
		mustPack(t, m, through)
		synctest.Wait()
		w.wantObjectsAlike("b1", "b2", async)
		w.wantPacked(through)
	})
}

// The record lists an asynchronous backend as unpacked for as long as it has the garbage.
func TestAsyncBackendThatKeepsItsGarbageStaysUnpacked(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]storagetest.Fault{
		"damage hides its garbage": {Call: storagetest.CallFindGarbage, Err: &raidstorage.CorruptError{Reason: "unreadable pickle"}},
		"it cancels its pack":      {Call: storagetest.CallPack, Err: context.Canceled},
	} {
		t.Run(name, func(t *testing.T) {
			following(t, 2, func(t *testing.T, w *world, async string) {
				m := w.Start()
				through := w.tree(m)[2]
				w.MustCommit(m, 30, storagetest.Pickled("later"))
				synctest.Wait()
				w.Backend(async).Inject(fault)
				mustPack(t, m, through)
				synctest.Wait()
				if unpacked := w.Record().Unpacked; !slices.Equal(unpacked, []string{async}) {
					t.Errorf("unpacked are %v, want %s", unpacked, async)
				}
				w.Backend(async).Clear()
				if err := m.Promote(t.Context(), async); err != nil {
					t.Fatal(err)
				}
				w.wantObjectsAlike("b1", "b2", async)
				w.wantPacked(through)
			})
		})
	}
}

// A comparison cannot restore an object that only the others have, so the backend is refused and
// the missing object is reported.
func TestAsyncBackendThatLacksAnObjectIsRefused(t *testing.T) {
	following(t, 2, func(t *testing.T, w *world, async string) {
		m := w.Start()
		through := w.tree(m)[2]
		w.MustCommit(m, 30, storagetest.Pickled("later"))
		synctest.Wait()
		w.SetDown(true, async)
		w.Backend(async).CutOff()
		time.Sleep(20 * time.Second)
		w.packExternally(2, raidstorage.PackOptions{Through: through, Decided: true, Garbage: []raidstorage.OID{1}})
		mustPack(t, m, through)
		m.Close()
		w.SetDown(false, async)
		m = w.Start()
		time.Sleep(time.Minute)
		b := status(t, m, async)
		if b.State != raidstorage.StateFailed {
			t.Errorf("the async backend that lacks an object is %v (%s), want failed", b.State, b.Reason)
		}
		mirrorfixture.WantErr[*raidstorage.DifferenceError](t, "Promote", m.Promote(t.Context(), async))
		w.WantInSync("b1", "b2")
	})
}

// Promoting an asynchronous backend that has not been packed yet packs it.
func TestPromotionPacksAnUnpackedAsyncBackend(t *testing.T) {
	following(t, 2, func(t *testing.T, w *world, async string) {
		m := w.Start()
		through := w.tree(m)[2]
		w.MustCommit(m, 30, storagetest.Pickled("later"))
		synctest.Wait()
		w.Backend(async).Inject(storagetest.Fault{Call: storagetest.CallPack, Kind: storagetest.Hang, Times: 1})
		mustPack(t, m, through)
		synctest.Wait()
		if err := m.Promote(t.Context(), async); err != nil {
			t.Fatal(err)
		}
		w.WantInSync("b1", "b2", "b3")
		w.wantObjectsAlike("b1", "b2", async)
		w.wantPacked(through)
	})
}

// A backend is asynchronous for a while, and is down while the others are packed. After a restart
// it resumes replication or becomes a full backend, as configured.
func TestAsyncBackendThatMissedAPackRejoins(t *testing.T) {
	t.Parallel()
	for _, role := range []raidstorage.Role{raidstorage.RoleAsync, raidstorage.RoleFull} {
		t.Run(role.String(), func(t *testing.T) {
			t.Parallel()
			scenarioIn(t, 2, func(t *testing.T, w *world) {
				w.Config.AutoRecover = raidstorage.AutoRecoverOn
				if role == raidstorage.RoleFull {
					w.Config.Backends[1].Role = raidstorage.RoleAsync
				}
				m := w.Start()
				w.tree(m)
				if err := m.Demote(t.Context(), "b2"); err != nil {
					t.Fatal(err)
				}
				for i := range 6 {
					w.MustCommit(m, 1, storagetest.Pickled(fmt.Sprint("revision ", i)))
					time.Sleep(time.Minute) // simulated time
				}
				m.Close()
				w.SetDown(true, "b2")
				m = w.Start()
				w.MustCommit(m, 1, storagetest.Pickled("the last"))
				mustPack(t, m, raidstorage.MaxTID)
				m.Close()
				w.SetDown(false, "b2")
				want := raidstorage.StateFollowing
				if role == raidstorage.RoleFull {
					w.Config.Backends[1].Role, want = raidstorage.RoleFull, raidstorage.StateInSync
				}
				m = w.Start()
				time.Sleep(10 * time.Minute) // simulated time
				if b := m.Status().Backends[1]; b.State != want {
					t.Errorf("the backend that missed the pack did not rejoin, and is %v: %s", b.State, b.Reason)
				}
			})
		})
	}
}
