// Package consistent chooses the moment to which several mirrors of one site return, so that no
// transaction over several databases is split (rules O12 and O14). Package points records the candidates.
package consistent

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/inspect/points"
	"github.com/zeoraid/raidstorage/internal/inspect/sites"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	// maxOmitted bounds the period whose commits a mirror gives up for a point, as when the backup of
	// another mirror has been failing.
	maxOmitted = time.Hour
	// maxUnobserved bounds the age of a point if the later ones are merely unknown.
	maxUnobserved = time.Minute
	// maxRejected bounds the points of an archive that are looked up in vain, as those of another timeline.
	maxRejected = 8
)

// Mirror is a database to restore.
type Mirror struct {
	Name     string
	Archives []*archive.Archive // may be empty
	// Log is the chosen history, which may extend beyond Limit. It is only read. If it is nil, the history
	// is the archived one that has Limit.
	Log   storage.Storage
	Limit storage.TID // the last transaction that the restore could keep
	// Complete means that the mirror has never committed beyond Limit. Shared is [points.Halt.Shared], or nil.
	Complete bool
	Shared   points.Point
	// Resolve is [sites.Map.Resolve], or a refinement. It is called only if the answer can matter.
	Resolve func(from, name string) sites.Target
}

// Result is what [Find] has chosen.
type Result struct {
	Ends    points.Point // the last transaction that each mirror keeps
	Warning string       // if it is not empty, no point was used
	// MayDangle means that a kept commit may refer to an object that another mirror loses. Only a certain
	// reference is a reason to omit a commit.
	MayDangle bool
}

// history is a Mirror during a search.
type history struct {
	Mirror
	archived []archived
	observed bool // points were being recorded at Limit, and are available
}

type archived struct {
	*archive.Archive
	*archive.Point
}

type search []*history

// Find returns the last transaction that each mirror keeps: that of the last consistent point that all reach,
// or a later one that is known to need nothing that another mirror loses. If there is no such point, or it would
// omit too much, it returns the limits and a warning. It fails if a log or an archive does not respond, but
// tolerates damage in an archive.
// Concurrent writers with the same user and description make points rarer, because their commits may be one
// transaction.
func Find(ctx context.Context, mirrors []Mirror) (Result, error) {
	limits := make(points.Point)
	var s search
	for _, m := range mirrors {
		limits[m.Name], s = m.Limit, append(s, &history{Mirror: m})
	}
	if len(s) < 2 || !slices.ContainsFunc(s, func(h *history) bool { return !h.Complete }) {
		return Result{Ends: limits}, nil
	}
	best, err := s.run(ctx, limits)
	if err != nil {
		return Result{}, fmt.Errorf("find a consistent point: %w", err)
	}
	if best == nil || slices.ContainsFunc(s, func(h *history) bool {
		return !h.observed && best[h.Name] < h.Limit && h.Limit.Time().Sub(points.Latest(best).Time()) > maxUnobserved
	}) {
		r := Result{Ends: limits, MayDangle: true}
		if slices.ContainsFunc(s, func(h *history) bool { return !s.keeps(h, commit{}, limits) }) {
			r.Warning = points.Unknown
		}
		return r, nil
	}
	r, err := s.extend(ctx, best, limits)
	if err != nil {
		return Result{}, fmt.Errorf("examine the transactions after the consistent point: %w", err)
	}
	return r, nil
}

func (s search) run(ctx context.Context, limits points.Point) (best points.Point, err error) {
	for _, h := range s {
		if err := h.resolve(ctx); err != nil {
			return nil, err
		}
		if live := points.Of(h.Log); live != nil {
			best, h.observed = live.Last(limits), live.At(h.Limit) != nil
		}
	}
	if ok, err := s.restorable(ctx, best); err != nil {
		return nil, err
	} else if !ok {
		best = nil
	}
	for _, h := range s {
		for _, a := range h.archived {
			if best, err = s.improve(ctx, best, h, a); err != nil {
				return nil, err
			}
		}
	}
	return best, nil
}

// resolve finds the archived histories that may have points.
func (h *history) resolve(ctx context.Context) error {
	for _, a := range h.Archives {
		if err := h.resolveIn(ctx, a); failure(err) != nil {
			return err
		}
	}
	return nil
}

// resolveIn adds the state that a has at Limit, once for each timeline that has it. After a restore, the new
// timeline has the earlier transactions too, but only the old one has their points.
func (h *history) resolveIn(ctx context.Context, a *archive.Archive) error {
	target := archive.Target{At: max(h.Limit, 1), FullHistory: true} // a later base lacks most points
	first, err := a.Resolve(ctx, target)
	if err != nil {
		return err
	}
	h.archived = append(h.archived, archived{a, first})
	timelines, err := a.Timelines(ctx)
	for _, t := range timelines {
		if t.Run == first.Run || t.Last < first.TID {
			continue
		}
		target.At, target.Run = first.TID, t.Run
		if p, err := a.Resolve(ctx, target); failure(err) != nil {
			return err
		} else if err == nil && p.TID == first.TID {
			h.archived = append(h.archived, archived{a, p})
		}
	}
	return err
}

// failure returns err, unless it only means that an archive does not have what was requested.
func failure(err error) error {
	if errors.Is(err, archive.ErrOutOfRange) || errors.Is(err, archive.ErrDamaged) || errors.Is(err, archive.ErrClones) {
		return nil
	}
	return err
}

// improve returns the last usable point in a if that is later than best, and otherwise best.
func (s search) improve(ctx context.Context, best points.Point, h *history, a archived) (_ points.Point, err error) {
	rejected := 0
	readErr := a.ConsistentPoints(ctx, func(tid storage.TID, p points.Point) bool {
		wasOtherSite := len(p) > 0 && slices.ContainsFunc(s, func(h *history) bool { _, ok := p[h.Name]; return !ok })
		h.observed = h.observed || tid == h.Limit && p != nil && !wasOtherSite
		if s.reaches(p) {
			if slices.ContainsFunc(s, func(h *history) bool { return p[h.Name] < best[h.Name] }) {
				return false
			}
			var ok bool
			if ok, err = s.restorable(ctx, p); ok {
				best = p
				return false
			}
			rejected++
		}
		return err == nil && rejected < maxRejected && tid > best[h.Name] && h.Limit.Time().Sub(tid.Time()) <= maxOmitted
	})
	return best, errors.Join(err, failure(readErr))
}

// reaches reports whether p covers all mirrors, within their limits, and empties none.
func (s search) reaches(p points.Point) bool {
	return !slices.ContainsFunc(s, func(h *history) bool {
		end, ok := p[h.Name]
		return !ok || end > h.Limit || end == 0 && h.Limit != 0
	})
}

// restorable reports whether p belongs to the chosen histories, and does not omit too much.
func (s search) restorable(ctx context.Context, p points.Point) (bool, error) {
	if !s.reaches(p) {
		return false, nil
	}
	for _, h := range s {
		if p[h.Name] == h.Limit {
			continue
		}
		if next, err := h.after(ctx, p[h.Name]); err != nil || next == 0 || h.Limit.Time().Sub(next.Time()) > maxOmitted {
			return false, failure(err)
		}
	}
	return true, nil
}

// after returns the transaction after end, or 0 if the history lacks end or was packed beyond it.
func (h *history) after(ctx context.Context, end storage.TID) (storage.TID, error) {
	if h.Log != nil {
		if found, _, err := compare.FirstFrom(ctx, h.Log, end, end); err != nil || found != end {
			return 0, err
		}
		next, packed, err := compare.FirstFrom(ctx, h.Log, end+1, h.Limit)
		if packed {
			next = 0
		}
		return next, err
	}
	i := slices.IndexFunc(h.archived, func(a archived) bool { return a.TID == h.Limit })
	if i < 0 {
		return 0, nil
	}
	a := h.archived[i]
	if p, err := a.Resolve(ctx, archive.Target{At: end, Run: a.Run}); err != nil || p.TID != end {
		return 0, err
	}
	for next, err := range a.Metadata(ctx, end+1, h.Limit) {
		return next.TID, err
	}
	return 0, nil
}
