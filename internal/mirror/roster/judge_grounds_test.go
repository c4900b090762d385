package roster

import (
	"testing"

	"github.com/zeoraid/raidstorage/storage"
)

// Each case lacks one of the grounds on which the mirror would discard a log, or accept it.
func TestVerdictNeedsAllOfItsGrounds(t *testing.T) {
	t.Parallel()
	type is = []situation
	inFlightAt := func(after, through storage.TID) situation { return func(t *trial) { t.e.Tail = Tail{after, through} } }
	firstUnknown := func(t *trial) { t.f.KnowsFirst = false }
	comparedWhole := func(t *trial) { t.r.Full = true }
	var keep Verdict
	for name, test := range map[string]struct {
		is   is
		want Verdict
	}{
		"an extra transaction that was acknowledged":    {is{extra(2), inFlightAt(51, 60)}, refuse(Diverged)},
		"an extra transaction that was never allocated": {is{extra(2), inFlightAt(50, 51)}, refuse(Diverged)},
		"in flight, but nothing is shared":              {is{packedAway, hasHeld, extra(2), inFlight}, refuse(Diverged)},
		"one extra transaction, and nothing is shared":  {is{packedAway, hasHeld, extra(1)}, refuse(Diverged)},
		"it covers a transaction that the sources lack": {is{endPackedAway, covering}, refuse(Diverged)},
		"an extra tail without damage":                  {is{extra(2), leftAt60}, refuse(Diverged)},
		"damage, and transactions since it left":        {is{extra(2), damaged}, refuse(Diverged)},
		"a wrong pointer, and extra transactions":       {is{flawed, extra(2)}, refuse(Diverged)},

		"another database on a follower that was never compared": {is{nothingShared, overruled, follower, isNew}, refuse(Foreign)},
		"another database on a follower that is not overruled":   {is{nothingShared, follower, rollback}, refuse(Foreign)},
		"another database that ends on one of our tids":          {is{nothingShared, endsOnOurTID, rollback}, refuse(Foreign)},
		"an unknown rewritten log in the packed part":            {is{rewritten, packedAway, endsOnOurTID}, refuse(Foreign)},
		"an old log, while the first transaction is unknown":     {is{packedAway, rollback, firstUnknown}, refuse(Foreign)},

		"an overruled prefix":                        {is{overruled}, Verdict{Overruled: true}},
		"Python 2, like the mirror":                  {is{python2, mirrorPython2}, keep},
		"no flaw in the whole log, with rollback":    {is{comparedWhole, rollback}, keep},
		"rewritten, different and packed further":    {is{rewritten, differs, packedFurther}, refuse(Rewritten)},
		"rewritten and different, overruled":         {is{rewritten, differs, overruled}, Verdict{Action: SetAside, Reason: Rewritten, Overruled: true}},
		"unreadable, and older than when it left":    {is{unreadable, sourceHasAll, leftAt60, reached70}, refuse(Unreadable)},
		"no truncation: packed further":              {is{noTruncation, packedFurther, rollback}, keep},
		"no truncation: a wrong pointer":             {is{noTruncation, flawed, rollback}, keep},
		"no truncation: an end that sources lack":    {is{noTruncation, endPackedAway, overruled}, Verdict{Overruled: true}},
		"no truncation: another, overruled database": {is{noTruncation, nothingShared, seenByForce}, refuse(Foreign)},
	} {
		if got, _ := judge(test.is...); got != test.want {
			t.Errorf("%s: got %+v, want %+v", name, got, test.want)
		}
	}
}

func TestOnlyAPackOutsideTheMirrorExplainsAnEarlyEnd(t *testing.T) {
	t.Parallel()
	const end, reached = 50, 70
	for name, test := range map[string]struct {
		horizon, mirrorHorizon storage.TID
		isRewound              bool
	}{
		"packed outside the mirror, up to its end":      {50, 20, false},
		"packed outside the mirror, before its end":     {30, 20, true},
		"packed by the mirror, which keeps a log's end": {50, 60, true},
	} {
		if got := IsRewound(end, test.horizon, test.mirrorHorizon, reached); got != test.isRewound {
			t.Errorf("%s: the log counts as an older state: %v", name, got)
		}
	}
}
