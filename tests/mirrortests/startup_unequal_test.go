package mirrortests

import (
	"context"
	"errors"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/disk/placement"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// unequalCopies returns ways in which disk 1 can differ from disk 0 although both end alike.
func unequalCopies() map[string]func(*world) {
	return map[string]func(*world){
		"packed further": func(w *world) {
			wantSame(w.T, "pack", w.Disks[1].Pack(w.T.Context(), raidstorage.PackOptions{Through: w.Serial(w.Disks[1], 2)}), nil)
		},
		"fewer objects": func(w *world) { w.rewriteDisk(1, func(r *raidstorage.Record) { r.OID = 1 }) },
	}
}

func TestFirstStartLeavesUnequalCopiesToAResync(t *testing.T) {
	t.Parallel()
	for name, change := range unequalCopies() {
		t.Run(name, func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				w.startWithThreeObjects().Close()
				change(w)
				w.Config.Membership = new(raidstorage.MemoryRegister)
				if inSync := w.Start().Status().Membership.InSync; !slices.Equal(inSync, []string{"b1"}) {
					t.Errorf("%v are in sync", inSync)
				}
			})
		})
	}
}

// Otherwise the mirror would take the answer of either for that of both, and pack both by the garbage of one.
func TestUnequalBackendsThatAreForcedTogetherCountAsPackedDifferently(t *testing.T) {
	t.Parallel()
	for name, change := range unequalCopies() {
		t.Run(name, func(t *testing.T) {
			scenario(t, 3, func(t *testing.T, w *world) {
				w.startWithThreeObjects().Close()
				change(w)
				w.Config.Force = []string{"b1", "b2", "b3"}
				if unpacked := w.Start().Status().Membership.Unpacked; len(unpacked) != 3 {
					t.Errorf("only %v count as packed differently", unpacked)
				}
			})
		})
	}
}

func TestForcedFirstStartLeavesAnotherDatabaseAlone(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.MustCommit(w.Disks[1], 1, "another database")
		letPass(time.Minute)
		w.commitStandalone(0, 2)
		w.Config.Force = []string{"b1"}
		mirrorfixture.WantErr[*raidstorage.DivergedError](t, "Recover", w.Start().Recover(t.Context(), "b2"))
		mirrorfixture.WantData(t, w.Disks[1], 1, "another database")
	})
}

// An undo does not advance the checkpoint, so only the end of the log at the shutdown shows that it is lost (rule S8).
func TestStartIsRefusedIfTheOnlyReplicaLacksTheLastUndo(t *testing.T) {
	scenario(t, 1, func(t *testing.T, w *world) {
		w.Config.Membership = &w.Register.Stored
		m := w.startWithThreeObjects()
		last := w.MustCommit(m, 1, "a mistake")
		old := w.snapshot(0)
		storagetest.Transact(t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error { return raidstorage.Undo(t.Context(), txn, last) })
		m.Close()
		w.Disks[0], old = old, w.Disks[0]
		w.refused("the undo is lost")
		w.Disks[0] = old
		mirrorfixture.WantData(t, w.Start(), 1, "original")
	})
}

// The tids that a crashed mirror had reserved lie seconds ahead, so another program's next commit falls among them.
func TestCommitOfAnotherProgramIsNotTruncatedAsInFlight(t *testing.T) {
	t.Parallel()
	for name, leave := range map[string]func(*world) *raidstorage.Mirror{
		"it left before the first commit": func(w *world) *raidstorage.Mirror {
			m := w.Start()
			wantSame(w.T, "disable", m.Disable(w.T.Context(), "b2", "test"), nil)
			return m
		},
		"it is another storage": func(w *world) *raidstorage.Mirror {
			w.Config.Backends[1].Identity = "a copy"
			w.SetDown(true, "b2")
			defer w.SetDown(false, "b2")
			return w.Start()
		},
	} {
		t.Run(name, func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				w.Config.Backends[1].Identity = "the original"
				w.Crash(w.startWithThreeObjects())
				m := leave(w)
				letPass(time.Second)
				w.commitStandalone(1, 1)
				mirrorfixture.WantErr[*raidstorage.DivergedError](t, "Recover", m.Recover(t.Context(), "b2"))
				mirrorfixture.WantData(t, w.Disks[1], 1, "alone 0")
			})
		})
	}
}

// A record that names a transaction which only some backends hold would refuse the others after the next crash.
func TestCheckpointOfAStartIsHeldByAllInSyncBackends(t *testing.T) {
	t.Parallel()
	for _, isDown := range []bool{false, true} {
		scenarioIn(t, 2, func(t *testing.T, w *world) {
			w.FinishOnlyAt(w.startWithThreeObjects(), "b1", "unacknowledged")
			w.SetDown(isDown, "b2")
			w.Register.On(func(raidstorage.Membership) mirrorfixture.RegisterFault { return mirrorfixture.RegisterDies })
			if m, err := raidstorage.Open(t.Context(), w.Config); err == nil {
				m.Close()
				t.Fatal("the start has survived its store")
			}
			w.Register.Renew()
			w.SetDown(false, "b2")
			w.SetDown(true, "b1")
			mirrorfixture.WantData(t, w.Start(), 1, "original")
		})
	}
}

// versionedDisk is marked with a Python version, or else cannot tell. Like a ZEO server, it may be unable to truncate.
type versionedDisk struct {
	*storagetest.FaultyStorage
	python int
	isZEO  bool
}

func (d versionedDisk) Python2() bool { return d.python == 2 }

func (d versionedDisk) Supports(capability reflect.Type) bool {
	if capability == reflect.TypeFor[storage.Python2Holder]() {
		return d.python != 0
	}
	return d.FaultyStorage.Supports(capability) && !(d.isZEO && capability == reflect.TypeFor[storage.Truncater]())
}

// Another program has appended one transaction to b1, which the start would otherwise copy to b2 (rules V13, O4).
func TestStartRollsNoBackendForwardThatNeedsAResync(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		disks      [2]versionedDisk
		isRestored bool
	}{
		"b1 was converted to Python 3":       {disks: [2]versionedDisk{{python: 3}, {python: 2}}},
		"b1 may have been converted":         {disks: [2]versionedDisk{{}, {python: 2, isZEO: true}}},
		"b2 was restored to an earlier time": {isRestored: true},
	} {
		t.Run(name, func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				w.startWithThreeObjects().Close()
				w.commitStandalone(0, 1)
				for i, disk := range c.disks {
					w.Config.Backends[i].Open = func(ctx context.Context) (raidstorage.Storage, error) {
						if i == 1 && c.isRestored {
							openargs.Of(ctx).Report(placement.State{Restore: placement.Restore{ID: "1"}})
						}
						return versionedDisk{storagetest.Faulty(w.Disks[i].Another("disk")), disk.python, disk.isZEO}, nil
					}
				}
				mirrorfixture.WantData(t, w.Start(), 1, "alone 0")
				mirrorfixture.WantData(t, w.Disks[1], 1, "original")
				w.WantInSync("b1")
			})
		})
	}
}

// The mirror would serve without those commits, and its own would diverge from them (rule S11).
func TestCommitsOnABackendOutsideTheInSyncSetRefuseTheStart(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*world, []rewriteMark){
		"it was rewritten too":                  func(_ *world, marks []rewriteMark) { marks[0].isSet.Store(true) },
		"it has a new name":                     func(w *world, _ []rewriteMark) { w.Config.Backends[0].Name = "renamed" },
		"another backend has used the same tid": func(w *world, _ []rewriteMark) { w.MustCommit(w.Disks[1], 1, "other data") },
	} {
		t.Run(name, func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				w.Config.Membership = &w.Register.Stored
				marks := w.markableDisks()
				m := w.startWithThreeObjects()
				wantSame(t, "disable", errors.Join(m.Disable(t.Context(), "b1", "test"), m.Close()), nil)
				letPass(time.Second)
				w.commitStandalone(0, 1)
				change(w, marks)
				w.refused(name)
			})
		})
	}
}

func TestStartIsRefusedIfTheConfigurationLeavesTooFewBackendsInSync(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		w.Config.WriteQuorum, w.Config.StartQuorum = 2, 2
		m := w.startWithThreeObjects()
		wantSame(t, "disable", errors.Join(m.Disable(t.Context(), "b1", "test"), m.Close()), nil)
		w.Config.Backends = w.Config.Backends[:2]
		w.refused("b3 is no longer configured")
	})
}

// The record calls b2 complete, so only the start can tell that its state is about to be overwritten (rule O9).
func TestStateThatWasRestoredWithTheRecordIsRemembered(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.startWithThreeObjects().Close()
		restored := w.Serial(w.Disks[1], 3)
		letPass(time.Minute)
		w.commitStandalone(0, 1) // a commit of the mirror, as far as a disk without checksums shows
		wantSame(t, "the overwritten state", w.Start().Status().Membership.Overwritten["b2"], restored)
	})
}
