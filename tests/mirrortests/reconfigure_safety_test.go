package mirrortests

import (
	"context"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/disk/placement"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// The other update has removed b3, which may have missed commits since.
func TestFailedChangeDoesNotRevertTheUpdateOfAnotherServer(t *testing.T) {
	t.Parallel()
	for name, edit := range map[string]func(*raidstorage.Membership){
		"another reason": func(r *raidstorage.Membership) { r.Reason = "b3 has failed" },
		"another time":   func(r *raidstorage.Membership) { r.Time = r.Time.Add(time.Second) },
	} {
		t.Run(name, func(t *testing.T) {
			scenario(t, 3, func(t *testing.T, w *world) {
				m := w.startWithThreeObjects()
				contested := w.Record().Epoch + 1
				w.Register.On(func(next raidstorage.Membership) mirrorfixture.RegisterFault {
					if next.Epoch == contested {
						edit(&next)
						_ = w.Register.Stored.CompareAndSet(t.Context(), next) // only the first call succeeds
					}
					return mirrorfixture.RegisterWorks
				})
				mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "Remove", m.Remove(t.Context(), "b3"))
				w.WantInSync("b1", "b2")
			})
		})
	}
}

// The record still calls the old storage in sync, so that one must get the commits.
func TestOldStorageServesIfTheSwitchToItsReplacementIsNotStored(t *testing.T) {
	t.Parallel()
	withReplacement(t, raidstorage.AutoRecoverOff, func(t *testing.T, w *world, m *raidstorage.Mirror, next raidstorage.Backend) {
		w.Register.On(func(r raidstorage.Membership) mirrorfixture.RegisterFault {
			if r.Identities["b2"] == next.Identity {
				return mirrorfixture.RegisterFails
			}
			return mirrorfixture.RegisterWorks
		})
		wantSame(t, "replace", m.Replace(t.Context(), "b2", next), nil)
		mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "Recover", m.Recover(t.Context(), "b2"))
		w.MustCommit(m, 1, "later")
		w.WantEqual("b1", "b2")
	})
}

// Only the leaving backend has the transaction, whose outcome its client does not know.
func TestBackendDoesNotLeaveWhileAnOutcomeIsUnknown(t *testing.T) {
	t.Parallel()
	for name, leave := range map[string]func(*testing.T, *raidstorage.Mirror) error{
		"remove": func(t *testing.T, m *raidstorage.Mirror) error { return m.Remove(t.Context(), "b2") },
		"demote": func(t *testing.T, m *raidstorage.Mirror) error { return m.Demote(t.Context(), "b2") },
	} {
		t.Run(name, func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				m := w.startWithThreeObjects()
				w.Register.On(func(next raidstorage.Membership) mirrorfixture.RegisterFault {
					if len(next.Members) == 1 || len(next.Roles) > 0 {
						return mirrorfixture.RegisterWorks
					}
					return mirrorfixture.RegisterFails
				})
				w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallFinish, Times: 1})
				w.WantUnknown(m, 1, "in doubt")
				letPass(time.Minute)
				wantSame(t, "refused", leave(t, m) != nil, true)
				w.WantInSync("b1", "b2")
			})
		})
	}
}

// The leaving backend may be the one that is right. Only disabling a backend decides that.
func TestBackendDoesNotLeaveDuringAContradiction(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.startWithThreeObjects()
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallVote, Times: 1, Err: &raidstorage.ConflictError{OID: 1, Committed: 99}})
		_, err := mirrorfixture.Commit(m, 1, "contested")
		mirrorfixture.WantErr[*raidstorage.ContradictionError](t, "commit", err)
		mirrorfixture.WantErr[*raidstorage.ContradictionError](t, "Remove", m.Remove(t.Context(), "b1"))
		mirrorfixture.WantErr[*raidstorage.ContradictionError](t, "Demote", m.Demote(t.Context(), "b1"))
		w.WantInSync("b1", "b2")
	})
}

// Filling it would undo a restore to an earlier time (rule O4).
func TestRestoredReplacementIsNotFilledAutomatically(t *testing.T) {
	t.Parallel()
	withReplacement(t, raidstorage.AutoRecoverOn, func(t *testing.T, w *world, m *raidstorage.Mirror, next raidstorage.Backend) {
		w.Disks[2] = w.snapshot(0)
		restored := len(w.Log("b3"))
		w.MustCommit(m, 1, "after the time of the restore")
		next.Open = func(ctx context.Context) (raidstorage.Storage, error) {
			openargs.Of(ctx).Report(placement.State{Restore: placement.Restore{ID: "1"}})
			return w.Opener(2)(ctx)
		}
		wantSame(t, "replace", m.Replace(t.Context(), "b2", next), nil)
		letPass(time.Minute)
		wantSame(t, "transactions of the replacement", len(w.Log("b3")), restored)
		w.WantEqual("b1", "b2")
	})
}

// The forced start has overruled the old storage, and no identity shows that the new one is another.
func TestReplacementInheritsNoPermissionToBeTruncated(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		w.Config.Backends = w.Config.Backends[:2]
		w.startWithThreeObjects().Close()
		w.Disks[2] = w.snapshot(0)
		w.commitStandalone(2, 1)
		w.SetDown(true, "b2")
		w.Config.Force = []string{"b1"}
		m := w.Start()
		wantSame(t, "replace", m.Replace(t.Context(), "b2", raidstorage.Backend{Open: w.Opener(2)}), nil)
		mirrorfixture.WantErr[*raidstorage.DivergedError](t, "Recover", m.Recover(t.Context(), "b2"))
		mirrorfixture.WantData(t, w.Disks[2], 1, "alone 0")
	})
}

// It misses the commits until it is open again.
func TestRenamedBackendLeavesTheInSyncSetWithTheChange(t *testing.T) {
	t.Parallel()
	withReplacement(t, raidstorage.AutoRecoverOff, func(t *testing.T, w *world, m *raidstorage.Mirror, _ raidstorage.Backend) {
		renamed := w.Config.Backends[1]
		renamed.Name = "renamed"
		w.Register.On(func(next raidstorage.Membership) mirrorfixture.RegisterFault {
			if len(next.InSync) != 1 {
				t.Errorf("the record lists %v as in sync", next.InSync)
			}
			return mirrorfixture.RegisterWorks
		})
		wantSame(t, "rename", m.Replace(t.Context(), "b2", renamed), nil)
		w.WantInSync("b1")
	})
}
