package roster

import (
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/inventory"
	"github.com/zeoraid/raidstorage/storage"
)

// The mirror's log ends at 100. A backend starts as a file whose log is a prefix of that, and ends at 50. The
// words below change its situation.
type situation func(*trial)

// Its log.
func extra(n int64) situation {
	return func(t *trial) { t.f.Extra, t.f.First, t.f.End = n, 51, 50+storage.TID(n) }
}
func empty(t *trial)         { t.f.Fork = compare.Fork{Empty: true} }
func nothingShared(t *trial) { t.f.Shared, t.f.Last, t.f.First, t.f.Extra = 0, 0, 1, 50 }
func packedAway(t *trial)    { t.f.Shared, t.f.SourceHorizon = 0, 80 }
func endPackedAway(t *trial) { t.f.Shared, t.f.SourceHorizon = 40, 80 }
func packedFurther(t *trial) { t.f.TargetHorizon = 30 }
func tailPacked(t *trial)    { t.f.TargetHorizon, t.f.SourceHorizon = 51, 80 }
func covering(t *trial)      { extra(1)(t); t.f.Covered.Value = 50 }
func beyondMirror(t *trial)  { t.f.End = 101 }
func beginsEarlier(t *trial) { t.f.BeginsEarlier.Value = true }
func flawed(t *trial)        { t.r.Full, t.f.Flaw.Value = true, &inventory.Flaw{} }
func rewritten(t *trial)     { t.f.Rewritten.Value = true }
func endsOnOurTID(t *trial)  { t.f.SourceHasEnd.Value = true }
func differs(t *trial)       { t.f.Difference.Value = &compare.Difference{First: 10} }
func python2(t *trial)       { t.f.Python = Python{Two: true} }
func mirrorPython2(t *trial) { t.f.SourcePython = Python{Two: true} }
func noTruncation(t *trial)  { t.f.Truncates = false }

// Its damage.
func unrepairable(t *trial) { t.f.Unrepairable, t.f.Inspection.Value.StillDamaged = true, true }
func unreadable(t *trial)   { unrepairable(t); t.f.Unreadable, t.f.Fork = true, compare.Fork{End: 50} }
func sourceHasAll(t *trial) { t.f.Inspection.Value.SourceHasAll = true }
func readsAgain(t *trial)   { t.f.Inspection.Value.StillDamaged = false }

// What the mirror remembers.
func inFlight(t *trial)   { t.e.Tail = Tail{After: 50, Through: 50 + 2*limits.PipelineDepth} }
func hasHeld(t *trial)    { t.e.Held, t.f.HasHeld.Value = &Landmark{TID: 45}, true }
func lacksHeld(t *trial)  { t.e.Held = &Landmark{TID: 45} }
func leftAt60(t *trial)   { t.e.Left, t.e.HasLeft = 60, true }
func reached70(t *trial)  { t.e.Reached = 70 }
func damaged(t *trial)    { t.e.Damaged = true }
func follower(t *trial)   { t.e.Role.Actual = storage.RoleAsync }
func isNew(t *trial)      { t.e.New = true }
func uncompared(t *trial) { t.e.MissedRewrite = true }

// What an operator has decided, and what earlier attempts have found.
func rollback(t *trial)      { t.r.Rollback = true }
func overruled(t *trial)     { t.e.Overruled = 60 }
func seenByForce(t *trial)   { t.e.Overruled = t.f.End }
func wasOverruled(t *trial)  { t.r.WasOverruled = true }
func objectsDiffer(t *trial) { t.r.ObjectsDiffer = true }

// judge returns the verdict in a situation, and the questions that it took. The answers stay hidden until Judge asks.
func judge(situations ...situation) (v Verdict, asked []Question) {
	python3 := Python{Three: true}
	truth := trial{f: Findings{
		Fork:      compare.Fork{Last: 50, Shared: 50, First: 51, End: 50},
		Truncates: true, Python: python3, HasSources: true, SourcePython: python3, MirrorEnd: 100, KnowsFirst: true,
	}}
	for _, change := range situations {
		change(&truth)
	}
	f, all := truth.f, truth.f
	reveal := map[Question]func(){
		AskFlaw:          hide(&f.Flaw, all.Flaw),
		AskRewritten:     hide(&f.Rewritten, all.Rewritten),
		AskDifference:    hide(&f.Difference, all.Difference),
		AskSourceHasEnd:  hide(&f.SourceHasEnd, all.SourceHasEnd),
		AskHasHeld:       hide(&f.HasHeld, all.HasHeld),
		AskBeginsEarlier: hide(&f.BeginsEarlier, all.BeginsEarlier),
		AskCovered:       hide(&f.Covered, all.Covered),
		AskInspection:    hide(&f.Inspection, all.Inspection),
	}
	for {
		if v = Judge(truth.e, f, truth.r); v.Action != Ask || slices.Contains(asked, v.Question) {
			return v, asked
		}
		asked = append(asked, v.Question)
		reveal[v.Question]()
	}
}

func hide[T any](a *Answer[T], truth Answer[T]) (reveal func()) {
	*a = Answer[T]{}
	return func() { *a = Known(truth.Value) }
}

func TestWhenALogMayBeDiscarded(t *testing.T) {
	t.Parallel()
	type is = []situation
	cut := func(why Reason, after storage.TID) Verdict { return Verdict{Action: Cut, Reason: why, After: after} }
	forced := func(v Verdict) Verdict { v.Overruled = true; return v }
	rewound := func(v Verdict) Verdict { v.Rewound = true; return v }
	var keep Verdict
	tests := []struct {
		name string
		is   is
		want Verdict
	}{
		{"a prefix", nil, keep},
		{"a prefix, with rollback", is{rollback}, keep},
		{"an empty storage", is{empty, reached70}, keep},
		{"a prefix whose end the sources have packed away", is{endPackedAway}, keep},
		{"a prefix that was packed further", is{packedFurther}, keep},
		{"a restored backup", is{reached70}, rewound(keep)},
		{"a restored backup, with rollback", is{reached70, rollback}, keep},
		{"an older state in a new storage", is{reached70, isNew}, keep},

		// Without an operator.
		{"unacknowledged commits", is{extra(2), inFlight}, cut(InFlight, 50)},
		{"more of them than can be in flight", is{extra(limits.PipelineDepth + 1), inFlight}, refuse(Diverged)},
		{"unacknowledged commits that were packed", is{extra(2), inFlight, tailPacked}, refuse(Diverged)},
		{"a covering transaction", is{covering}, cut(Covering, 50)},
		{"one that is later than the mirror's log", is{covering, beyondMirror}, refuse(CoveringAhead)},
		{"a known replica that a pack has replaced", is{packedAway, hasHeld}, setAside(PackedAway)},
		{"an unknown one", is{packedAway, lacksHeld}, refuse(Foreign)},
		{"a missed conversion to Python 3", is{python2}, setAside(Converted)},
		{"the same, with extra transactions", is{python2, extra(2)}, refuse(Diverged)},
		{"unrepairable, and a source has it all", is{unrepairable, sourceHasAll}, setAside(Unrepairable)},
		{"unrepairable, and no source has it all", is{unrepairable}, refuse(MayBeOnlyCopy)},
		{"unrepairable, but readable again", is{unrepairable, sourceHasAll, readsAgain}, keep},
		{"unrepairable, with extra transactions", is{unrepairable, sourceHasAll, extra(2)}, refuse(Diverged)},
		{"unreadable, and ends as it left", is{unreadable, sourceHasAll, leftAt60}, setAside(Unrepairable)},
		{"unreadable, and ends elsewhere", is{unreadable, sourceHasAll}, refuse(Unreadable)},
		{"unreadable, and never compared", is{unreadable, sourceHasAll, leftAt60, isNew}, refuse(Unreadable)},

		// Only with an operator.
		{"extra transactions", is{extra(2)}, refuse(Diverged)},
		{"extra transactions in a restored backup", is{extra(2), reached70}, rewound(refuse(Diverged))},
		{"extra transactions, with rollback", is{extra(2), rollback}, cut(Discarded, 50)},
		{"extra transactions, overruled", is{extra(2), overruled}, forced(cut(Discarded, 50))},
		{"transactions since it was overruled", is{extra(11), overruled, wasOverruled}, refuse(Diverged)},
		{"an end that the sources lack, overruled", is{endPackedAway, overruled}, forced(cut(Discarded, 40))},
		{"a damaged tail", is{extra(2), damaged, leftAt60}, refuse(DamagedTail)},
		{"a packed tail, with rollback", is{extra(2), tailPacked, rollback}, setAside(Overpacked)},
		{"a packed and damaged tail, with rollback", is{extra(2), tailPacked, damaged, rollback}, cut(Discarded, 50)},
		{"packed further, overruled", is{packedFurther, overruled}, forced(setAside(Overpacked))},
		{"other objects", is{objectsDiffer}, keep},
		{"other objects, with rollback", is{objectsDiffer, rollback}, setAside(ObjectsDiffer)},
		{"other objects, after a cut for a forced start", is{objectsDiffer, wasOverruled}, setAside(ObjectsDiffer)},
		{"a wrong pointer", is{flawed}, refuse(Flawed)},
		{"a wrong pointer, with rollback", is{flawed, rollback}, setAside(Flawed)},
		{"a wrong marker", is{mirrorPython2}, refuse(MarkedAsPython3)},
		{"a wrong marker, overruled", is{mirrorPython2, overruled}, forced(setAside(Flawed))},
		{"rewritten, and equal", is{rewritten}, keep},
		{"rewritten, and different", is{rewritten, differs}, refuse(Rewritten)},
		{"different from a rewritten mirror", is{uncompared, differs}, refuse(Rewritten)},
		{"rewritten and different, with rollback", is{rewritten, differs, rollback}, setAside(Rewritten)},
		{"rewritten, with extra transactions", is{rewritten, extra(2)}, refuse(RewrittenTail)},
		{"compressed, with rollback", is{rewritten, nothingShared, endsOnOurTID, rollback}, setAside(Discarded)},
		{"a backup from before the pack, with rollback", is{packedAway, rollback}, setAside(PackedAway)},
		{"unrepairable, with rollback", is{unrepairable, rollback}, setAside(Unrepairable)},
		{"unreadable, with rollback", is{unreadable, rollback}, setAside(Unrepairable)},
		{"another database that a forced start has seen", is{nothingShared, seenByForce}, forced(setAside(Discarded))},
		{"another database that appears after a forced start", is{nothingShared, overruled, lacksHeld}, refuse(Foreign)},
		{"the database that a forced start has replaced", is{nothingShared, overruled, hasHeld}, forced(setAside(Discarded))},
		{"the same on a follower", is{nothingShared, overruled, follower}, forced(setAside(Discarded))},

		// Not even with a rollback.
		{"another database", is{nothingShared, rollback}, refuse(Foreign)},
		{"an older database", is{packedAway, beginsEarlier, rollback}, refuse(Foreign)},
		{"no truncation: extra transactions", is{noTruncation, extra(2), inFlight, rollback}, refuse(CannotCut)},
		{"no truncation: replaced by a pack", is{noTruncation, packedAway, hasHeld, rollback}, refuse(CannotRefill)},
		{"no truncation: packed further", is{noTruncation, packedFurther, overruled, rollback}, refuse(CannotUnpack)},
		{"no truncation: Python 2", is{noTruncation, python2, rollback}, refuse(CannotConvert)},
		{"no truncation: rewritten", is{noTruncation, rewritten, differs, rollback}, refuse(Rewritten)},
		{"no truncation: unrepairable", is{noTruncation, unrepairable, rollback}, keep},
	}
	for _, test := range tests {
		if got, _ := judge(test.is...); got != test.want {
			t.Errorf("%s: got %+v, want %+v", test.name, got, test.want)
		}
	}
}

// A rejoin costs what has changed, not the size of the database (rule N2).
func TestJudgeAsksOnlyWhatItNeeds(t *testing.T) {
	t.Parallel()
	tests := []struct {
		name string
		is   []situation
		want []Question
	}{
		{"a prefix", []situation{hasHeld, rollback}, []Question{AskRewritten}},
		{"a rewritten log", []situation{rewritten}, []Question{AskRewritten, AskDifference}},
		{"one that is refused anyway", []situation{rewritten, extra(2)}, []Question{AskRewritten}},
		{"one that is set aside anyway", []situation{rewritten, packedFurther, rollback}, []Question{AskRewritten}},
		{"an unrepairable log, with rollback", []situation{unrepairable, rollback}, nil},
	}
	for _, test := range tests {
		if _, got := judge(test.is...); !slices.Equal(got, test.want) {
			t.Errorf("%s: Judge asked %v, want %v", test.name, got, test.want)
		}
	}
}
