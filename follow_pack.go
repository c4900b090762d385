package raidstorage

// Packing a backend that follows. It must drop what the others dropped, by a decision
// made at the same position of the log (K1), and nobody waits for it. So it is given the
// log up to the cut and no further, and packed there:
//
//	one that packs by what others have decided gets the same set (K2); if it had missed
//	an earlier pack, or had not got to the pack time, so that it gets a part of the log
//	from those that were packed, its objects are compared with those of another one,
//	when it has caught up, and it drops what only it has, as in a recovery
//	(recovery_align.go)
//
//	one with a garbage collection of its own, such as a ZEO server, decides itself, at
//	the same position as the others did (K3): nothing else is written to it meanwhile
//
// Until that is done the record names it as unpacked. A process that dies in between has
// forgotten where the cut was: the first kind is compared, the second one keeps its
// garbage until the next pack. What it holds is then more than what the others hold,
// never less, and a promotion compares it.

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/zeoraid/raidstorage/internal/compare"
)

// packAt is a pack that waits for a backend to reach its cut. It is never changed.
type packAt struct {
	opts    PackOptions
	cut     TID
	decided bool // opts.Garbage is known
	behind  bool // it had not got to the pack time, and gets the rest from those that were packed
	before  bool // an earlier pack was missed
	earlier bool // and it was to a later time, which this one does not make up for
	apart   bool // one that decides itself may drop what the others keep (pack_kept.go)
}

// packFollowers has those that follow packed when they reach the cut. The commit slot is
// held, so that none is past it.
func (p *packing) packFollowers() {
	p.m.schedulePacks(func(name string, last TID) *packAt {
		before := slices.Contains(p.before, name)
		return &packAt{
			opts: PackOptions{Through: p.through, GC: p.opts.GC, Garbage: p.garbage},
			cut:  p.cut, decided: p.decided, behind: last < p.through, before: before, earlier: before && p.through < p.lastHorizon,
			apart: p.apart,
		}
	})
}

// pack packs b, which has reached the cut. What fails is tried no more: the
// record goes on to name it.
func (f *follower) pack(ctx context.Context, s *session, p *packAt) {
	b := f.b
	m := b.m
	done, err := p.pack(ctx, m, s)
	if ctx.Err() != nil && err != nil {
		return // it is not to follow any more
	}
	b.unschedulePack(p)
	if err == nil && done {
		err = f.notePacked(ctx)
	}
	if err != nil {
		m.cfg.Logger.Warn("async backend was not packed", "backend", b.cfg.Name, "tid", p.opts.Through, "err", err)
	}
}

// pack tells whether s holds the same objects as the others then.
func (p *packAt) pack(ctx context.Context, m *Mirror, s *session) (done bool, err error) {
	opts := p.opts
	switch exact := native(s); {
	case exact && (p.before || p.behind):
		return false, nil // align compares it
	case exact && p.decided:
		opts.Decided = true
	case !exact && p.apart:
		return false, &InvalidError{Op: "pack", Reason: "packing would remove objects that the other backends keep because they were " +
			"referenced again after the pack time"}
	case !exact: // it must not drop the last transaction
		opts.Through, opts.Garbage = min(opts.Through, p.cut-min(p.cut, packMargin)), nil
	}
	if opts.Through == 0 {
		return true, nil
	}
	return opts.Through == p.opts.Through && !p.earlier && !p.behind, s.pack(ctx, opts)
}

func (f *follower) notePacked(ctx context.Context) error {
	return f.amend(ctx, f.b.cfg.Name+" packed to match the other backends", func(next *Membership, is func(string) bool) {
		next.Unpacked = slices.DeleteFunc(next.Unpacked, is)
	})
}

// align has b, which has the whole log, drop what the others dropped in a pack
// that it missed. It is tried once for each pack.
func (f *follower) align(ctx context.Context, s *session) (more bool, err error) {
	b := f.b
	m := b.m
	record := m.ledger.current()
	horizon := record.PackHorizon
	needed := record.Lock == nil && horizon != f.aligned && slices.Contains(record.Unpacked, b.cfg.Name) && m.exclusion.packing() == nil
	packed := func(name string) bool { return !slices.Contains(record.Unpacked, name) }
	if !needed || !native(s) || f.last < horizon || !slices.ContainsFunc(record.InSync, packed) {
		return false, nil
	}
	r := &recovery{m: m, b: b, target: s, last: f.last}
	if err := r.findSources(ctx); err != nil {
		return false, nil
	}
	source, err := r.source()
	if err != nil || !r.sources.chosen.even {
		return false, nil // they are not packed themselves
	}
	if err := f.alignWith(ctx, r, source, horizon); err != nil {
		if isA[*BusyError](err) {
			return true, nil
		}
		return false, f.failed(ctx, s, fmt.Errorf("compare after pack: %w", err))
	}
	f.aligned = horizon
	if err := f.notePacked(ctx); err != nil {
		return false, err
	}
	return true, nil
}

// alignWith compares r's target with a source that was packed to horizon, and packs it.
func (f *follower) alignWith(ctx context.Context, r *recovery, source *session, horizon TID) (err error) {
	if r.found.TargetHorizon, err = compare.PackHorizon(ctx, r.target.timely); err != nil {
		return err
	}
	if r.found.SourceHorizon, err = compare.PackHorizon(ctx, source.timely); err != nil {
		return err
	}
	garbage, gone, err := r.onlyTarget(ctx, source, horizon)
	if f.b.m.packedSince(horizon) { // the source may have dropped what was current here
		return &BusyError{Op: "compare", Holder: "pack", Since: f.b.m.now()}
	}
	if err != nil || len(garbage) == 0 && r.found.TargetHorizon >= horizon {
		return err
	}
	if keep, err := r.mayDrop(ctx, source, gone, horizon); err != nil {
		return err
	} else if keep {
		garbage = nil
	}
	err = r.packTarget(ctx, true, horizon, garbage)
	if errors.Is(err, context.Canceled) {
		return ctx.Err()
	}
	return err
}

// followedByOthers tells whether a backend follows that packs by its own decision.
func (m *Mirror) followedByOthers() bool {
	return slices.ContainsFunc(m.snapshots(), func(s snapshot) bool {
		return s.role.Actual == RoleAsync && s.session != nil && !native(s.session)
	})
}
