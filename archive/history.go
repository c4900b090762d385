package archive

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sort"
	"strings"

	"github.com/zeoraid/raidstorage/storage"
)

// piece is the transactions of a segment with after < tid ≤ through. A segment can be used in
// part, because a retry or a merge overlaps earlier segments, and a run may have continued after
// its successor started.
type piece struct {
	segment        segment
	after, through storage.TID
	inBase         bool // used whole and in stored order, in which tids may step back
}

// isPart reports whether the segment of p belongs to a base.
func (p piece) isPart() bool { return strings.HasPrefix(p.segment.Key, "base/") }

// history is the log as one run saw it: its ancestors' logs, each up to the transaction from which
// the next run continued, and its own.
type history struct {
	catalog *catalog
	head    *run
	runs    []*run        // oldest first
	limits  []storage.TID // for each run, its last transaction that belongs to the history
	log     []piece       // ascending and disjoint, with gaps where segments are missing
	bases   []*base       // complete, oldest first
}

func (c *catalog) history(head *run) *history {
	h := &history{catalog: c, head: head}
	for r, limit := head, storage.MaxTID; r != nil; {
		h.runs, h.limits = append(h.runs, r), append(h.limits, limit)
		parent := c.byID[r.Parent]
		if parent != nil && compareRuns(parent, r) >= 0 { // a cycle
			break
		}
		r, limit = parent, min(limit, r.After.tid())
	}
	slices.Reverse(h.runs)
	slices.Reverse(h.limits)
	h.log = h.logWithout(nil)
	for i, r := range h.runs {
		for _, b := range r.bases {
			if b.manifest != nil && max(b.Through, b.Horizon).tid() <= h.limits[i] {
				b.redate()
				h.bases = append(h.bases, b)
			}
		}
	}
	slices.SortFunc(h.bases, func(a, b *base) int {
		return cmp.Or(cmp.Compare(a.Through, b.Through), a.completed.Compare(b.completed),
			a.document.stored().Compare(b.document.stored()), cmp.Compare(a.Sequence, b.Sequence), cmp.Compare(a.prefix, b.prefix))
	})
	return h
}

// logWithout returns the pieces of the log that remain without the given segments.
func (h *history) logWithout(keys map[string]bool) (log []piece) {
	var at storage.TID
	for i, r := range h.runs {
		for _, s := range r.segments {
			p := piece{segment: s, after: max(at, s.after), through: min(h.limits[i], s.through)}
			if p.after < p.through && !keys[s.Key] {
				log, at = append(log, p), p.through
			}
		}
	}
	return log
}

// piecesAfter returns those of ascending pieces that end after tid.
func piecesAfter(pieces []piece, tid storage.TID) []piece {
	return pieces[sort.Search(len(pieces), func(i int) bool { return pieces[i].through > tid }):]
}

func segmentsOf(pieces []piece) (segments []segment) {
	for _, p := range pieces {
		segments = append(segments, p.segment)
	}
	return segments
}

// logFrom returns the pieces of the log that follow after without a gap.
func (h *history) logFrom(after storage.TID) (pieces []piece) {
	for _, p := range piecesAfter(h.log, after) {
		if p.after > after {
			break
		}
		p.after, after = after, p.through
		pieces = append(pieces, p)
	}
	return pieces
}

// chain returns the pieces that a restore from b reads, up to the first gap, and the last
// transaction in them. The error describes the gap.
func (h *history) chain(b *base) (pieces []piece, reach storage.TID, gap error) {
	for _, p := range b.Parts {
		o, ok := b.objects[p.Name]
		if !ok {
			return pieces, reach, missingSegment(fmt.Sprintf("%s%.120s", b.prefix, p.Name))
		}
		s := segment{o, reach, p.Through.tid()}
		pieces, reach = append(pieces, piece{s, s.after, s.through, true}), s.through
	}
	if log := h.logFrom(reach); len(log) > 0 {
		pieces, reach = append(pieces, log...), log[len(log)-1].through
	}
	if reach < h.head.last {
		gap = errors.New("a segment of the log is missing")
	}
	return pieces, reach, gap
}

// reach returns the last transaction that can be restored from b, by the listing and by the damage
// that has been recorded since b was last verified.
func (h *history) reach(b *base) storage.TID {
	if b.failed() && len(b.result.Damaged) == 0 {
		return 0
	}
	damaged := make(map[string]bool)
	for _, other := range h.bases {
		if other.failed() && (other.checked >= b.checked || !b.verified) {
			for _, key := range other.result.Damaged {
				damaged[key] = true
			}
		}
	}
	pieces, reach, _ := h.chain(b)
	if i := slices.IndexFunc(pieces, func(p piece) bool { return damaged[p.segment.Key] }); i >= 0 {
		return pieces[i].after
	}
	return reach
}

// damage returns why the newest base does not restore the end of h, or nil.
func (h *history) damage() error {
	if b := h.withoutManifest(); b != nil {
		return damaged(b.document.key, "it is missing or corrupt")
	}
	if len(h.bases) == 0 {
		return nil
	}
	b := h.bases[len(h.bases)-1]
	_, _, gap := h.chain(b)
	for _, p := range b.Parts {
		if o, ok := b.objects[p.Name]; ok && p.Size != 0 && o.Size != p.Size {
			gap = damaged(o.Key, "it has the wrong size")
		}
	}
	return cmp.Or(b.failure(), gap)
}

// resumable returns the interrupted base that is worth completing, or nil, and the last transaction
// of its run that belongs to h.
func (h *history) resumable() (best *base, limit storage.TID) {
	for i, r := range h.runs {
		for _, b := range r.bases {
			log := h.logFrom(b.through)
			switch {
			case !b.interrupted() || b.through > h.limits[i] || best != nil && b.lastWrite().Before(best.lastWrite()):
			case b.generation != h.head.generation, slices.ContainsFunc(h.bases, b.supersededBy):
			case b.through == h.head.last || len(log) > 0 && log[len(log)-1].through == h.head.last:
				best, limit = b, h.limits[i]
			}
		}
	}
	return best, limit
}

// supersededBy reports whether another base was completed after the last write to b.
func (b *base) supersededBy(complete *base) bool {
	return complete.through > b.through || complete.completed.After(b.lastWrite())
}

// ranges returns the restorable ranges.
func (h *history) ranges() (ranges []Range) {
	for _, b := range h.bases {
		if reach := h.reach(b); reach >= b.from() {
			ranges = append(ranges, Range{b.from(), reach})
		}
	}
	slices.SortFunc(ranges, func(a, b Range) int { return cmp.Compare(a.From, b.From) })
	merged := ranges[:0]
	for _, r := range ranges {
		if n := len(merged) - 1; n >= 0 && r.From <= merged[n].Through {
			merged[n].Through = max(merged[n].Through, r.Through)
		} else {
			merged = append(merged, r)
		}
	}
	return merged
}

// newestBase returns the base from which the end of h is best restored, or nil if there is none
// that reaches the end and has not failed a verification.
func (h *history) newestBase() *base {
	for _, b := range slices.Backward(h.bases) {
		if _, reach, gap := h.chain(b); gap == nil && reach >= b.from() && !b.failed() {
			return b
		}
	}
	return nil
}

// pieceOf returns a piece that spans tid.
func (h *history) pieceOf(tid storage.TID) (piece, bool) {
	if log := h.logFrom(tid - 1); len(log) > 0 {
		return log[0], true
	}
	for _, b := range slices.Backward(h.bases) {
		pieces, _, _ := h.chain(b)
		for _, p := range slices.Backward(pieces) {
			if p.after < tid && tid <= p.through || tid == p.through {
				return p, true
			}
		}
	}
	return piece{}, false
}
