package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/storage"
)

// Target selects a restore point. The zero value selects the last archived transaction.
type Target struct {
	// At selects the last transaction at or before this tid; see [storage.TIDFromTime]. 0 and
	// [storage.MaxTID] select the end.
	At storage.TID
	// Run selects the history of one run; see [Timeline.Run]. The default is the timeline that
	// has exactly the transaction At, or else the one that clients saw at that time.
	Run string
	// FullHistory starts from the oldest base instead of the newest, and so includes the
	// revisions that later packs removed. Use it to search, and to resume a copy.
	FullHistory bool
	// BaseBefore prefers a base that was completed before that time, or else the oldest one; see
	// [Point.LateBase]. The default is At if the archive shows that its server has several mirrors.
	// [storage.MaxTID] accepts every base.
	BaseBefore storage.TID
	// AllowMissingBlobs treats blobs that are missing or corrupt in the archive as lost, not as errors.
	AllowMissingBlobs bool
}

// clockSkew is how far in the future a time may be.
const clockSkew = time.Minute

// Resolve returns the restore point for target. A time between the last archived transaction and
// now resolves to that transaction. The error matches [ErrOutOfRange] if the archive does not cover
// the target, [ErrClones] if target needs a Run, and [ErrDamaged] if a segment is missing.
func (a *Archive) Resolve(ctx context.Context, target Target) (p *Point, err error) {
	for range 3 { // a listing can miss a segment that is being written, or show one that is being merged
		var s *survey
		if s, err = a.survey(ctx); err == nil {
			p, err = a.resolve(ctx, s, target)
		}
		if err == nil {
			p, err = a.avoidLateBase(ctx, s, p, target)
		}
		if !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, ErrDamaged) {
			break
		}
	}
	if err != nil {
		return nil, fmt.Errorf("read archive %s: %w", a.Name(), err)
	}
	return p, nil
}

func (a *Archive) resolve(ctx context.Context, s *survey, target Target) (p *Point, err error) {
	target.At = cmp.Or(target.At, storage.MaxTID)
	if target.Run == "" {
		if err := s.cloned(target.At); err != nil {
			return nil, err
		}
	}
	switch r := s.byID[target.Run]; {
	case target.Run != "" && (r == nil || !r.hasHistory()):
		return nil, newError(ErrOutOfRange, "", "there is no run %q; %s", target.Run, s.describe())
	case target.Run != "":
		p, err = a.resolveIn(ctx, s.history(r), target)
	case len(s.timelines) == 0:
		return nil, newError(ErrOutOfRange, "", "the archive is empty: nothing has been archived yet")
	case target.At == storage.MaxTID:
		p, err = a.resolveIn(ctx, s.timelines[0], target)
	default:
		p, err = a.resolveTime(ctx, s, target)
	}
	switch {
	case err != nil:
		return nil, err
	case p == nil && target.At == storage.MaxTID:
		return nil, newError(ErrOutOfRange, "wait for the base to complete, or choose an earlier timeline with -run",
			"run %s has no complete base; %s", cmp.Or(target.Run, s.timelines[0].head.id), s.describe())
	case p == nil || target.At != storage.MaxTID && target.At > max(p.history.head.last, storage.TIDFromTime(time.Now().Add(clockSkew))):
		return nil, newError(ErrOutOfRange, "", "%s is outside the archive; %s", when(target.At), s.describe())
	}
	return p, nil
}

// avoidLateBase returns p, or the same state from a base that predates the packs (rule O13).
func (a *Archive) avoidLateBase(ctx context.Context, s *survey, p *Point, target Target) (*Point, error) {
	if target.BaseBefore == 0 && !target.FullHistory && p.base.isLate(target.At) {
		if several, err := a.hasSiblings(ctx, p); err != nil || !several {
			return p, err
		}
		target.BaseBefore = target.At
	}
	if p.LateBase = p.base.isLate(target.BaseBefore); !p.LateBase {
		return p, nil
	}
	histories := []*history{p.history}
	if target.Run == "" { // after a restore, only the old timeline has an early base
		histories = append(histories, s.timelines...)
	}
	target.At = p.TID
	for _, h := range histories {
		q, err := a.resolveIn(ctx, h, target)
		if err != nil && !errors.Is(err, ErrDamaged) {
			return nil, err
		}
		if q == nil || q.TID != p.TID {
			continue
		}
		if q.LateBase = q.base.isLate(target.BaseBefore); !q.LateBase {
			return q, nil
		} else if h == p.history {
			p = q
		}
	}
	return p, nil
}

// hasSiblings reports whether a server with several mirrors has written the end of the timeline of p.
func (a *Archive) hasSiblings(ctx context.Context, p *Point) (several bool, _ error) {
	last, ok := p.history.pieceOf(p.history.head.last)
	if !ok {
		return true, nil // after damage, the older base is the safe choice
	}
	err := a.scan(ctx, []segment{last.segment}, false, func(error) { several = true }, func(e *entry) error {
		several = several || e.Consistent != nil
		return nil
	})
	return several, err
}

// resolveTime chooses among the timelines, and returns nil if none covers the time. Besides the
// timeline whose run was active then, later ones count too, because a server may have been serving
// a timeline before it was archived.
func (a *Archive) resolveTime(ctx context.Context, s *survey, target Target) (best *Point, damage error) {
	var active *history
	var activeSince, bestSince storage.TID
	later := make(map[*history]bool)
	for _, r := range slices.Backward(s.runs) {
		if started := storage.TIDFromTime(r.Started); r.hasHistory() && started <= target.At {
			active, activeSince = s.of[r], started
			break
		}
		later[s.of[r]] = true
	}
	var candidates, covering int
	for _, h := range s.timelines {
		p, err := a.resolveIn(ctx, h, target)
		switch {
		case err != nil && !errors.Is(err, ErrDamaged):
			return nil, err
		case p != nil && p.TID == target.At:
			return p, nil
		case h != active && !later[h]:
			continue
		}
		candidates, damage = candidates+1, cmp.Or(damage, err)
		if p == nil {
			continue
		}
		covering++
		since := p.TID
		if h == active {
			since = max(since, activeSince)
		}
		if since > bestSince {
			best, bestSince = p, since
		}
	}
	if damage != nil {
		return nil, damage
	}
	// Between the end of one timeline and the first restorable transaction of the next, the state
	// is unknown.
	onlyActiveCovers := covering == 1 && candidates > 1 && best.history == active
	if onlyActiveCovers && target.At > active.head.last {
		return nil, nil
	}
	return best, nil
}

// resolveIn returns the restore point in h, or nil if h does not reach back to the target.
func (a *Archive) resolveIn(ctx context.Context, h *history, target Target) (*Point, error) {
	want := min(target.At, h.head.last)
	bases := slices.Clone(h.bases)
	if !target.FullHistory {
		slices.Reverse(bases)
	}
	// Of the late bases, the oldest has seen the fewest packs.
	late := func(b *base) bool { return b.isLate(target.BaseBefore) }
	bases = append(slices.DeleteFunc(bases, late), slices.DeleteFunc(slices.Clone(h.bases), func(b *base) bool { return !late(b) })...)
	// A base whose segments have failed a verification is the last resort.
	suspect := func(b *base) bool { return b.failed() && h.reach(b) < want }
	bases = append(slices.DeleteFunc(slices.Clone(bases), suspect), slices.DeleteFunc(bases, func(b *base) bool { return !suspect(b) })...)
	bases = slices.DeleteFunc(bases, func(b *base) bool { return b.from() > want })
	var gap error
	var reached storage.TID
	for _, detours := range []bool{false, true} { // an intact chain is better than a patched one
		for _, b := range bases {
			pieces, reach, err := h.chain(b)
			gap = cmp.Or(gap, onlyIf(reach < want, err))
			if detours {
				pieces, reach = h.route(b, 0, want, nil)
			}
			if reach >= want {
				return a.pointAt(ctx, h, b, pieces, want, target, gap)
			}
			if reach >= b.from() && reach > reached {
				gap, reached = cmp.Or(err, gap), reach
			}
		}
	}
	if b, err := a.salvage(ctx, h, want); err != nil {
		return nil, err
	} else if b != nil {
		if pieces, reach := h.route(b, 0, want, nil); reach >= want {
			return a.pointAt(ctx, h, b, pieces, want, target, b.document.damage)
		} else if reach >= b.from() {
			gap, reached = cmp.Or(gap, errors.New("a segment of the log is missing")), max(reach, reached)
		}
	}
	if gap != nil {
		return nil, unreachable(gap, reached)
	}
	return nil, nil
}

func onlyIf(condition bool, err error) error {
	if condition {
		return err
	}
	return nil
}

// pointAt returns the point of the last transaction up to want in pieces. gap is the damage for which
// a better base was passed over, if any.
func (a *Archive) pointAt(ctx context.Context, h *history, b *base, pieces []piece, want storage.TID, target Target, gap error) (*Point, error) {
	p := a.newPoint(h, b, nil, want)
	p.allowMissing, p.detours = target.AllowMissingBlobs, true
	for _, d := range a.documentsOf(h) {
		if d.damage != nil {
			p.workedAround(d.damage)
		}
	}
	if gap != nil {
		p.workedAround(gap)
	}
	if h.awaitsBase() && want == h.head.last {
		p.workedAround(errors.New("the base that follows the last restore is not complete"))
	}
	if want < h.head.last {
		pieces = pieces[:slices.IndexFunc(pieces, func(p piece) bool { return p.through >= want })+1]
	}
	for bad := make(map[string]bool); ; {
		n := len(pieces) - 1
		tid, err := a.lastIn(ctx, pieces[n], want)
		if err == nil {
			if p.TID, p.pieces = max(tid, pieces[n].after), pieces; p.TID == pieces[n].after {
				p.pieces = pieces[:n]
			}
			return p, nil
		}
		rest, err := p.detour(ctx, pieces[n], want, err, bad)
		if err != nil {
			return nil, err
		}
		pieces = append(pieces[:n], rest...)
	}
}

// unreachable returns the error for a restore that cannot get past the transaction reached.
func unreachable(cause error, reached storage.TID) error {
	e := &hintedError{kind: ErrDamaged, key: damagedKey(cause), through: reached, hint: `"zeoraid backup verify -full" lists the damage`,
		text: fmt.Sprintf("%v; no transaction is reachable from this base", cause)}
	if reached != 0 {
		e.text, e.hint = fmt.Sprintf("%v; the last reachable time is %s", cause, when(reached)), fmt.Sprintf("restore up to the damage with -at %v", reached)
	}
	return e
}
