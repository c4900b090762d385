package roster

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/storage"
)

// What the mirror knows about a log allows a resync to truncate it, so it must never pass to another storage.
func TestKnowledgeFollowsTheStorageAndNotItsName(t *testing.T) {
	t.Parallel()
	log, provenance := Log{Tail: Tail{50, 60}, Overruled: 70}, Provenance{ExpectedImport: true}
	known := func(name, identity string) Entry {
		return Entry{Name: name, Identity: identity, Log: log, Provenance: provenance}
	}
	unknown := func(name, identity string) Entry { return Entry{Name: name, Identity: identity, New: true} }
	async := Role{storage.RoleAsync, storage.RoleAsync}
	for name, test := range map[string]struct{ before, after Roster }{
		"unchanged":                {Roster{known("a", "x")}, Roster{known("a", "x")}},
		"still never compared":     {Roster{unknown("a", "x")}, Roster{unknown("a", "x")}},
		"gains an identity":        {Roster{known("a", "")}, Roster{known("a", "x")}},
		"loses its identity":       {Roster{known("a", "x")}, Roster{known("a", "")}},
		"renamed":                  {Roster{known("a", "x")}, Roster{known("b", "x")}},
		"another storage":          {Roster{known("a", "x")}, Roster{unknown("a", "y")}},
		"another name too":         {Roster{known("a", "x")}, Roster{unknown("b", "y")}},
		"renamed, unidentified":    {Roster{known("a", "")}, Roster{unknown("b", "")}},
		"under a name in use":      {Roster{known("a", "x"), known("b", "y")}, Roster{unknown("b", "x")}},
		"no longer a full backend": {Roster{{Name: "a", InSync: true}}, Roster{{Name: "a", Role: async}}},
	} {
		var configured []Member
		for _, e := range test.after {
			configured = append(configured, Member{e.Name, e.Identity, e.Role})
		}
		got := test.before
		got.Recognize(configured)
		got.Reconcile(configured)
		if diff := cmp.Diff(test.after, got); diff != "" {
			t.Errorf("%s (-want +got):\n%s", name, diff)
		}
	}
}

// A resync truncates the transactions in Tail without an operator (rule V12).
func TestTailOfALeavingBackendHasOnlyUnacknowledgedTransactions(t *testing.T) {
	t.Parallel()
	earlier, later := &Landmark{TID: 40}, &Landmark{TID: 55}
	for name, test := range map[string]struct {
		heldBefore, checkpoint *Landmark
		differs                bool
		tail                   Tail
		held                   *Landmark
	}{
		"no checkpoint":              {tail: Tail{50, 60}},
		"an earlier checkpoint":      {checkpoint: earlier, tail: Tail{50, 60}, held: earlier},
		"a later checkpoint":         {checkpoint: later, tail: Tail{55, 60}, held: later},
		"a checkpoint that it lacks": {heldBefore: earlier, checkpoint: later, tail: Tail{55, 60}, held: earlier},
		"another log":                {checkpoint: earlier, differs: true},
	} {
		got := Entry{InSync: true, Log: Log{Held: test.heldBefore}}
		got.Leave(Departure{Acknowledged: 50, Checkpoint: test.checkpoint, Allocated: 60, Differs: test.differs})
		got.Settle()
		want := Entry{Log: Log{Held: test.held, Reached: 50, Tail: test.tail, Left: 60, HasLeft: true}}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("%s (-want +got):\n%s", name, diff)
		}
	}
}

func TestJoiningEndsThePermissionToTruncate(t *testing.T) {
	t.Parallel()
	e := Entry{Log: Log{Tail: Tail{50, 60}, Overruled: 70}}
	if e.Join(Joined{}); e.Log != (Log{}) {
		t.Errorf("the entry keeps %+v", e.Log)
	}
}

func TestBackendLacksBlobsOutsideItsRecordedLocation(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		recorded string
		found    storage.BlobPlace
		lacks    bool
	}{
		"the same location":              {"x", storage.BlobPlace{ID: "x"}, false},
		"the same, once created late":    {"x", storage.BlobPlace{ID: "x", Missed: true}, false},
		"another location":               {"x", storage.BlobPlace{ID: "y"}, true},
		"no location is reported":        {"x", storage.BlobPlace{}, false},
		"unrecorded, and in use":         {"", storage.BlobPlace{ID: "x"}, false},
		"unrecorded, and it missed some": {"", storage.BlobPlace{ID: "x", Missed: true}, true},
	} {
		if got := (Entry{Surroundings: Surroundings{BlobPlace: test.recorded}}).LacksBlobs(test.found); got != test.lacks {
			t.Errorf("%s: it lacks blobs: %v", name, got)
		}
	}
}

func TestInSyncSetHasOnlyMembersThatAreInSync(t *testing.T) {
	t.Parallel()
	r := Roster{{Name: "stale"}, {Name: "current", InSync: true}}
	if len(r.InSync()) != 1 || !r.IsInSync("current") || r.IsInSync("stale") || r.IsInSync("unknown") {
		t.Errorf("the in-sync set of %+v is %v", r, r.InSync())
	}
}

// The promoted backend may be needed for the write quorum.
func TestAnotherStorageKeepsAPromotion(t *testing.T) {
	t.Parallel()
	promoted := Entry{Role: Role{Configured: storage.RoleSpare, Actual: storage.RoleFull}}
	if got := promoted.ActualRole(storage.RoleSpare, true); got != storage.RoleFull {
		t.Errorf("its role is %v", got)
	}
}
