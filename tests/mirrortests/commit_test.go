package mirrortests

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// With a write quorum of one, one backend finishes and the other hangs (rules C5 and C7).
//
// Without rule C7: B1 has finished, B2 is pending, and the client is acknowledged. B1 dies. B2
// crashes and returns without the transaction.
func TestNoAcknowledgementWhileAHungBackendIsInSync(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallFinish, Kind: storagetest.HangHard})
		var inSyncAtAck []string
		done := make(chan error)
		start := time.Now()
		go func() {
			_, err := mirrorfixture.Commit(m, 1, "x")
			record, _ := w.Register.Stored.Load(t.Context())
			inSyncAtAck = record.InSync
			done <- err
		}()
		w.Backend("b2").WaitFor(t.Context(), storagetest.CallFinish, 1)
		synctest.Wait()
		mirrorfixture.WantData(t, m, 1, "") // finished on b1, but not visible yet
		select {
		case err := <-done:
			t.Fatalf("acknowledged (%v) while b2 is pending and in sync", err)
		default:
		}
		if err := <-done; err != nil {
			t.Fatalf("commit: %v", err)
		}
		if !slices.Equal(inSyncAtAck, []string{"b1"}) {
			t.Errorf("acknowledged with in sync = %v, want [b1]", inSyncAtAck)
		}
		if took := time.Since(start); took > mirrorfixture.FinishTimeout+time.Second {
			t.Errorf("the commit took %v, more than one deadline", took)
		}
		start = time.Now()
		w.MustCommit(m, 1, "y")
		if took := time.Since(start); took != 0 {
			t.Errorf("the next commit took %v because of a backend that is out already", took)
		}
		w.Backend("b2").Release()
	})
}

// The update of the record fails in each possible way (rule C8).
//
// Without rule C8: I still contains a backend that lacks the transaction, and it may be the only
// survivor.
func TestNoAcknowledgementIfTheMembershipUpdateFails(t *testing.T) {
	t.Parallel()
	for what, fault := range map[string]mirrorfixture.RegisterFault{
		"refuses": mirrorfixture.RegisterFails, "loses the reply": mirrorfixture.RegisterLosesReply, "is late": mirrorfixture.RegisterIsLate,
	} {
		t.Run("the register "+what, func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				m := w.Start()
				w.MustCommit(m, 1, "before")
				w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallFinish, Kind: storagetest.LoseReply})
				w.Register.On(func(raidstorage.Membership) mirrorfixture.RegisterFault { return fault })
				w.WantUnknown(m, 1, "doubtful")
				mirrorfixture.WantData(t, m, 1, "before")
				if _, err := mirrorfixture.Commit(m, 2, "next"); err == nil {
					t.Error("the next commit went on with the outcome in doubt and the register away")
				}
				w.Register.On(nil)
				w.MustCommit(m, 2, "next") // resolution runs first, and finds the transaction on both
				mirrorfixture.WantData(t, m, 1, "doubtful")
				for _, err := range w.Register.Deliver() {
					if _, ok := errors.AsType[*raidstorage.EpochError](err); !ok {
						t.Errorf("a change of the record that was late had effect: %v", err)
					}
				}
				w.MustCommit(m, 3, "after")
				m.Close()
				record, _ := w.Register.Stored.Load(t.Context())
				w.WantEqual(record.InSync...)
			})
		})
	}
}

// The in-sync set never shrinks below the write quorum, and never becomes empty (rules C4 and M3).
//
// Without rule M3: The only backend with acknowledged data is removed.
func TestCommitNeverShrinksTheInSyncSetBelowTheQuorum(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		w.Config.AutoRecover = raidstorage.AutoRecoverOn
		m := w.Start()
		w.MustCommit(m, 1, "before")
		w.SetDown(true, "b2", "b3")
		w.Backend("b2").CutOff()
		w.Backend("b3").CutOff()
		_, err := mirrorfixture.Commit(m, 1, "after")
		if !isUnavailable(err) {
			t.Fatalf("commit with one of three: got %v, want *UnavailableError", err)
		}
		record, _ := w.Register.Stored.Load(t.Context())
		if len(record.InSync) < 2 {
			t.Errorf("in sync are %v, fewer than W", record.InSync)
		}
		mirrorfixture.WantData(t, m, 1, "before")
		w.SetDown(false, "b2", "b3")
		w.WaitState(m, "b2", raidstorage.StateInSync)
		w.MustCommit(m, 1, "after")
	})
}

// A vote fails when the write quorum needs every backend (rule C4).
func TestFailedVoteBelowTheQuorumAbortsAndChangesNothing(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.WriteQuorum = 2
		m := w.Start()
		w.MustCommit(m, 1, "before")
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallVote, Times: 1})
		if _, err := mirrorfixture.Commit(m, 1, "after"); !isUnavailable(err) {
			t.Fatalf("got %v, want *UnavailableError", err)
		}
		w.WantInSync("b1", "b2")
		mirrorfixture.WantData(t, m, 1, "before")
		w.WaitState(m, "b2", raidstorage.StateInSync)
		w.MustCommit(m, 1, "after")
		w.WantEqual("b1", "b2")
	})
}

func TestHungBackendDelaysOnlyOneCommit(t *testing.T) {
	t.Parallel()
	for _, kind := range []storagetest.Kind{storagetest.Hang, storagetest.HangHard} {
		for _, call := range []storagetest.Call{storagetest.CallBegin, storagetest.CallStore, storagetest.CallVote, storagetest.CallFinish} {
			t.Run(fmt.Sprint(kind, " ", call), func(t *testing.T) {
				scenario(t, 3, func(t *testing.T, w *world) {
					m := w.Start()
					w.Backend("b2").Inject(storagetest.Fault{Call: call, Kind: kind})
					start := time.Now()
					w.MustCommit(m, 1, "x")
					if took, limit := time.Since(start), max(mirrorfixture.VoteTimeout, mirrorfixture.FinishTimeout); took > limit {
						t.Errorf("the commit took %v, more than %v", took, limit)
					}
					start = time.Now()
					for i := range 10 {
						w.MustCommit(m, raidstorage.OID(i), "y")
						mirrorfixture.WantData(t, m, raidstorage.OID(i), "y")
					}
					if took := time.Since(start); took != 0 {
						t.Errorf("afterwards ten commits took %v", took)
					}
					got, reason := mirrorfixture.State(m, "b2")
					if got != raidstorage.StateFailed || !strings.Contains(reason, "b2") {
						t.Errorf("b2 is %v (%s)", got, reason)
					}
					w.Backend("b2").Release()
				})
			})
		}
	}
}

// A transaction that times out on all backends is too large. No backend is at fault.
func TestVoteTimeoutOnAllBackendsDropsNone(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "x")
		for _, b := range []string{"b1", "b2"} {
			w.Backend(b).Inject(storagetest.Fault{Call: storagetest.CallStore, Kind: storagetest.Hang, Times: 1})
		}
		_, err := mirrorfixture.Commit(m, 2, "huge")
		mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "commit", err)
		mirrorfixture.WantData(t, m, 1, "x")
		synctest.Wait()
		w.WantInSync("b1", "b2")
		w.MustCommit(m, 2, "small")
		w.WantEqual("b1", "b2")
	})
}

// A mirror with full disks serves reads while clients keep retrying, and commits what fits.
func TestMirrorWithFullDisksServesReads(t *testing.T) {
	t.Parallel()
	for members, all := range map[int][]string{1: {"b1"}, 2: {"b1", "b2"}} {
		t.Run(fmt.Sprint(members), func(t *testing.T) {
			scenario(t, members, func(t *testing.T, w *world) {
				m := w.Start()
				w.MustCommit(m, 1, "before")
				for _, b := range all {
					w.Backend(b).Inject(storagetest.Fault{Call: storagetest.CallVote, Err: &fs.PathError{Op: "write", Path: b, Err: syscall.ENOSPC}, Times: 1})
				}
				if _, err := mirrorfixture.Commit(m, 2, "too much"); !errors.Is(err, syscall.ENOSPC) || strings.Contains(err.Error(), "in sync") {
					t.Errorf("the commit returned %v, want ENOSPC without a quorum error", err)
				}
				mirrorfixture.WantData(t, m, 1, "before")
				w.MustCommit(m, 2, "that fits")
				w.WantInSync(all...)
			})
		})
	}
}

// A canceled call returns immediately, wherever it is waiting, and leaves the mirror consistent.
func TestCancelledCallsReturnAtOnce(t *testing.T) {
	t.Parallel()
	hang := func(call storagetest.Call) storagetest.Fault {
		return storagetest.Fault{Call: call, Kind: storagetest.HangHard, Times: 1}
	}
	begin := func(ctx context.Context, m *raidstorage.Mirror) raidstorage.Txn {
		txn, err := m.Begin(ctx, raidstorage.Meta{})
		if err == nil {
			err = txn.Store(ctx, 1, 0, []byte("x"))
		}
		if err != nil {
			panic(err)
		}
		return txn
	}
	cases := map[string]struct {
		fault storagetest.Fault
		call  func(ctx context.Context, w *world, m *raidstorage.Mirror) error
	}{
		"a vote that waits for another transaction": {storagetest.Fault{Kind: storagetest.Observe}, func(ctx context.Context, w *world, m *raidstorage.Mirror) error {
			other := begin(context.Background(), m)
			if _, err := other.Vote(context.Background()); err != nil {
				return err
			}
			defer other.Abort(context.Background())
			_, err := begin(ctx, m).Vote(ctx)
			return err
		}},
		"a vote that a backend does not answer": {hang(storagetest.CallVote), func(ctx context.Context, w *world, m *raidstorage.Mirror) error {
			_, err := begin(ctx, m).Vote(ctx)
			return err
		}},
		"a finish that a backend does not answer": {hang(storagetest.CallFinish), func(ctx context.Context, w *world, m *raidstorage.Mirror) error {
			txn := begin(ctx, m)
			if _, err := txn.Vote(ctx); err != nil {
				return err
			}
			_, err := txn.Finish(ctx)
			return err
		}},
		"a recovery": {storagetest.Fault{Kind: storagetest.Observe}, func(ctx context.Context, w *world, m *raidstorage.Mirror) error {
			if err := m.Disable(context.Background(), "b2", "test"); err != nil {
				return err
			}
			w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallIterate, Kind: storagetest.Hang, Times: 1})
			return m.Recover(ctx, "b2")
		}},
	}
	for what, c := range cases {
		t.Run(what, func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				m := w.Start()
				w.Backend("b2").Inject(c.fault)
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				start := time.Now()
				err := c.call(ctx, w, m)
				if !errors.Is(err, context.DeadlineExceeded) {
					t.Errorf("got %v, want the context's error", err)
				}
				if took := time.Since(start) - time.Second; took > 100*time.Millisecond {
					t.Errorf("returned %v after its context ended", took)
				}
				w.Backend("b2").Release()
				w.MustCommit(m, 5, "the next commit works")
			})
		})
	}
}

func TestCanceledCallDropsNoBackend(t *testing.T) {
	t.Parallel()
	t.Run("while the tails are compared before its vote", func(t *testing.T) {
		scenario(t, 2, func(t *testing.T, w *world) {
			m := w.Start()
			w.MustCommit(m, 1, "before")
			w.commitToAllDisks(7, "both")
			ctx, cancel := context.WithCancel(t.Context())
			w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallNewOIDs, Kind: storagetest.Observe, Times: 1, Hook: cancel})
			_, err := begin(t, m, raidstorage.Meta{}, 9, 0).Vote(ctx)
			if !errors.Is(err, context.Canceled) {
				t.Errorf("Vote: got %v, want the context's error", err)
			}
			synctest.Wait()
			w.WantInSync("b1", "b2")
			w.MustCommit(m, 9, "the next one")
			mirrorfixture.WantData(t, m, 7, "both")
			w.WantInSync("b1", "b2")
		})
	})
	t.Run("while a missing object is looked for", func(t *testing.T) {
		scenario(t, 3, func(t *testing.T, w *world) {
			w.Config.ReadPolicy = raidstorage.PrimaryFirst
			m := w.Start()
			w.MustCommit(m, 1, "x")
			ctx, cancel := context.WithCancel(t.Context())
			w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallLoad, Err: &raidstorage.NotFoundError{OID: 1}})
			w.Backend("b3").Inject(storagetest.Fault{Call: storagetest.CallIterate, Kind: storagetest.Observe, Times: 1, Hook: cancel})
			_, _ = m.LoadBefore(ctx, 1, raidstorage.MaxTID) // the result of a canceled call is irrelevant
			synctest.Wait()
			for _, b := range []string{"b2", "b3"} {
				if got, reason := mirrorfixture.State(m, b); got != raidstorage.StateInSync {
					t.Errorf("%s, which has the object, is %v (%s)", b, got, reason)
				}
			}
			mirrorfixture.WantData(t, m, 1, "x")
		})
	})
}

// A backend that stalls briefly is not removed because many callers canceled in the meantime.
func TestManyCanceledCallsDropNoBackend(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "before")
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallVote, Kind: storagetest.HangHard, Times: 1})
		for range 20 {
			ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
			txn := begin(t, m, raidstorage.Meta{}, 9, 0)
			_, err := txn.Vote(ctx)
			cancel()
			if !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("Vote: got %v, want the context's error", err)
				txn.Abort(t.Context())
			}
		}
		w.Backend("b2").Release()
		synctest.Wait()
		w.WantInSync("b1", "b2")
		w.MustCommit(m, 9, "the next one")
		w.WantEqual("b1", "b2")
	})
}

// A backend that panics is removed like any other failed backend. The application could not recover
// from a panic in one of the mirror's goroutines.
func TestPanickingBackendIsDropped(t *testing.T) {
	t.Parallel()
	for _, call := range []storagetest.Call{storagetest.CallBegin, storagetest.CallStore, storagetest.CallVote, storagetest.CallFinish, storagetest.CallAwait} {
		t.Run(string(call), func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				m := w.Start()
				w.MustCommit(m, 1, "x")
				w.Backend("b2").Inject(storagetest.Fault{Call: call, Kind: storagetest.Observe, Times: 1, Hook: func() { panic("a bug") }})
				start := time.Now()
				w.MustCommit(m, 2, "y")
				if took := time.Since(start); took > 0 {
					t.Errorf("the commit took %v", took)
				}
				w.WantInSync("b1")
				if _, reason := mirrorfixture.State(m, "b2"); !strings.Contains(reason, "a bug") {
					t.Errorf("the reason is %q", reason)
				}
				mirrorfixture.WantData(t, m, 2, "y")
				if err := m.Recover(t.Context(), "b2"); err != nil {
					t.Error(err)
				}
				w.WantEqual("b1", "b2")
			})
		})
	}
}

// The next commit arrives while the disk is still stalled, and waits only until the stall is over.
func TestCommitAfterManyCanceledVotesWaitsOnlyForTheStall(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "before")
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallVote, Kind: storagetest.HangHard, Times: 1})
		for range 20 {
			ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
			txn := begin(t, m, raidstorage.Meta{}, 9, 0)
			if _, err := txn.Vote(ctx); !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("Vote: got %v, want the context's error", err)
			}
			cancel()
		}
		start := time.Now()
		time.AfterFunc(100*time.Millisecond, w.Backend("b2").Release)
		w.MustCommit(m, 9, "the next one")
		if took := time.Since(start); took > time.Second {
			t.Errorf("the commit after the canceled votes took %v, want at most 1s", took)
		}
		w.WantInSync("b1", "b2")
	})
}
