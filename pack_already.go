package raidstorage

// Packs to a time before an earlier pack. Who was packed to a later time does not know any
// more what could be reached then: what led to an object may be gone. It finds no garbage,
// and what a backend with an own collection would drop of its own it cannot tell. That is
// seen from the logs, as of a recovery (package compare): the membership record does not
// know who was packed behind the mirror's back, or before it was one.

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/compare"
	"github.com/zeoraid/raidstorage/internal/deadline"
	"github.com/zeoraid/raidstorage/internal/multi"
)

// packedAlready tells whether there is nothing to pack, as all were packed to a later time,
// and sets p.able. If those were that must tell what the others would drop, and not all of
// the others, the pack is refused.
func (p *packing) packedAlready(ctx context.Context, v *view, natives []*session) (nothing bool, err error) {
	p.able = natives
	if p.opts.Decided || !p.natives {
		return false, nil
	}
	later, failed := compare.PackedLater(ctx, p.m.env(), natives, p.through, v.last)
	if err := ctx.Err(); err != nil {
		return false, err
	}
	p.able = slices.DeleteFunc(slices.Clone(natives), func(s *session) bool { return later[s] || failed[s] != nil })
	switch {
	case len(p.able) > 0:
		return false, nil
	case len(failed) > 0:
		return false, multi.Values(failed)
	}
	others := slices.DeleteFunc(slices.Clone(v.sessions), native)
	later, failed = compare.PackedLater(ctx, p.m.env(), others, p.through, v.last)
	for _, s := range others {
		switch {
		case failed[s] != nil:
			return false, failed[s]
		case later[s]:
		case !p.opts.GC: // it tells itself that it cannot
			p.able = natives
			return false, nil
		case p.through < min(p.opts.Through, v.last): // for the margin only
			return false, &UnavailableError{Err: fmt.Errorf("backend %s is not packed as far as the other backends; pack again after the next transaction", s.b.cfg.Name)}
		default:
			return false, &apartError{refusal: &InvalidError{Op: "pack", Reason: fmt.Sprintf(
				"cannot determine the garbage of backend %s: all backends that could do so are packed to a time later than %v; pack to a later time", s.b.cfg.Name, p.through)}}
		}
	}
	if len(others) == 0 && (p.m.unfinished() != nil || p.m.ledger.current().uneven()) {
		p.able = natives // nothing is dropped, but they are compared
		return false, nil
	}
	p.m.cfg.Logger.Info("nothing to pack: backends are already packed to a later time", "tid", p.through)
	return true, nil
}

// Packs that the mirror has not begun: an operator, or a job that was there before the mirror,
// runs zeopack on the server of one backend.
//
// While it goes on the server refuses another one: the mirror's pack of that backend waits.
// Afterwards the backend may lack objects that the others still have, as it was packed to a
// later time. That is no damage, and no reason to do without a copy (K7): the record goes on to
// name all as unpacked, so that reads and comparisons know of it, until a pack of the mirror to
// that time, or a later one, has made them equal. Who lacks something then is degraded.

// packWhenFree has a backend pack, after a pack that somebody else has begun there.
func (s *session) packWhenFree(ctx context.Context, opts PackOptions) error {
	m := s.m
	attempts, until := m.newBackoff(), time.Now().Add(m.tuned().Timeouts.Pack)
	for {
		err := s.pack(ctx, opts)
		if !isA[*BusyError](err) || s.dead.Load() || time.Now().After(until) {
			return err
		}
		m.cfg.Logger.Info("backend pack postponed", "backend", s.b.cfg.Name, "reason", err.Error())
		if attempts.Wait(ctx) != nil {
			return err
		}
	}
}

// packedAlone returns those that lack objects, and were packed to a later time than the mirror
// was now, and says so in what they lack.
func (p *packing) packedAlone(ctx context.Context, c *packComparison) map[*session]bool {
	alone := make(map[*session]bool)
	for s, lack := range c.lacks {
		if native(s) { // nobody else can open it
			continue
		}
		horizon, err := deadline.Call(ctx, p.m.detached(p.m.tuned().Timeouts.Pack), func(ctx context.Context) (TID, error) {
			return compare.PackHorizon(ctx, s.storage)
		})
		if err != nil || horizon <= p.through {
			continue
		}
		alone[s] = true
		lack.Hint = fmt.Sprintf("backend was packed to %v outside the mirror, and the mirror is now packed to %v: "+
			"replace it with an empty storage and recover it, or, only if all backends may lose the history before that time, "+
			"pack the mirror again to that time or later", horizon, p.through)
	}
	return alone
}
