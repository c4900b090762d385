package archive

import (
	"bytes"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

// expiryCase is an archive in which everything but the anchor and its run expires. The current timeline has
// an older base and a segment before the anchor. An earlier timeline has one segment and one base.
type expiryCase struct {
	*survey
	current        *history
	own, earlier   *run
	anchor, older  *base
	before, recent time.Time // relative to the anchor
}

func newExpiryCase() *expiryCase {
	now := time.Now()
	c := &expiryCase{before: now.Add(-3 * week), recent: now.Add(-day)}
	newBase := func(name string, through hexTID, at time.Time) *base {
		return &base{manifest: &manifest{Through: through, Parts: []part{{Name: segmentSuffix, Through: through}}},
			run: 2, completed: at, checked: 1, verified: true, objects: map[string]Object{segmentSuffix: {Key: name, Modified: at}}}
	}
	newRun := func(name, id string, bases ...*base) *run {
		return &run{id: id, bases: bases, document: document{original: Object{Key: name + " run", Modified: c.before}},
			segments: []segment{{Object: Object{Key: name + " segment", Modified: c.before}}}}
	}
	c.older, c.anchor = newBase("older base", 1, c.before), newBase("anchor", 5, now.Add(-2*week))
	c.earlier, c.own = newRun("earlier", "1-00000000", newBase("earlier base", 1, c.before)), newRun("own", "2-00000000", c.older, c.anchor)
	c.current = &history{head: c.own, runs: []*run{c.own}, bases: []*base{c.older, c.anchor}, log: []piece{{segment: c.own.segments[0], after: 1, through: 5}}}
	left := &history{head: c.earlier, runs: []*run{c.earlier}}
	c.survey = &survey{catalog: &catalog{runs: []*run{c.earlier, c.own}, byID: map[string]*run{c.earlier.id: c.earlier}},
		timelines: []*history{c.current, left}, of: map[*run]*history{c.own: c.current, c.earlier: left}}
	return c
}

// interrupt makes the older base incomplete, with a part that was written at the given time.
func (c *expiryCase) interrupt(at time.Time) {
	*c.older = base{run: 2, objects: map[string]Object{segmentSuffix: {Key: "older base", Modified: at}}}
	c.current.bases = c.current.bases[1:]
}

func TestEachReasonKeepsAnObjectFromExpiring(t *testing.T) {
	t.Parallel()
	const timeline = "earlier run, earlier segment, earlier base"
	for name, row := range map[string]struct {
		change func(*expiryCase)
		kept   string
	}{
		"no reason":              {func(*expiryCase) {}, ""},
		"no anchor":              {func(c *expiryCase) { c.anchor = nil }, timeline + ", own segment, older base"},
		"no anchor, abandoned":   {func(c *expiryCase) { c.interrupt(c.before); c.anchor = nil }, timeline + ", own segment"},
		"continues the anchor":   {func(c *expiryCase) { c.current.log[0].through++ }, "own segment"},
		"merged late":            {func(c *expiryCase) { c.own.segments[0].Modified = c.recent }, ""},
		"old stray":              {func(c *expiryCase) { c.current.log = nil }, ""},
		"recent stray":           {func(c *expiryCase) { c.current.log, c.own.segments[0].Modified = nil, c.recent }, "own segment"},
		"completed later":        {func(c *expiryCase) { c.older.completed = c.recent }, "older base"},
		"later in the timeline":  {func(c *expiryCase) { slices.Reverse(c.current.bases) }, "older base"},
		"may be in progress":     {func(c *expiryCase) { c.interrupt(c.recent) }, "older base"},
		"abandoned":              {func(c *expiryCase) { c.interrupt(c.before) }, ""},
		"undecided timeline":     {func(c *expiryCase) { c.own.Undecided = []string{c.earlier.id} }, timeline},
		"timeline written later": {func(c *expiryCase) { c.earlier.segments[0].Modified = c.recent }, timeline},
		"dated by a wrong clock": {func(c *expiryCase) { c.earlier.segments[0].Modified = c.recent.Add(week) }, ""},
		"follows a kept run":     {func(c *expiryCase) { slices.Reverse(c.runs) }, "earlier run"},
		"run started later":      {func(c *expiryCase) { c.of[c.earlier], c.earlier.document.original.Modified = c.current, c.recent }, "earlier run"},
	} {
		c := newExpiryCase()
		row.change(c)
		plan := c.planExpiry(c.anchor)
		deleted := keysOf(slices.Concat(plan.manifests, plan.segments, plan.runs))
		isDeleted := func(key string) bool { return slices.Contains(deleted, key) }
		kept := slices.DeleteFunc([]string{"earlier run", "earlier segment", "earlier base", "own segment", "older base"}, isDeleted)
		if strings.Join(kept, ", ") != row.kept || isDeleted("anchor") || isDeleted("own run") {
			t.Errorf("%s: deleted %q, but should keep the anchor, its run and %q", name, deleted, row.kept)
		}
	}
}

func TestEachReasonDisqualifiesAnAnchor(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*base){
		"too young":     func(b *base) { b.completed = time.Now() },
		"not verified":  func(b *base) { b.verified = false },
		"lacks a part":  func(b *base) { clear(b.objects) },
		"packed beyond": func(b *base) { b.Horizon = b.Through + 1 },
	} {
		c := newExpiryCase()
		isOld := func(b *base) bool { return time.Since(b.completed) > week }
		if c.current.anchor(isOld, false) != c.anchor {
			t.Fatal("the newest old base is not the anchor")
		}
		if change(c.anchor); c.current.anchor(isOld, false) != c.older {
			t.Errorf("%s: the older base is not the anchor", name)
		}
	}
}

func TestPackageCommentNamesEachFileThatDeletes(t *testing.T) {
	t.Parallel()
	read := func(name string) []byte {
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		return text
	}
	doc, deletes := read("doc.go"), regexp.MustCompile(`\.(store\.Delete|deleteAll)\(`)
	files, _ := filepath.Glob("*.go") // the pattern is valid
	for _, name := range files {
		if !strings.HasSuffix(name, "_test.go") && deletes.Match(read(name)) && !bytes.Contains(doc, []byte("("+name+")")) {
			t.Errorf("%s deletes objects, and doc.go does not say when", name)
		}
	}
}
