package mirrortests

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// checkedDisk gives a backend in memory the part of a file's checked reads that the mirror sees.
type checkedDisk struct {
	mirrorfixture.StubKeeper
	mu sync.Mutex
	checkedState
}

// adoption holds the arguments of the last step of an adoption.
type adoption struct {
	verified sumkeeper.Verification
	cursor   int64
}

type checkedState struct {
	peers      heal.Peers
	uncompared bool          // no adoption changes it
	latency    time.Duration // of the next call of Coverage
	adoptions  []adoption
	resyncs    int
	rotten     raidstorage.TID             // iterations yield other data for this transaction
	onRead     func(context.Context) error // precedes each load and iteration
}

func (d *checkedDisk) set(change func(*checkedState)) checkedState {
	d.mu.Lock()
	defer d.mu.Unlock()
	change(&d.checkedState)
	return d.checkedState
}

func (d *checkedDisk) get() checkedState { return d.set(func(*checkedState) {}) }

func (d *checkedDisk) onReads(f func(context.Context) error) {
	d.set(func(s *checkedState) { s.onRead = f })
}

func (d *checkedDisk) report(block int, outcome heal.Outcome) {
	d.get().peers.Report(heal.Fault{Path: "/disk/Data.fs", Offset: int64(block) * 4096, Length: 4096, Outcome: outcome, Source: "b2"})
}

func (d *checkedDisk) read(ctx context.Context) error {
	if f := d.get().onRead; f != nil {
		return f(ctx)
	}
	return nil
}

func (d *checkedDisk) Coverage(context.Context) (sumkeeper.Coverage, error) {
	var latency time.Duration
	d.set(func(s *checkedState) { latency, s.latency = s.latency, 0 })
	time.Sleep(latency)
	return sumkeeper.Coverage{Bytes: 4, Covered: 3, UncomparedImport: d.get().uncompared}, nil
}

// AdoptVerified takes two steps, the first of 1 MiB.
func (d *checkedDisk) AdoptVerified(_ context.Context, v sumkeeper.Verification, cursor int64) (sumkeeper.Progress, error) {
	if cursor == 0 {
		return sumkeeper.Progress{Cursor: 1, Bytes: 1 << 20}, nil
	}
	d.set(func(s *checkedState) { s.adoptions = append(s.adoptions, adoption{v, cursor}) })
	return sumkeeper.Progress{Done: true}, nil
}

func (d *checkedDisk) AdoptMatching(ctx context.Context, cursor int64) (sumkeeper.Progress, error) {
	return d.AdoptVerified(ctx, sumkeeper.Verification{}, cursor)
}

type checkedStorage struct {
	*storagetest.FaultyStorage
	*checkedDisk
}

func (s checkedStorage) LoadBefore(ctx context.Context, oid raidstorage.OID, before raidstorage.TID) (raidstorage.Revision, error) {
	if err := s.read(ctx); err != nil {
		return raidstorage.Revision{}, err
	}
	return s.FaultyStorage.LoadBefore(ctx, oid, before)
}

func (s checkedStorage) Iterate(ctx context.Context, from, through raidstorage.TID) iter.Seq2[*raidstorage.Transaction, error] {
	return func(yield func(*raidstorage.Transaction, error) bool) {
		if err := s.read(ctx); err != nil {
			yield(nil, err)
			return
		}
		for txn, err := range s.FaultyStorage.Iterate(ctx, from, through) {
			if err == nil && txn.TID == s.get().rotten {
				txn = &raidstorage.Transaction{Meta: txn.Meta, Records: func(yield func(raidstorage.Record, error) bool) {
					yield(raidstorage.Record{OID: 1, TID: txn.TID, Data: []byte("rotten")}, nil)
				}}
			}
			if !yield(txn, err) {
				return
			}
		}
	}
}

func (s checkedStorage) TruncateAfter(ctx context.Context, tid, last raidstorage.TID) error {
	s.set(func(s *checkedState) { s.resyncs, s.onRead = s.resyncs+1, nil })
	return s.FaultyStorage.TruncateAfter(ctx, tid, last)
}

func (w *world) checkedDisks() (disks []*checkedDisk) {
	w.Config.ReadPolicy, w.Config.AutoRecover = raidstorage.PrimaryFirst, raidstorage.AutoRecoverOn
	for i, b := range w.Config.Backends {
		d := &checkedDisk{StubKeeper: func(context.Context) error { return nil }}
		disks = append(disks, d)
		w.Config.Backends[i].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			s, err := b.Open(ctx)
			if err != nil {
				return nil, err
			}
			d.set(func(s *checkedState) { s.peers = openargs.Of(ctx).Peers })
			return checkedStorage{s.(*storagetest.FaultyStorage), d}, nil
		}
	}
	return disks
}

// askSources describes what each source answers when it is asked for the log.
func askSources(ctx context.Context, peers heal.Peers) string {
	var answers []string
	for source, err := range peers.Sources(ctx) {
		if err != nil {
			answers = append(answers, "unreachable")
			continue
		}
		for _, err := range source.Iterate(heal.WithMode(ctx, heal.Strict), 0, raidstorage.MaxTID) {
			answers = append(answers, fmt.Sprintf("%s:%t", source.Name(), err == nil))
			break
		}
	}
	return strings.Join(answers, " ")
}

// letPass advances the simulated time.
func letPass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func warnsOfDamage(m *raidstorage.Mirror) bool {
	return slices.ContainsFunc(m.Status().Warnings, func(w raidstorage.Warning) bool { return w.Kind == raidstorage.WarningDamage })
}

func wantSame[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Fatalf("%s: got %v, want %v", what, got, want)
	}
}

func TestRepairReachesEveryCopyAndFaultsNone(t *testing.T) {
	scenario(t, 4, func(t *testing.T, w *world) {
		disks := w.checkedDisks()
		stuck := make(chan struct{})
		defer close(stuck)
		w.Config.Archives = func() []raidstorage.Archive {
			return []raidstorage.Archive{{Name: "hung", Iterate: func(context.Context, raidstorage.TID, raidstorage.TID) iter.Seq2[*raidstorage.Transaction, error] {
				return func(func(*raidstorage.Transaction, error) bool) { <-stuck }
			}}, {Name: "good", Iterate: w.Disks[0].Iterate}}
		}
		m := w.Start()
		w.MustCommit(m, 1, "data")
		wantSame(t, "disable", m.Disable(t.Context(), "b2", "test"), nil)
		disks[2].onReads(func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() })
		disks[3].onReads(func(ctx context.Context) error {
			if heal.ModeOf(ctx) != heal.Strict || loadhint.IgnoresBlobs(ctx) {
				t.Error("the source lacks the mode, or has a hint of the reader")
			}
			return &raidstorage.CorruptError{}
		})
		answers := make(chan string, 1)
		disks[0].onReads(func(ctx context.Context) error {
			answers <- askSources(loadhint.IgnoreBlobs(ctx), disks[0].get().peers)
			return ctx.Err()
		})
		mirrorfixture.WantData(t, m, 1, "data")
		for _, d := range disks {
			d.onReads(nil)
		}
		wantSame(t, "answers", <-answers, "b3:false b3:true b4:false b4:true unreachable backup hung:false backup good:true")
		for _, b := range m.Status().Backends {
			wantSame(t, "faults of "+b.Name, b.Counters.Faults, 0)
		}
	})
}

func TestRepairDuringTheStartWaitsOnlyForOpeningBackends(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "data")
		m.Close()
		w.SetDown(true, "b3")
		var answers [2]string
		for i, b := range w.Config.Backends[:2] {
			w.Config.Backends[i].Open = func(ctx context.Context) (raidstorage.Storage, error) {
				answers[i] = askSources(ctx, openargs.Of(ctx).Peers)
				return b.Open(ctx)
			}
		}
		w.Start()
		wantSame(t, "answers", answers, [2]string{"b2:true b2:true", ""})
	})
}

// The poll of the compared backend is late, and rule R9 must not depend on it.
func TestFirstReadAfterAStartComesFromTheComparedBackend(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		disks := w.checkedDisks()
		m := w.Start()
		w.MustCommit(m, 1, "data")
		disks[0].set(func(s *checkedState) { s.uncompared = true })
		for range 30 { // the poll races with the start
			wantSame(t, "close", m.Close(), nil)
			disks[1].set(func(s *checkedState) { s.latency = 20 * time.Millisecond })
			m = w.Start()
			hasShare := m.Status().Backends[1].Checked != nil
			var answered atomic.Bool
			disks[0].onReads(func(context.Context) error {
				answered.Store(true)
				return nil
			})
			_, err := raidstorage.Load(t.Context(), m, 1)
			wantSame(t, "load", err, nil)
			wantSame(t, "the uncompared backend has answered", answered.Load(), false)
			wantSame(t, "the status has the checked share", hasShare, true)
		}
	})
}

func TestOneIncidentIsCountedAndBringsTheScrubForwardOnce(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		disks := w.checkedDisks()
		w.Config.Scrub.Interval = 30 * 24 * time.Hour
		m := w.Start()
		w.MustCommit(m, 1, "data")
		for block := range 1000 {
			disks[0].report(block, heal.Repaired)
			letPass(time.Second)
		}
		st := m.Status()
		b := st.Backends[0]
		wantSame(t, "errors, repairs, faults and scrubs", [4]int64{b.Counters.ChecksumErrors, b.Counters.Repairs, b.Counters.Faults, st.Scrub.Runs}, [4]int64{1000, 1000, 0, 1})
		wantSame(t, "share", *b.Checked, 0.75)
		wantSame(t, "warning", warnsOfDamage(m), false)
		wantSame(t, "the event names the file", strings.Contains(b.History[len(b.History)-1].Reason, "/disk/Data.fs"), true)
		wantSame(t, "the later faults get another scrub", time.Until(st.Scrub.Next) < time.Hour, true)
	})
}

func TestDiskThatKeepsFailingStaysOutUntilItIsNeededOrRecovered(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		disks := w.checkedDisks()
		m := w.Start()
		w.MustCommit(m, 1, "data")
		for range 10 {
			disks[0].report(0, heal.Repaired)
		}
		letPass(10 * time.Minute)
		w.WantInSync("b2")
		_, reason := mirrorfixture.State(m, "b1")
		wantSame(t, reason, strings.Contains(reason, "replace the disk"), true)

		disks[1].report(7, heal.Postponed)
		w.WaitState(m, "b1", raidstorage.StateInSync)
		disks[1].report(7, heal.Repaired)
		w.WaitState(m, "b1", raidstorage.StateFailed)

		wantSame(t, "recover", m.Recover(t.Context(), "b1"), nil)
		letPass(time.Minute)
		wantSame(t, "condition", m.Status().Condition, raidstorage.Optimal)
	})
}

func TestUnrepairableBackendIsCopiedAgain(t *testing.T) {
	for _, role := range []raidstorage.Role{raidstorage.RoleFull, raidstorage.RoleAsync} {
		t.Run(role.String(), func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				disks := w.checkedDisks()
				w.Config.Backends[1].Role = role
				m := w.Start()
				w.Fill(m, 20)
				letPass(time.Minute)
				disks[1].onReads(func(context.Context) error { return &raidstorage.CorruptError{} })
				disks[1].report(0, heal.Unrepairable)
				letPass(10 * time.Minute)
				wantSame(t, "resyncs", disks[1].get().resyncs, 1)
				wantSame(t, "reason", m.Status().Backends[1].Reason, "")
				wantSame(t, "warnings", len(m.Status().Warnings), 0)
				w.WantEqual("b1", "b2")
			})
		})
	}
}

func TestBackendWhoseDamageHasGoneIsNotCopiedAgain(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		disks := w.checkedDisks()
		m := w.Start()
		w.Fill(m, 20)
		disks[1].report(0, heal.Unrepairable)
		letPass(10 * time.Minute)
		wantSame(t, "resyncs", disks[1].get().resyncs, 0)
		wantSame(t, "condition", m.Status().Condition, raidstorage.Optimal)
	})
}

// Without rule Q6: the resync replaces the last intact copy of a transaction with a damaged one.
func TestUnrepairableBackendKeepsTheOnlyIntactCopy(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		disks := w.checkedDisks()
		m := w.Start()
		w.MustCommit(m, 2, "first")
		tid := w.MustCommit(m, 1, "intact")
		w.Fill(m, 20)
		disks[0].set(func(s *checkedState) { s.rotten = tid })
		disks[1].report(0, heal.Unrepairable)
		letPass(10 * time.Minute)
		wantSame(t, "resyncs", disks[1].get().resyncs, 0)
		wantSame(t, "needs a rollback", m.Status().Backends[1].NeedsRollback, true)
		wantSame(t, "rollback", m.RecoverWith(t.Context(), "b2", raidstorage.RecoverOptions{Rollback: true}), nil)
	})
}

func TestVerificationReportsWhatItsReadsHaveMet(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		disks := w.checkedDisks()
		m := w.Start()
		w.MustCommit(m, 1, "data")
		for _, step := range []struct {
			outcome heal.Outcome
			keepAll bool
			want    string // findings, repaired, listed, adoptions so far, warning
		}{
			{heal.Reported, true, "1 0 1 0 true"}, {heal.Repaired, false, "1 1 1 1 false"}, {heal.Lost, false, "1 0 1 2 true"},
			{heal.Reported, true, "1 0 1 2 true"}, {"", false, "0 0 0 3 false"},
		} {
			report := sync.OnceFunc(func() { disks[0].report(0, step.outcome) })
			disks[0].onReads(func(ctx context.Context) error {
				if step.outcome != "" && (heal.ModeOf(ctx) == heal.Reporting) == step.keepAll {
					report()
				}
				return nil
			})
			r, err := m.Verify(t.Context(), raidstorage.VerifyOptions{KeepAll: step.keepAll})
			wantSame(t, "error", err, nil)
			wantSame(t, fmt.Sprint(step), fmt.Sprint(r.Findings, r.Repaired, len(r.Listed), len(disks[0].get().adoptions), warnsOfDamage(m)), step.want)
		}
	})
}

func TestAdoptionExcludesWhatNoOtherBackendConfirms(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		disks := w.checkedDisks()
		m := w.Start()
		rotten, last := w.MustCommit(m, 1, "old"), w.MustCommit(m, 1, "new")
		disks[1].set(func(s *checkedState) { s.rotten = rotten })
		began := time.Now()
		_, both := m.Verify(t.Context(), raidstorage.VerifyOptions{Blobs: true, BytesPerSecond: 1 << 20})
		wantSame(t, "it keeps to the rate", time.Since(began) >= time.Second, true)
		disabled := m.Disable(t.Context(), "b2", "test")
		_, alone := m.Verify(t.Context(), raidstorage.VerifyOptions{})
		wantSame(t, "error", errors.Join(both, disabled, alone), nil)
		wantSame(t, "adoptions", fmt.Sprint(disks[0].get().adoptions), fmt.Sprint([]adoption{
			{sumkeeper.Verification{Through: uint64(last), Agreed: true, Blobs: true, Except: []uint64{uint64(rotten)}, Whole: true}, 1},
			{sumkeeper.Verification{Through: uint64(last), Whole: true, Steady: true}, 1}}))
	})
}

func TestDataWithoutSumsGetsOneScrubWhenItCanBeCompared(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		disks := w.checkedDisks()
		m := w.Start()
		w.MustCommit(m, 1, "data")
		wantSame(t, "disable", m.Disable(t.Context(), "b2", "test"), nil)
		disks[0].set(func(s *checkedState) { s.uncompared = true })
		letPass(10 * time.Minute)
		wantSame(t, "adoptions with one backend", len(disks[0].get().adoptions), 0)
		wantSame(t, "recover", m.Recover(t.Context(), "b2"), nil)
		letPass(10 * time.Minute)
		wantSame(t, "adoptions", len(disks[0].get().adoptions), 1)
	})
}

func TestRestartDoesNotPostponeTheScrub(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		disks := w.checkedDisks()
		w.Config.Membership, w.Config.StateDir, w.Config.Scrub.Interval = nil, t.TempDir(), 15*time.Minute
		for i, want := range []int64{0, 1, 1} { // the first run is due, and then one that a fault has brought forward
			m := w.Start()
			letPass(8 * time.Minute)
			wantSame(t, fmt.Sprint("runs of process ", i), m.Status().Scrub.Runs, want)
			if i == 1 {
				disks[0].report(0, heal.Repaired)
			}
			m.Close()
		}
	})
}

func TestWarningLeavesWithTheDamagedBackend(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		disks := w.checkedDisks()
		m := w.Start()
		disks[0].report(0, heal.Lost)
		wantSame(t, "remove", m.Remove(t.Context(), "b1"), nil)
		letPass(time.Second)
		wantSame(t, "warning", warnsOfDamage(m), false)
	})
}
