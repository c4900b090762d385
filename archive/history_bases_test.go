package archive

import (
	"slices"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/storage"
)

// forkCase is a run that continues its parent after transaction 4, although the parent has gone on to 5. The parent has a
// verified base through 1, and the base under test, through 2.
type forkCase struct {
	parent, child *run
	older, newer  *base
}

func newForkCase() *forkCase {
	newBase := func(through hexTID) *base {
		name := through.tid().String() + segmentSuffix
		return &base{manifest: &manifest{First: 1, Through: through, Parts: []part{{Name: name, Through: through}}}, through: through.tid(),
			objects: map[string]Object{name: {Key: name, Modified: time.Unix(int64(through), 0)}}, completed: time.Unix(int64(through), 0),
			checked: 10, verified: true}
	}
	log := func(after, through storage.TID) segment {
		return segment{Object{Key: "log/" + through.String()}, after, through}
	}
	c := &forkCase{older: newBase(1), newer: newBase(2)}
	c.parent = &run{id: "1-00000000", last: 5, bases: []*base{c.older, c.newer}, segments: []segment{log(1, 2), log(2, 3), log(3, 5)}}
	c.child = &run{id: "2-00000000", Parent: c.parent.id, After: 4, last: 7, segments: []segment{log(4, 6), log(6, 7)}}
	return c
}

func (c *forkCase) history() *history {
	return (&catalog{byID: map[string]*run{c.parent.id: c.parent}}).history(c.child)
}

// moveBeyondFork makes the newer base end with the transaction that the child lacks.
func (c *forkCase) moveBeyondFork() {
	c.newer.through, c.newer.Through, c.newer.Parts[0].Through = 5, 5, 5
}

func TestEachReasonDisqualifiesABaseForTheLatestState(t *testing.T) {
	t.Parallel()
	if c := newForkCase(); c.history().newestBase() != c.newer {
		t.Fatal("the newer base is not chosen")
	}
	for name, change := range map[string]func(*forkCase){
		"ends after the fork":   (*forkCase).moveBeyondFork,
		"packed after the fork": func(c *forkCase) { c.newer.Horizon = 5 },
		"lacks a part":          func(c *forkCase) { clear(c.newer.objects) },
		"failed":                func(c *forkCase) { c.newer.verified = false },
		"packed beyond the log": func(c *forkCase) {
			c.parent.bases, c.child.bases, c.newer.Horizon = c.parent.bases[:1], c.parent.bases[1:], 8
		},
	} {
		c := newForkCase()
		if change(c); c.history().newestBase() != c.older {
			t.Errorf("%s: the older base is not chosen", name)
		}
	}
	c := newForkCase()
	if c.child.segments = c.child.segments[1:]; c.history().newestBase() != nil {
		t.Error("a base is chosen despite a gap in the log")
	}
}

func TestEachReasonKeepsABaseFromBeingResumed(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		change func(*forkCase)
		want   bool
	}{
		"no reason":           {func(*forkCase) {}, true},
		"ends after the fork": {(*forkCase).moveBeyondFork, false},
		"earlier generation":  {func(c *forkCase) { c.child.generation.ID = "restored" }, false},
		"superseded":          {func(c *forkCase) { c.older.completed = time.Now() }, false},
		"gap in the log":      {func(c *forkCase) { c.child.segments = c.child.segments[1:] }, false},
		"was complete":        {func(c *forkCase) { c.newer.document.original.Key = manifestName }, false},
		"was verified":        {func(c *forkCase) { c.newer.checked = 10 }, false},
	} {
		c := newForkCase()
		c.newer.checked = 0
		row.change(c)
		c.newer.manifest = nil
		if b, _ := c.history().resumable(); (b != nil) != row.want {
			t.Errorf("%s: the base is resumed: %t", name, !row.want)
		}
	}
}

func TestBaseAfterTheForkIsNotSalvaged(t *testing.T) {
	t.Parallel()
	c := newForkCase()
	c.moveBeyondFork()
	c.older.manifest, c.newer.manifest = nil, nil
	if got := c.history().unlisted(); !slices.Equal(got, []*base{c.older}) {
		t.Errorf("%d bases can be salvaged, want only the older one", len(got))
	}
}

func TestRecordedDamageShortensTheRestorableRange(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		change func(c *forkCase, damaged []string)
		want   storage.TID
	}{
		"no failure":              {func(*forkCase, []string) {}, 7},
		"without a known cause":   {func(c *forkCase, _ []string) { c.newer.verified = false }, 0},
		"in a segment":            {func(c *forkCase, keys []string) { c.newer.verified, c.newer.result.Damaged = false, keys }, 6},
		"found from another base": {func(c *forkCase, keys []string) { c.older.verified, c.older.result.Damaged = false, keys }, 6},
	} {
		c := newForkCase()
		row.change(c, []string{c.child.segments[1].Key})
		if got := c.history().reach(c.newer); got != row.want {
			t.Errorf("%s: the base reaches %v, want %v", name, got, row.want)
		}
	}
}

func TestFailedVerificationPrevailsOverASimultaneousSuccess(t *testing.T) {
	t.Parallel()
	const at = "-0000000000000009-00000000.json"
	for _, names := range [][]string{{"verified", "failed"}, {"failed", "verified"}} {
		c := &catalog{byID: make(map[string]*run)}
		for _, name := range names {
			c.addToBase(Object{}, "1-00000000-0000000000000001-00000000", name+at)
		}
		if !c.runs[0].bases[0].failed() {
			t.Errorf("in the order %v, the base counts as verified", names)
		}
	}
}

func TestBaseIsAbandonedOnlyAfterALaterOneHasBeenVerified(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*expiryCase){
		"not verified":       func(c *expiryCase) { c.anchor.verified = false },
		"of a fenced leader": func(c *expiryCase) { c.anchor.run-- },
	} {
		c := newExpiryCase()
		c.interrupt(c.before)
		if change(c); len(c.planExpiry(nil).segments) > 0 {
			t.Errorf("%s: the parts are deleted", name)
		}
	}
}

// Only an earlier run is known to precede the anchor, whatever its dates say.
func TestRunOfTheAnchorKeepsAnObjectThatIsDatedInTheFuture(t *testing.T) {
	t.Parallel()
	c := newExpiryCase()
	c.current.log, c.own.segments[0].Modified = nil, time.Now().Add(week)
	if slices.Contains(keysOf(c.planExpiry(c.anchor).segments), "own segment") {
		t.Error("the segment is deleted")
	}
}

func TestUndecidedTimelineKeepsARunThatHasNoData(t *testing.T) {
	t.Parallel()
	c := newExpiryCase()
	c.own.Undecided, c.earlier.segments, c.earlier.bases = []string{c.earlier.id}, nil, nil
	if runs := c.planExpiry(c.anchor).runs; len(runs) > 0 {
		t.Errorf("deleted %v", runs)
	}
}
