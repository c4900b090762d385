package mirrortests

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// wrapForPack puts a wrapper around each connection to backend i.
func (w *world) wrapForPack(i int, wrap func(*storagetest.FaultyStorage) raidstorage.Storage) {
	open := w.Opener(i)
	w.Config.Backends[i].Open = func(ctx context.Context) (raidstorage.Storage, error) {
		s, err := open(ctx)
		if err != nil {
			return nil, err
		}
		return wrap(s.(*storagetest.FaultyStorage)), nil
	}
}

func (w *world) wantFailedCollection(m *raidstorage.Mirror, through raidstorage.TID) {
	w.T.Helper()
	if m.Pack(w.T.Context(), raidstorage.PackOptions{Through: through, GC: true}) == nil {
		w.T.Error("the pack has succeeded")
	}
}

// wantTreeGarbageOn checks that these disks still have the garbage of [world.tree].
func (w *world) wantTreeGarbageOn(disks ...int) {
	w.T.Helper()
	for _, i := range disks {
		mirrorfixture.WantData(w.T, w.Disks[i], 11, storagetest.Pickled("below garbage"))
	}
}

func (w *world) wantMarkedUnpacked(names ...string) {
	w.T.Helper()
	if got := w.Record().Unpacked; !slices.Equal(got, names) {
		w.T.Errorf("the unpacked backends are %v, want %v", got, names)
	}
}

// The damaged backend may have the only intact copy of other data.
func TestDamageThatStopsTheFirstComparisonStopsThePack(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		through := w.tree(m)[2]
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallCurrentRecords, Err: &raidstorage.CorruptError{Reason: "bad record"}})
		w.wantFailedCollection(m, through)
		w.wantTreeGarbageOn(0, 1)
		w.WantInSync("b1", "b2")
	})
}

func TestBackendThatLacksAnObjectStaysIfTheOtherCannotReplaceIt(t *testing.T) {
	t.Parallel()
	for _, reason := range []string{"the revision is damaged there", "it lacks another object"} {
		t.Run(reason, func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				m := w.Start()
				w.tree(m)
				w.MustCommit(m, 2, storagetest.Pickled("second child"))
				through := w.MustCommit(m, 0, storagetest.Pickled("root", 1, 2))
				w.observe("b2", storagetest.CallEndPack, func() {
					w.packExternally(1, raidstorage.PackOptions{Through: through, Decided: true, Garbage: []raidstorage.OID{1, 2}})
					if reason == "it lacks another object" {
						w.packExternally(0, raidstorage.PackOptions{Through: through, Decided: true, Garbage: []raidstorage.OID{0}})
						return
					}
					w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallIterate, Err: &raidstorage.CorruptError{Reason: "flipped oid"}})
				})
				w.wantFailedCollection(m, through)
				letPass(time.Second)
				w.WantInSync("b1", "b2")
			})
		})
	}
}

// idlePacker reports that it has packed, and removes nothing.
type idlePacker struct{ oneStep }

func (idlePacker) Pack(context.Context, raidstorage.PackOptions) error { return nil }

func TestBackendThatKeepsTheGarbageStaysUnpacked(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.wrapForPack(1, func(s *storagetest.FaultyStorage) raidstorage.Storage { return idlePacker{oneStep{s}} })
		m := w.Start()
		w.wantFailedCollection(m, w.tree(m)[2])
		w.wantMarkedUnpacked("b2")
	})
}

func TestInterruptedComparisonLeavesAllBackendsUnpacked(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.MakeZEOLike("b1", "b2")
		m := w.Start()
		through := w.tree(m)[2]
		w.wait(m)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		w.observe("b2", storagetest.CallPack, func() { w.observe("b2", storagetest.CallCurrentRecords, cancel) })
		if m.Pack(ctx, raidstorage.PackOptions{Through: through, GC: true}) == nil {
			t.Error("the pack has succeeded")
		}
		w.wantMarkedUnpacked("b1", "b2")
	})
}

// It may differ from the backend that has found the garbage (rule K22).
func TestBackendThatRejoinsDuringAPackIsNotPacked(t *testing.T) {
	t.Parallel()
	for _, steps := range []string{"one step", "staged"} {
		t.Run(steps, func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				w.Config.StartQuorum, w.Config.WriteQuorum = 2, 2
				w.Config.RetryMin, w.Config.RetryMax = time.Second, time.Second
				if steps == "one step" {
					w.packsInOneStep()
				}
				m := w.Start()
				through := w.tree(m)[2]
				w.SetDown(true, "b2")
				w.Backend("b2").CutOff()
				if _, err := mirrorfixture.Commit(m, 1, storagetest.Pickled("fails")); err == nil {
					t.Fatal("a commit without b2")
				}
				w.observe("b1", storagetest.CallFindGarbage, func() {
					w.SetDown(false, "b2")
					w.WaitState(m, "b2", raidstorage.StateInSync)
				})
				w.wantFailedCollection(m, through)
				w.wantTreeGarbageOn(1)
				w.wantMarkedUnpacked("b2")
			})
		})
	}
}

// lockless checks for new references without blocking commits.
type lockless struct{ *storagetest.FaultyStorage }

type locklessPack struct{ storage.StagedPack }

func (s lockless) StagePack(ctx context.Context, opts raidstorage.PackOptions) (storage.StagedPack, error) {
	staged, err := s.FaultyStorage.StagePack(ctx, opts)
	return locklessPack{staged}, err
}

func (s locklessPack) Relinked(ctx context.Context, after raidstorage.TID, _ func(context.Context) error) ([]raidstorage.OID, error) {
	return s.StagedPack.Relinked(ctx, after, func(context.Context) error { return nil })
}

func TestNoCutIsMadeWhileCommitsCanRelinkGarbage(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		for i := range w.Disks {
			w.wrapForPack(i, func(s *storagetest.FaultyStorage) raidstorage.Storage { return lockless{s} })
		}
		m := w.Start()
		w.wantFailedCollection(m, w.tree(m)[2])
		w.wantTreeGarbageOn(0, 1)
	})
}

// A file does not read again the transactions in which that check has failed.
func TestFinderThatFailsToCheckForNewReferencesDoesNotMakeTheCut(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		through := w.tree(m)[2]
		for _, name := range []string{"b1", "b2"} {
			w.Backend(name).Inject(storagetest.Fault{Call: storagetest.CallStagePack, Kind: storagetest.Observe, Delay: time.Minute},
				storagetest.Fault{Call: storagetest.CallRelinked, Times: 1})
		}
		w.wantFailedCollection(m, through)
		w.wantTreeGarbageOn(0, 1)
	})
}

// The follower's copy of an undo may lack the back pointer by which Python keeps what it has brought back.
func TestZEOFollowerSkipsAPackThatAnUndoMaySpan(t *testing.T) {
	t.Parallel()
	for _, when := range []string{"before the pack", "during the pack", "unknown"} {
		t.Run(when, func(t *testing.T) {
			following(t, 1, func(t *testing.T, w *world, async string) {
				w.MakeZEOLike(async)
				m := w.Start()
				through := w.tree(m)[2]
				w.wait(m)
				undo := func() { undoTransaction(t, m, through); letPass(time.Second) }
				switch letPass(time.Second); when {
				case "before the pack":
					undo()
				case "during the pack":
					w.observe("b1", storagetest.CallFindGarbage, undo)
				default: // the first iteration looks for a later pack
					w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallIterate, After: 1, Times: 1})
				}
				mustPack(t, m, through)
				letPass(time.Minute)
				w.wantTreeGarbageOn(1)
				w.wantMarkedUnpacked(async)
			})
		})
	}
}

// That garbage may be in use at the earlier time that the backup has reached (rule K11).
func TestPackByGivenGarbageIsRefusedWhileTheBackupIsBehind(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		archive := w.limitPacks()
		m := w.Start()
		archive(w.tree(m)[2])
		unlinked := w.MustCommit(m, 0, storagetest.Pickled("root"))
		err := m.Pack(t.Context(), raidstorage.PackOptions{Through: unlinked, Decided: true, Garbage: []raidstorage.OID{1}})
		mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "Pack", err)
		mirrorfixture.WantData(t, m, 1, storagetest.Pickled("child 2"))
	})
}

// A ZEO server rounds the pack time up, and would then remove a revision that the next, unarchived commit replaces.
func TestPackOfAZEOServerStopsShortOfTheArchivedTransaction(t *testing.T) {
	t.Parallel()
	mixed(t, func(t *testing.T, w *world) {
		archive := w.limitPacks()
		m := w.Start()
		w.tree(m)
		archived := w.wait(m)
		archive(archived)
		w.wait(m)
		mustPack(t, m, raidstorage.MaxTID)
		if horizon := w.Record().PackHorizon; horizon == 0 || archived.Time().Sub(horizon.Time()) < time.Millisecond {
			t.Errorf("the pack time is %v, and the backup has reached %v", horizon, archived)
		}
	})
}

// A ZEO server would drop the last transaction, and seem to have lost a commit (rule K6).
func TestLastTransactionIsNotPackedWithoutTheRootObject(t *testing.T) {
	t.Parallel()
	for cause, fault := range map[string]storagetest.Fault{
		"the root cannot be rewritten": {Call: storagetest.CallVote, Err: &raidstorage.ConflictError{}},
		"the log cannot be read":       {Call: storagetest.CallIterate, Times: 1, Err: &raidstorage.InvalidError{Op: "iterate"}},
	} {
		t.Run(cause, func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				w.MakeZEOLike("b1", "b2")
				m := w.Start()
				w.tree(m)
				last := w.wait(m)
				for _, name := range []string{"b1", "b2"} {
					w.Backend(name).Inject(fault)
				}
				mustPack(t, m, raidstorage.MaxTID)
				wantSame(t, "serial of the last garbage", w.Serial(m, 30), last)
			})
		})
	}
}

// The backends of the inner mirror may be on hosts that ignore the damage mark (rule K8).
func TestNestedMirrorAsksNoDamagedBackendForGarbage(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.tree(m)
		mirrorfixture.CopyDamagedRoot(t, m)
		verify(t, m, raidstorage.VerifyOptions{})
		for _, name := range []string{"b1", "b2"} {
			w.observe(name, storagetest.CallFindGarbage, func() { t.Error("a backend was asked") })
		}
		_, err := m.FindGarbage(t.Context(), raidstorage.MaxTID, func(context.Context) error { return nil })
		mirrorfixture.WantErr[*raidstorage.CorruptError](t, "FindGarbage", err)
	})
}

// wrongCollector removes as many objects as there is garbage in [world.tree], but one of them is in use.
type wrongCollector struct{ mirrorfixture.ZEOLike }

func (s wrongCollector) Pack(ctx context.Context, opts raidstorage.PackOptions) error {
	return s.FaultyStorage.Pack(ctx, raidstorage.PackOptions{Through: opts.Through, Decided: true, Garbage: []raidstorage.OID{1, 10}})
}

func TestEqualCountsDoNotSpareAZEOServerTheComparison(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.wrapForPack(1, func(s *storagetest.FaultyStorage) raidstorage.Storage {
			return wrongCollector{mirrorfixture.ZEOLike{FaultyStorage: s}}
		})
		m := w.Start()
		through := w.tree(m)[2]
		w.wait(m)
		w.wantFailedCollection(m, through)
		w.WaitState(m, "b2", raidstorage.StateFailed)
	})
}

// Until a pack to that later time, the other backend has objects that may be in use, or may be garbage (rule K7).
func TestExternalPackLeavesAllBackendsUnpacked(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.MakeZEOLike("b1", "b2")
		m := w.Start()
		through := w.tree(m)[2]
		w.MustCommit(m, 0, storagetest.Pickled("root without a child"))
		w.packExternally(1, raidstorage.PackOptions{Through: w.wait(m), GC: true})
		w.wantFailedCollection(m, through)
		w.wantMarkedUnpacked("b1", "b2")
	})
}

func TestDifferenceInGarbageStopsAPackThatKeepsIt(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.fillSite(0)
		d.changeUnseen(0, "garbage", storagetest.Pickled("altered"))
		err := d.m.Pack(t.Context(), raidstorage.PackOptions{Through: raidstorage.MaxTID})
		mirrorfixture.WantErr[*raidstorage.DifferenceError](t, "Pack", err)
	})
}

func TestZEOFollowerSkipsAPackWhoseFinderCannotPredictItsGarbage(t *testing.T) {
	following(t, 1, func(t *testing.T, w *world, async string) {
		w.wrapForPack(0, func(s *storagetest.FaultyStorage) raidstorage.Storage { return withoutKept{s} })
		w.MakeZEOLike(async)
		m := w.Start()
		through := w.tree(m)[2]
		w.wait(m)
		w.MustCommit(m, 0, storagetest.Pickled("root", 1, 10))
		letPass(time.Second)
		mustPack(t, m, through)
		letPass(time.Minute)
		w.wantTreeGarbageOn(0, 1)
	})
}

// If it was packed to a later time, it cannot tell what the ZEO server would remove.
func TestBackendWhosePackTimeIsUnknownFindsNoGarbage(t *testing.T) {
	t.Parallel()
	mixed(t, func(t *testing.T, w *world) {
		m := w.Start()
		through := w.tree(m)[2]
		w.MustCommit(m, 0, storagetest.Pickled("root", 1, 10))
		w.packExternally(0, raidstorage.PackOptions{Through: w.wait(m)})
		w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallIterate, Times: 1})
		w.wantFailedCollection(m, through)
		w.wantTreeGarbageOn(0, 1)
	})
}

func TestPackKeepsWhatATransactionInDoubtRefersTo(t *testing.T) {
	t.Parallel()
	for _, steps := range []string{"one step", "staged"} {
		t.Run(steps, func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				w.Config.StartQuorum, w.Config.WriteQuorum = 2, 2
				if steps == "one step" {
					w.packsInOneStep()
				}
				m := w.Start()
				through := w.tree(m)[2]
				w.SetDown(true, "b2")
				w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallFinish, Kind: storagetest.Disconnect})
				w.WantUnknown(m, 0, storagetest.Pickled("root", 1, 10))
				w.wantFailedCollection(m, through)
				if m.Pack(t.Context(), raidstorage.PackOptions{Through: through, Decided: true, Garbage: []raidstorage.OID{10, 11}}) == nil {
					t.Error("the pack by given garbage has succeeded")
				}
				w.wantTreeGarbageOn(0, 1)
			})
		})
	}
}

// It may or may not have switched, so its state is unknown.
func TestBackendWhoseSwitchHangsLeavesAtOnce(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		through := w.tree(m)[2]
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallSwitch, Kind: storagetest.HangHard})
		defer w.Backend("b2").Release()
		w.wantFailedCollection(m, through)
		w.WaitState(m, "b2", raidstorage.StateFailed)
	})
}
