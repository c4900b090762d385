package zeoserver

import (
	"fmt"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/storage"
)

func TestAHotObjectSurvivesManyColdOnesAndThenAges(t *testing.T) {
	t.Parallel()
	var s conflictStats
	now := time.Date(2026, 3, 2, 0, 0, 0, 0, time.UTC)
	add := func(oid storage.OID, outcome ConflictOutcome) {
		now = now.Add(time.Millisecond)
		s.add(oid, ConflictExample{Time: now, Outcome: outcome, Description: fmt.Sprint(now)}, true)
	}
	for i := range storage.OID(20 * maxHotObjects) { // object 1 appears late, and has 1% of the conflicts from then on
		add(1000+i, ConflictMerged)
		if i == 4*maxHotObjects {
			add(1, ConflictFailed)
		} else if i > 4*maxHotObjects && i%100 == 0 {
			add(1, ConflictMerged)
		}
	}
	hot := s.top(now, 1).Objects[0]
	if hot.OID != 1 || hot.Counts != (ConflictCounts{Failed: 1, Merged: 82}) || len(s.merges.index) != maxHotObjects {
		t.Errorf("%d objects are tracked, and the hottest is %+v", len(s.merges.index), hot)
	}
	if n := len(hot.Examples); n != 2 || hot.Examples[0].Outcome != ConflictFailed {
		t.Errorf("the only failure is not the first example: %+v", hot.Examples)
	}

	now = now.Add(365 * 24 * time.Hour)
	add(2, ConflictFailed)
	if got := s.top(now, 1).Objects[0]; got.OID != 2 || got.Score != 1 {
		t.Errorf("a year later the hottest object is %+v", got)
	}
	now = now.Add(-365 * 24 * time.Hour) // the clock is corrected
	add(2, ConflictFailed)
	add(3, ConflictFailed)
	if got := s.top(now, 1).Objects[0]; got.OID == 3 || !(got.Score < 100) {
		t.Errorf("after the clock was set back the hottest object is %+v", got)
	}
}

// BenchmarkDiagnostics measures all that Server.Clients and Server.Conflicts add to a load, to a
// commit and to a conflict. Compare with BenchmarkLoad and BenchmarkCommit.
func BenchmarkDiagnostics(b *testing.B) {
	c := &conn{srv: &Server{cfg: Config{Clock: time.Now}}, store: new(servedStorage)}
	c.label.Store("instance1")
	t := &txn{c: c, meta: storage.Meta{User: []byte("editor"), Description: []byte("/Plone/news/@@edit")}}
	b.Run("load", func(b *testing.B) {
		for b.Loop() {
			c.activity.loads.Add(1)
		}
	})
	b.Run("commit", func(b *testing.B) {
		for b.Loop() {
			t.noteVote()
			t.noteStore(1)
			c.activity.commits.Add(1)
			t.noteSettled()
		}
	})
	b.Run("conflict that evicts an object", func(b *testing.B) {
		for oid := storage.OID(0); b.Loop(); oid++ {
			c.store.conflicts.add(oid, t.exampleOf(readConflict(oid, 1)), true)
		}
	})
}
