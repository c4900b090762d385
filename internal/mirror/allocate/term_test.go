package allocate_test

import (
	"bytes"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
)

// The membership store goes down after a failover, before any client has requested oids.
func TestH15OIDsAreReservedBeforeAMembershipStoreOutage(t *testing.T) {
	mirrorfixture.Scenario(t, 2, func(t *testing.T, w *mirrorfixture.World) {
		var out atomic.Bool
		w.Config.Membership = mirrorfixture.TermStore{Register: w.Register, Number: 1, Out: out.Load}
		m := w.Start()
		<-time.After(time.Second) // simulated time
		out.Store(true)
		if _, err := m.NewOIDs(t.Context(), 1000); err != nil {
			t.Error(err)
		}
	})
}

// An imported database brings its own transactions, whose tids span a long period.
func TestImportOfOldTransactionsRarelyReservesTIDs(t *testing.T) {
	mirrorfixture.Scenario(t, 1, func(t *testing.T, w *mirrorfixture.World) {
		var n atomic.Int64
		w.Config.Membership = mirrorfixture.TermStore{Register: w.Register, Number: 1, Out: func() bool { return false }, Reservations: &n}
		m := w.Start()
		at, last := time.Now().Add(-10_000*time.Hour), raidstorage.TID(0)
		for range 100 {
			at = at.Add(time.Hour)
			txn, err := m.Begin(t.Context(), raidstorage.Meta{TID: raidstorage.TIDFromTime(at)})
			if err == nil {
				err = txn.Store(t.Context(), 1, last, []byte("x"))
			}
			if err == nil {
				_, err = txn.Vote(t.Context())
			}
			if err == nil {
				last, err = txn.Finish(t.Context())
			}
			if err != nil {
				t.Fatal(err)
			}
		}
		if n := n.Load(); n > 2 {
			t.Errorf("100 transactions have reserved tids %d times", n)
		}
	})
}

func TestMembershipStoreOutageIsLoggedOnce(t *testing.T) {
	mirrorfixture.Scenario(t, 1, func(t *testing.T, w *mirrorfixture.World) {
		var log bytes.Buffer
		var out atomic.Bool
		w.Config.Logger = slog.New(slog.NewTextHandler(&log, nil))
		w.Config.Membership = mirrorfixture.TermStore{Register: w.Register, Number: 1, Out: out.Load}
		m := w.Start()
		out.Store(true)
		for range 10 {
			w.MustCommit(m, 1, "x")
			<-time.After(time.Minute) // simulated time
		}
		w.Crash(m)
		if n := strings.Count(log.String(), "membership store is not responding; commits continue"); n != 1 {
			t.Errorf("the outage was logged %d times, want once:\n%s", n, &log)
		}
	})
}

// Every failover or restart skips the reserved tids. The distance to the clock must not accumulate,
// and every tid must still be reserved before it is used (rules C2, H15 and V12).
func TestTIDsStayNearTheClockAcrossFailovers(t *testing.T) {
	for name, cluster := range map[string]bool{"cluster": true, "one server": false} {
		t.Run(name, func(t *testing.T) {
			mirrorfixture.Scenario(t, 2, func(t *testing.T, w *mirrorfixture.World) {
				var last raidstorage.TID
				for i := range 30 {
					if cluster {
						w.Config.Membership = mirrorfixture.TermStore{Register: w.Register, Number: uint64(i + 1), Out: func() bool { return false }}
					}
					reserved := func() raidstorage.TID {
						marks, err := w.Register.Reserve(t.Context(), raidstorage.Marks{}, raidstorage.Marks{})
						if err != nil {
							t.Fatal(err)
						}
						return marks.TID
					}
					last = max(last, reserved())
					m := w.Start()
					for range 1 + i%7*i%5*4 { // terms of half a second to eight seconds
						tid := w.MustCommit(m, 1, "x")
						if tid <= last || tid > reserved() {
							t.Fatalf("start %d: tid %v is not between %v and the mark %v", i, tid, last, reserved())
						}
						if ahead := time.Until(tid.Time()); ahead > 15*time.Second {
							t.Fatalf("start %d: the tid is %v ahead of the clock", i, ahead)
						}
						last = tid
						<-time.After(time.Second / 2) // simulated time
					}
					w.Crash(m)
				}
			})
		})
	}
}

// Tids that follow another clock, as under another mirror, are reserved in full steps.
func TestTIDsOfAFasterClockRarelyWriteTheMembershipStore(t *testing.T) {
	mirrorfixture.Scenario(t, 1, func(t *testing.T, w *mirrorfixture.World) {
		var n atomic.Int64
		w.Config.Membership = mirrorfixture.TermStore{Register: w.Register, Number: 1, Out: func() bool { return false }, Reservations: &n}
		m := w.Start()
		for i := range raidstorage.OID(20) {
			txn := mirrorfixture.Begin(t, m, raidstorage.Meta{TID: raidstorage.TIDFromTime(time.Now().Add(time.Minute))}, i, 0)
			if _, err := txn.Vote(t.Context()); err != nil {
				t.Fatal(err)
			}
			if _, err := txn.Finish(t.Context()); err != nil {
				t.Fatal(err)
			}
			<-time.After(time.Second / 2) // simulated time
		}
		if n := n.Load(); n > 3 { // including one at startup
			t.Errorf("ten seconds of commits reserved tids %d times", n)
		}
	})
}

// checkpointingTermStore also stores checkpoints, as etcd does.
type checkpointingTermStore struct {
	mirrorfixture.TermStore
	raidstorage.Noter
}

func TestCommitsDuringAnOutageAreNotReportedAsForeign(t *testing.T) {
	t.Parallel()
	for _, test := range []struct{ crash, foreign bool }{{true, false}, {false, false}, {false, true}} {
		mirrorfixture.ScenarioIn(t, 2, func(t *testing.T, w *mirrorfixture.World) {
			var out atomic.Bool
			notes := &raidstorage.MemoryRegister{}
			w.Config.Membership = checkpointingTermStore{mirrorfixture.TermStore{Register: w.Register, Number: 1, Out: out.Load}, notes}
			m := w.Start()
			w.MustCommit(m, 1, "reserved")
			out.Store(true)
			<-time.After(time.Minute)
			w.MustCommit(m, 1, "not reserved")
			<-time.After(time.Minute)
			out.Store(false)
			if test.crash {
				w.Crash(m)
				notes = &raidstorage.MemoryRegister{} // without the checkpoint of a clean shutdown
			}
			m.Close()
			if test.foreign {
				w.CommitStandalone(0, 1)
			}
			w.Config.Membership = checkpointingTermStore{mirrorfixture.TermStore{Register: w.Register, Number: 2, Out: out.Load}, notes}
			w.Start()
			if reason := w.Record().Reason; strings.Contains(reason, "outside the mirror") != test.foreign {
				t.Errorf("%+v: the record's reason is %q", test, reason)
			}
		})
	}
}

// withCheckpoints runs test for one server and for a cluster, with a membership store that holds checkpoints.
func withCheckpoints(t *testing.T, test func(t *testing.T, w *mirrorfixture.World)) {
	t.Parallel()
	for name, cluster := range map[string]bool{"cluster": true, "one server": false} {
		t.Run(name, func(t *testing.T) {
			mirrorfixture.Scenario(t, 2, func(t *testing.T, w *mirrorfixture.World) {
				store := &raidstorage.MemoryRegister{}
				w.Config.Membership = store
				if cluster {
					w.Config.Membership = checkpointingTermStore{mirrorfixture.TermStore{Register: w.Register, Number: 1, Out: func() bool { return false }}, store}
				}
				test(t, w)
			})
		})
	}
}

func TestCommitsAfterACleanRestartAreDatedByTheClock(t *testing.T) {
	withCheckpoints(t, func(t *testing.T, w *mirrorfixture.World) {
		for start, commits := range []int{1, 1, 0, 1, 30, 1} {
			m := w.Start()
			for i := range commits {
				<-time.After(time.Duration(i) * 50 * time.Millisecond) // simulated time
				if ahead := time.Until(w.MustCommit(m, 1, "x").Time()); ahead > 10*time.Microsecond {
					t.Fatalf("start %d: the commit is dated %v ahead of the clock", start, ahead)
				}
			}
			<-time.After(time.Millisecond)
			m.Close()
		}
	})
}

func TestUnusedTIDsAreTakenOverOnlyOnce(t *testing.T) {
	withCheckpoints(t, func(t *testing.T, w *mirrorfixture.World) {
		var behind atomic.Int64
		w.Config.Clock = func() time.Time { return time.Now().Add(-time.Duration(behind.Load())) }
		var last raidstorage.TID
		abortVote := func(m *raidstorage.Mirror) {
			t.Helper()
			txn := mirrorfixture.Begin(t, m, raidstorage.Meta{}, 2, 0)
			defer txn.Abort(t.Context())
			vote, err := txn.Vote(t.Context())
			if err != nil || vote.TID <= last {
				t.Fatalf("the vote has tid %v after %v: %v", vote.TID, last, err)
			}
			last = vote.TID
		}
		m := w.Start()
		w.MustCommit(m, 1, "x")
		notes := w.Config.Membership.(raidstorage.Noter)
		for _, crash := range []bool{false, true} {
			<-time.After(time.Second) // simulated time
			behind.Store(0)
			abortVote(m)
			before, _ := notes.Noted(t.Context())
			m.Close()
			if crash {
				notes.Note(t.Context(), before)
			}
			behind.Store(int64(time.Hour))
			m = w.Start()
			abortVote(m)
		}
	})
}
