package raidstorage

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/deadline"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/mirror/compare"
	"github.com/zeoraid/raidstorage/internal/mirror/siblings"
)

// On a server with several storages, a pack subtracts from its garbage what the others reach (rules K13 to
// K21). Package siblings does the search. The pack never removes more than it would alone, so a backend
// that misses it still finds the removed objects unreachable (rule K9).

// siblingsLink is embedded under this name to keep the field unexported.
type siblingsLink = siblings.Link

var _ siblings.Mirror = healthMonitor{}

func (h healthMonitor) Settle(ctx context.Context) error {
	err := h.m.pipeline.lockResolved(ctx)
	if err == nil {
		h.m.pipeline.unlock()
	}
	return err
}

func (h healthMonitor) Notebook() siblings.Notebook {
	book, _ := h.m.Notebook()
	return book
}

// refuseUnsearched rejects a pack in which only non-native backends would collect garbage, because the native
// ones are out of service, while another storage may refer to the mirror (rule K18).
func (m *Mirror) refuseUnsearched(ctx context.Context) error {
	referrer, err := deadline.Call(ctx, m.detached(m.tunables().Timeouts.Pack), m.cfg.Siblings.AnyReferrer)
	if referrer == "" {
		return err
	}
	return &UnavailableError{Err: fmt.Errorf("storage %s may refer to objects that the in-sync backends would remove, because they collect garbage "+
		"themselves; recover a file backend first, or set pack-gc false on all backends and their servers; "+
		"if that storage belongs to another site, declare both in <site> sections", referrer)}
}

// searchSiblings searches the other storages for references to garbage. It returns nil if there is
// nothing to search.
func (m *Mirror) searchSiblings(ctx context.Context, through TID, garbage []OID) (*siblings.Search, error) {
	if !m.cfg.Siblings.Any() || len(garbage) == 0 {
		return nil, nil
	}
	return deadline.Call(ctx, m.detached(m.tunables().Timeouts.Pack), func(ctx context.Context) (*siblings.Search, error) {
		return m.cfg.Siblings.Search(ctx, through, garbage)
	})
}

// searchSiblings subtracts from p.garbage what other storages reach.
func (p *packRun) searchSiblings(ctx context.Context) (err error) {
	if p.search = nil; !p.m.cfg.Siblings.Any() || len(p.garbage) == 0 {
		return nil
	}
	p.status.announce(func(pp *PackProgress) { pp.Reason = "references from other storages" })
	defer p.status.note(func(pp *PackProgress) { pp.Reason = "" })
	if p.search, err = p.m.searchSiblings(ctx, p.through, p.garbage); err != nil {
		return err
	}
	reached, err := p.reached(ctx)
	if err != nil {
		return err
	}
	return p.subtract(reached)
}

// keepAll turns garbage collection off, because a storage cannot be searched, and returns all of p.garbage.
func (p *packRun) keepAll() ([]OID, error) {
	if p.mixed {
		return nil, referencedRefusal(p.garbage[0], p.search.Outcome())
	}
	p.opts.GC, p.finder = false, nil // the comparison must not take what is left of earlier garbage for live
	return p.garbage, nil
}

// reached returns the objects of p.garbage that the search has reached. It omits those that are left over
// on a backend where the last pack has failed: that pack found them unreachable, so what refers to their
// oids now means another database, and keeping them would degrade the backends that lack them.
func (p *packRun) reached(ctx context.Context) (kept []OID, err error) {
	if p.search.Unknown() != nil {
		return p.keepAll()
	}
	reached := compare.Except(p.garbage, p.search.Garbage())
	record, v := p.m.ledger.current(), p.m.view.Load()
	i := slices.IndexFunc(v.sessions, func(s *session) bool { return native(s) && !slices.Contains(record.Unpacked, s.Name()) })
	if len(reached) == 0 || !record.uneven() || i < 0 {
		return reached, nil
	}
	packed := v.sessions[i]
	later, failed := compare.PackedLater(ctx, []*session{packed}, record.PackHorizon, v.last)
	if later[packed] || failed[packed] != nil { // a pack outside the mirror may have removed objects in use
		return reached, ctx.Err()
	}
	for _, oid := range reached {
		_, err := packed.storage.LoadBefore(ctx, oid, p.through+1)
		if !errtype.Is[*NotFoundError](err) {
			kept = append(kept, oid)
		}
	}
	return kept, ctx.Err()
}

// subtract removes reached from p.garbage, or rejects the pack if an in-sync non-native backend would
// remove those objects anyway.
func (p *packRun) subtract(reached []OID) error {
	if len(reached) == 0 {
		return nil
	}
	if p.mixed {
		return referencedRefusal(reached[0], p.search.Outcome())
	}
	p.garbage, p.gcMayDiffer = compare.Except(p.garbage, reached), true
	return nil
}

// reachedSince continues the search with update, and returns the objects of p.garbage that it has reached.
func (p *packRun) reachedSince(ctx context.Context, update func(*siblings.Search, context.Context) error) ([]OID, error) {
	search := p.search
	if search == nil || len(p.garbage) == 0 {
		return nil, nil
	}
	err := deadline.Do(ctx, p.m.detached(p.m.tunables().Timeouts.Pack), func(ctx context.Context) error { return update(search, ctx) })
	if err != nil {
		return nil, err
	}
	return p.reached(ctx)
}

// subtractLater subtracts what the transactions since the search reach. An object that was referenced
// again may lead through another storage to further ones.
func (p *packRun) subtractLater(ctx context.Context) error {
	reached, err := p.reachedSince(ctx, (*siblings.Search).Update)
	if err != nil {
		return err
	}
	return p.subtract(reached)
}

// subtractAtCut is like subtractLater for a pack that is not staged. The caller holds the commit slot.
func (p *packRun) subtractAtCut(ctx context.Context) error {
	if p.search == nil && p.m.cfg.Siblings.Any() {
		p.garbage = nil // the first finder had none, so these objects were not searched for
	}
	reached, err := p.reachedSince(ctx, (*siblings.Search).UpdateOwn)
	if err != nil {
		return err
	}
	return p.subtract(reached)
}

// undoneAfterSearch reports whether the search has yet to see an undo. It can revive a path that leads
// through the garbage of another storage and back, which Relinked does not follow (rule K17).
func (p *packRun) undoneAfterSearch() bool {
	return p.search != nil && p.search.Lacks(TID(p.m.pipeline.repeated.Load()))
}

// reportKept publishes what the pack has kept for other storages.
func (p *packRun) reportKept() {
	p.m.cfg.Siblings.Packed(p.needsGarbage(), p.search)
	if p.search == nil {
		return
	}
	o, logger := p.search.Outcome(), p.m.cfg.Logger
	p.status.note(func(pp *PackProgress) { pp.Kept, pp.Unreadable, pp.Advice = o.Kept, o.Unreadable, o.Advice })
	if o.Unreadable != "" {
		logger.Warn("pack removes no garbage, because the references of a storage cannot be read", "unreadable", o.Unreadable, "hint", o.Advice)
	} else if o.Advice != "" {
		logger.Warn("pack keeps objects for references whose target is uncertain", "hint", o.Advice)
	}
	for _, name := range slices.Sorted(maps.Keys(o.Kept)) {
		logger.Info("pack keeps objects that another storage refers to", "referrer", name, "objects", o.Kept[name])
	}
}

// referencedRefusal rejects the pack of a mixed mirror whose garbage another storage may refer to. It names the
// way out in its text, because a ZEO client can be sent no separate hint.
func referencedRefusal(oid OID, o siblings.Outcome) error {
	remedy := cmp.Or(o.Advice, "set pack-gc false on all backends and their servers")
	if o.Unreadable != "" {
		remedy = o.Reason()
	}
	return &InvalidError{Op: "pack", Reason: fmt.Sprintf("another storage may refer to object %v, which backends that collect garbage themselves, "+
		"such as ZEO servers, would remove; %s", oid, remedy)}
}
