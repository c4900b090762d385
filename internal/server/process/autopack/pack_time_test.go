package autopack

import (
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestScheduleThatKeepsAlmostNoHistoryIsRejected(t *testing.T) {
	t.Parallel()
	calendar, err := ParseCalendar("daily 03:00 UTC")
	if err != nil {
		t.Fatal(err)
	}
	m := storagetest.NewMirror(t, "a", "b")
	for _, retention := range []time.Duration{-time.Hour, 0, MinRetention - 1} {
		if s, err := New(Config{Mirror: m.Mirror, Schedule: Schedule{Calendar: calendar, Retention: retention}}); err == nil {
			t.Errorf("a retention of %v is accepted", retention)
			_ = s.Close() // it never fails
		}
	}
}

// After a restore, new transactions have earlier tids than the one that was marked a retention ago.
func TestMarkOfALostHistoryDoesNotExpireNewCommits(t *testing.T) {
	t.Parallel()
	m := storagetest.NewMirror(t, "a", "b")
	recent := storagetest.Commit(t, m, map[storage.OID]string{0: "after the restore"})
	clock := clockLog{Uptime: MinRetention, Marks: []mark{{TID: storage.TIDFromTime(recent.Time().Add(largeJump))}}}
	r := &runner{Config: Config{Mirror: m.Mirror, Schedule: Schedule{Retention: MinRetention}}, state: &state{Clock: clock}}
	if run := r.plan(t.Context(), recent.Time(), recent); run.Through >= recent {
		t.Errorf("the pack time is %v, but %v was just committed", run.Through, recent)
	}
}

// The commits in between are dated by the slow clock, and so seem a day older than they are.
func TestClockThatIsCorrectedForwardExpiresNoHistory(t *testing.T) {
	t.Parallel()
	start := time.Date(2000, 1, 2, 0, 0, 0, 0, time.UTC)
	clock := clockLog{Seen: start}
	clock.observe(start.Add(-largeJump), 0, MinRetention)
	now := start.Add(MinRetention / 2)
	clock.observe(now, MinRetention/2, MinRetention)
	if got := clock.discount(now); now.Sub(got) != largeJump {
		t.Errorf("the pack time is moved back by %v, want %v", now.Sub(got), largeJump)
	}
}
