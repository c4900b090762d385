//go:build long

package main

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// sitesHistory is the model of a sharedServer. Mirrors are numbered from 0, and i^1 is in the site of i.
// All incidents happen to the site of 0 and 1.
type sitesHistory struct {
	*sharedServer
	random  *rand.Rand
	names   [4]string        // of the databases
	isRight bool             // the declaration
	twin    string           // the configuration of the first site alone, with the same files
	created [4][]storage.TID // by oid
	links   []siteLink
	times   []storage.TID
}

type siteLink struct {
	from       int
	tid, needs storage.TID // the reference, and the creation of its object
}

func mirrorName(i int) string { return strconv.Itoa(i + 1) }

func TestRandomRestoresOfTwoSites(t *testing.T) {
	t.Parallel()
	count, first := seeded.Histories(t, "RAIDSTORAGE_SITE_RESTORES", 6)
	for seed := first; seed < first+count; seed++ {
		t.Run(fmt.Sprint("RAIDSTORAGE_FIRST=", seed), func(t *testing.T) {
			t.Parallel()
			h := newSitesHistory(t, seed)
			victim := mirrorName(h.random.IntN(2))
			h.commit(h.random.IntN(12))
			h.freeze(victim)
			h.commit(20)
			h.shutDown()
			for range 4 {
				at := h.times[h.random.IntN(len(h.times))]
				h.restore(storage.MaxTID, "-at", at.String(), "-mirror", mirrorName(h.random.IntN(2)))
				h.restore(at, "-at", at.String())
			}
			h.lose(victim)
			h.restore(storage.MaxTID, "-mirror", victim)
			h.apply(h.restore(storage.MaxTID))
		})
	}
}

func newSitesHistory(t *testing.T, seed uint64) *sitesHistory {
	h := &sitesHistory{random: rand.New(rand.NewPCG(seed, 0))}
	h.names = [][4]string{{"main", "files", "main", "files"}, {"2", "1", "4", "3"}, {"3", "4", "1", "2"}}[h.random.IntN(3)]
	var lines [4]string
	for i, name := range h.names {
		lines[i], h.created[i] = name+" "+mirrorName(i), make([]storage.TID, 2)
	}
	switch i := h.random.IntN(4); seed % 6 {
	case 0:
		lines = [4]string{}
	case 1:
		lines[i] = ""
	case 2:
		lines[i] = "x" + lines[i]
	case 3:
		lines[i], lines[i^1] = h.names[i]+" "+mirrorName(i^1), h.names[i^1]+" "+mirrorName(i)
	default:
		h.isRight = true
	}
	own, other := strings.Trim(lines[0]+","+lines[1], ","), strings.Trim(lines[2]+","+lines[3], ",")
	t.Logf("databases %q, declared as %q and %q", h.names, own, other)
	h.sharedServer = newSharedServer(t, own+";"+other)
	h.twin = h.configure("twin.conf", "1 2", "")
	return h
}

// commit creates objects. Some refer to a recent one of the site's other database, and some are created in both.
func (h *sitesHistory) commit(count int) {
	for range count {
		i := h.random.IntN(4)
		c, oid := h.clients[mirrorName(i)], storage.OID(len(h.created[i]))
		var tid storage.TID
		switch kind := h.random.IntN(5); {
		case kind < 2:
			to := len(h.created[i^1]) - 1 - h.random.IntN(2)
			tid = refer(h.t, c[0], oid, h.names[i^1], storage.OID(to))
			h.links = append(h.links, siteLink{i, tid, h.created[i^1][to]})
		case kind == 2 && i < 2:
			h.times = append(h.times, h.both("1", "2").set(h.t, 0, "shared")[0])
			fallthrough
		default:
			tid = c.set(h.t, oid, "item")[0]
		}
		h.created[i], h.times = append(h.created[i], tid), append(h.times, tid)
	}
}

// sitesOutcome is the result of a preview. The end of a mirror that stays as it is is [storage.MaxTID].
type sitesOutcome struct {
	ends          [4]storage.TID
	warnings      []string
	refusal, hint string
}

func (h *sitesHistory) preview(path string, flags []string) (o sitesOutcome) {
	_, out, _ := runCommand(h.t, append([]string{"restore", "-json", "-config", path}, flags...)...)
	var result struct {
		jsonFailure
		Warnings []string
		Mirrors  []struct {
			Chosen *struct{}
			Choice struct{ End admin.TID }
		}
	}
	for line := range strings.Lines(out) {
		testutil.Must(h.t, json.Unmarshal([]byte(line), &result))
	}
	for i, m := range result.Mirrors {
		if o.ends[i] = storage.MaxTID; m.Chosen != nil && result.Failure.Text == "" {
			o.ends[i] = storage.TID(m.Choice.End)
		}
	}
	o.warnings = result.Warnings
	o.refusal, o.hint = result.Failure.Text, result.Failure.Hint
	return o
}

// restore checks a preview, and those that its hints lead to. The other site must keep its commits up to spared.
func (h *sitesHistory) restore(spared storage.TID, flags ...string) sitesOutcome {
	o := h.preview(h.dir+"/zeo.conf", flags)
	fail := func(format string, args ...any) {
		h.t.Errorf("restore %q: %s\n%+v", flags, fmt.Sprintf(format, args...), o)
	}
	for _, l := range h.links {
		isWarning := func(text string) bool {
			return strings.Contains(text, "of storage "+mirrorName(l.from)+" refers") && strings.Contains(text, "of storage "+mirrorName(l.from^1)+", which")
		}
		if l.tid <= o.ends[l.from] && l.needs > o.ends[l.from^1] && (h.isRight || !slices.ContainsFunc(o.warnings, isWarning)) {
			fail("reference %+v dangles", l)
		}
	}
	for i := 2; i < 4; i++ {
		if slices.ContainsFunc(h.created[i], func(tid storage.TID) bool { return tid <= spared && tid > o.ends[i] }) {
			fail("mirror %s of the other site loses commits", mirrorName(i))
		}
		if strings.Contains(o.refusal, "storage "+mirrorName(i)+" refers") {
			fail("the other site is blamed")
		}
	}
	// Alone, a site refuses a tid that follows all of its own.
	if h.isRight {
		twin := h.preview(h.twin, flags)
		isSame := [2]storage.TID(twin.ends[:]) == [2]storage.TID(o.ends[:]) && twin.refusal == o.refusal
		if !isSame && !strings.Contains(twin.refusal, "no source reaches") {
			fail("alone, the site has %+v", twin)
		}
	}
	if _, command, ok := strings.Cut(o.hint, "/zeo.conf "); ok {
		return h.restore(spared, strings.Fields(command)...)
	}
	return o
}

// apply restores the newest history, and compares the served objects with its preview.
func (h *sitesHistory) apply(o sitesOutcome) {
	if o.refusal != "" {
		return
	}
	h.restoreSite(exitClean, "prepared", "-yes")
	h.start()
	for i, tids := range h.created {
		for oid, tid := range tids {
			if tid != 0 && hasSerial(h.t, h.clients[mirrorName(i)], storage.OID(oid), tid) != (tid <= o.ends[i]) {
				h.t.Errorf("object %d of mirror %s is not as in the preview %+v", oid, mirrorName(i), o)
			}
		}
	}
}
