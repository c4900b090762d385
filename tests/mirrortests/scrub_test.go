package mirrortests

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// scrubbed enables scrubbing for the world's mirrors, and gives them a state directory.
func (w *world) scrubbed(interval time.Duration, rate int64) {
	w.Config.Scrub = raidstorage.Scrub{Interval: interval, BytesPerSecond: rate}
	w.Config.Membership, w.Config.StateDir = nil, w.T.TempDir()
}

// scrub returns the status of the scrub.
func scrub(t *testing.T, m *raidstorage.Mirror) raidstorage.ScrubStatus {
	t.Helper()
	s := m.Status().Scrub
	if s == nil {
		t.Fatal("no scrub")
	}
	return *s
}

// scrubRuns waits until n runs have completed.
func scrubRuns(t *testing.T, m *raidstorage.Mirror, n int64) raidstorage.VerifyReport {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 1000*time.Hour) // simulated time
	defer cancel()
	events := m.Watch(ctx)
	for scrub(t, m).Runs < n {
		if _, ok := <-events; !ok {
			t.Fatalf("%d runs do not come: %+v", n, scrub(t, m))
		}
	}
	return *scrub(t, m).Last
}

// large commits n transactions of 1000 bytes each.
func (w *world) large(m *raidstorage.Mirror, n int) {
	for i := range n {
		w.MustCommit(m, raidstorage.OID(i%7+1), storagetest.Pickled(strings.Repeat("x", 990)+strings.Repeat("y", i%3)))
	}
}

func TestScrubRunsPeriodically(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		const interval = 10 * time.Minute
		w.scrubbed(interval, 0)
		m := w.Start()
		w.large(m, 20)
		synctest.Wait() // the scrub is waiting for its first run
		if s := scrub(t, m); s.Running != nil || s.Next.IsZero() || s.Last != nil || time.Duration(s.Interval) != interval || s.BytesPerSecond != 10<<20 {
			t.Errorf("at first: %+v", s)
		}
		begun := time.Now()
		first := scrubRuns(t, m, 1)
		if took := time.Since(begun); took < interval || took > interval+10*time.Second {
			t.Errorf("the first run ended after %v", took)
		}
		if first.Findings != 0 || first.Transactions != 20 || first.Objects != 7 || first.Bytes < 27*1000 || len(first.Backends) != 2 {
			t.Errorf("the report is %+v", first)
		}
		w.large(m, 1)
		if second := scrubRuns(t, m, 2); second.Transactions != 21 {
			t.Errorf("the report is %+v", second)
		}
		if s := scrub(t, m); s.Bytes < 2*27*1000 || s.Findings != 0 || s.Running != nil || time.Until(s.Next) > interval {
			t.Errorf("in the end: %+v", s)
		}
	})
}

// A faulty backend is degraded and reported as soon as the damage is found, long before the run
// completes.
func TestScrubDegradesTheMinorityAtOnce(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		var log bytes.Buffer
		m := w.Start()
		w.large(m, 50)
		m.Close()
		w.forge(1, 5, func(txn *storagetest.LogTransaction) { txn.Records[0].Data = "rotten" })
		forged := w.Log("b2")[5].TID
		w.Config.Scrub = raidstorage.Scrub{Interval: time.Minute, BytesPerSecond: 1000}
		w.Config.Logger = slog.New(slog.NewTextHandler(&log, nil))
		m = w.Start()
		begun := time.Now()
		w.WaitState(m, "b2", raidstorage.StateFailed)
		if took := time.Since(begun); took > time.Minute+10*time.Second {
			t.Errorf("b2 is degraded after %v", took)
		}
		w.WantInSync("b1", "b3")
		if r := w.Record(); !slices.Equal(r.Damaged, []string{"b2"}) {
			t.Errorf("damaged are %v", r.Damaged)
		}
		if s := scrub(t, m); s.Running == nil || s.Started.IsZero() || !s.Next.IsZero() {
			t.Errorf("meanwhile: %+v", s)
		}
		report := scrubRuns(t, m, 1)
		if report.Findings != 1 || report.Wrong["b2"] != 1 || !slices.Equal(report.Degraded, []string{"b2"}) || report.Transactions != 50 {
			t.Errorf("the report is %+v", report)
		}
		if s := scrub(t, m); s.Findings != 1 {
			t.Errorf("afterwards: %+v", s)
		}
		m.Close()
		for _, want := range []string{"backend differs", "backend=b2", "tid=" + forged.String(), "findings=1"} {
			if !strings.Contains(log.String(), want) {
				t.Errorf("no %q in the log:\n%s", want, &log)
			}
		}
	})
}

// Packs, changes and recoveries preempt the scrub, even with NoWait. The scrub resumes afterwards,
// and compares nothing twice.
func TestScrubYieldsToOtherOperationsAndResumes(t *testing.T) {
	t.Parallel()
	for what, do := range map[string]func(t *testing.T, w *world, m *raidstorage.Mirror) error{
		"pack": func(t *testing.T, w *world, m *raidstorage.Mirror) error {
			return m.Pack(t.Context(), raidstorage.PackOptions{Through: w.Log("b1")[0].TID, NoWait: true})
		},
		"change": func(t *testing.T, w *world, m *raidstorage.Mirror) error {
			c := m.Settings()
			c.ReadPolicy, c.NoWait = raidstorage.PrimaryFirst, true
			return m.Change(t.Context(), c)
		},
		"recovery": func(t *testing.T, w *world, m *raidstorage.Mirror) error {
			if err := m.Disable(t.Context(), "b3", "test"); err != nil {
				return err
			}
			w.large(m, 1)
			hang := storagetest.Fault{Call: storagetest.CallRestore, Kind: storagetest.Hang, Times: 1}
			w.OnOpen(func(_ string, f *storagetest.FaultyStorage) { f.Inject(hang) })
			done := make(chan error, 1)
			go func() { done <- m.Recover(t.Context(), "b3") }()
			synctest.Wait()
			if s := scrub(t, m); s.Waits != "recovery of b3" {
				t.Errorf("during the recovery: %+v", s)
			}
			w.Backend("b3").Release()
			return <-done
		},
	} {
		t.Run(what, func(t *testing.T) {
			scenario(t, 3, func(t *testing.T, w *world) {
				w.scrubbed(time.Minute, 1000)
				m := w.Start()
				w.large(m, 50)
				<-time.After(time.Minute + 20*time.Second) // simulated time
				if p := scrub(t, m).Running; p == nil || p.Transactions < 15 || p.Transactions > 25 {
					t.Errorf("before it gives way it is at %+v", p)
				}
				begun := time.Now()
				if err := do(t, w, m); err != nil {
					t.Error(err)
				}
				if took := time.Since(begun); took > 3*time.Second {
					t.Errorf("the operation took %v during a scrub, want at most 3s", took)
				}
				w.large(m, 1)
				report := scrubRuns(t, m, 1)
				if took := time.Since(begun); took > 50*time.Second {
					t.Errorf("the scrub took %v more", took)
				}
				if report.Findings != 0 || report.Transactions < 50 || report.Transactions > 52 || len(report.Unread) > 0 || report.Objects != 7 {
					t.Errorf("the report is %+v", report)
				}
			})
		})
	}
}

func TestScrubDatedInTheFutureDoesNotPostponeTheNext(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.scrubbed(time.Hour, 1000)
		w.Config.Clock = func() time.Time { return time.Now().AddDate(1, 0, 0) }
		m := w.Start()
		w.large(m, 1)
		scrubRuns(t, m, 1)
		m.Close()
		w.Config.Clock = time.Now
		m = w.Start()
		<-time.After(time.Minute) // simulated time
		if last := scrub(t, m).Last; last.Ended.After(time.Now()) {
			t.Errorf("the last scrub is still that of %v", last.Ended)
		}
	})
}

// Only backends that are in sync and respond at the time of degrading count toward the quorum. Here
// b3 fails after the verification has started.
func TestVerifyNeverDegradesBelowTheQuorum(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		m := w.Start()
		w.large(m, 50)
		m.Close()
		w.forge(1, 5, func(txn *storagetest.LogTransaction) { txn.Records[0].Data = "rotten" })
		m = w.Start()
		done := make(chan raidstorage.VerifyReport, 1)
		go func() { done <- verify(t, m, raidstorage.VerifyOptions{BytesPerSecond: 1000}) }()
		<-time.After(20 * time.Second) // simulated time
		w.Backend("b3").CutOff()
		w.MustCommit(m, 1, "without b3")
		w.WantInSync("b1", "b2")
		report := <-done
		if report.Wrong["b2"] != 1 || len(report.Degraded) > 0 || !strings.Contains(report.Kept, "needed") {
			t.Errorf("the report is %+v", report)
		}
		w.WantInSync("b1", "b2")
		w.MustCommit(m, 1, "commits go on")
	})
}

// Commits continue at full speed during a scrub.
func TestScrubStopsNoCommit(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.scrubbed(time.Minute, 100)
		m := w.Start()
		w.large(m, 30)
		<-time.After(2 * time.Minute) // simulated time
		begun := time.Now()
		w.large(m, 100)
		if took := time.Since(begun); took > time.Second || scrub(t, m).Running == nil {
			t.Errorf("100 commits took %v", took)
		}
		if _, err := m.Verify(t.Context(), raidstorage.VerifyOptions{NoWait: true}); err != nil {
			t.Errorf("Verify beside it: %v", err)
		}
		m.Close()
		if _, err := m.Verify(t.Context(), raidstorage.VerifyOptions{}); !errors.Is(err, raidstorage.ErrClosed) {
			t.Errorf("Verify: %v", err)
		}
	})
}

// Findings survive a restart, and later findings are added to them.
func TestScrubKeepsItsFindingsOverARestart(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		m := w.Start()
		w.large(m, 50)
		m.Close()
		w.forge(1, 5, func(txn *storagetest.LogTransaction) { txn.Records[0].Data = "rotten" })
		w.scrubbed(time.Minute, 1000)
		w.Config.Force = []string{"b1", "b2", "b3"} // the state directory is new
		m = w.Start()
		w.Config.Force = nil
		<-time.After(time.Minute + 20*time.Second) // simulated time
		m.Close()
		w.OnOpen(func(name string, f *storagetest.FaultyStorage) {
			if name == "b3" {
				f.Inject(storagetest.Fault{Call: storagetest.CallNext, After: 20}) // startup reads some transactions
			}
		})
		m = w.Start()
		report := scrubRuns(t, m, 1)
		if report.Wrong["b2"] != 1 || report.Unread["b3"] == "" || report.Findings != 1 || len(report.Listed) != 1 {
			t.Errorf("the report is %+v", report)
		}
	})
}

// Replicas that were copied by hand are compared once. The findings are reported although no
// periodic scrub is configured, because it may be impossible to decide which replica is right.
func TestInitialComparisonReportsItsFindings(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.large(m, 50)
		if s := m.Status().Scrub; s != nil {
			t.Errorf("no scrub is configured, but the status reports %+v", s)
		}
		m.Close()
		w.forge(1, 5, func(txn *storagetest.LogTransaction) { txn.Records[0].Data = "rotten" })
		w.Config.Membership, w.Config.AutoRecover = &raidstorage.MemoryRegister{}, raidstorage.AutoRecoverOn
		m = w.Start()
		idle(time.Hour)
		if s := m.Status().Scrub; s == nil || s.Last == nil || s.Last.Findings == 0 || s.Findings == 0 || !s.Next.IsZero() {
			t.Errorf("the scrub status is %+v, want findings and no scheduled run", s)
		}
	})
}
