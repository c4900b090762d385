package dangling

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/zeoraid/raidstorage/internal/inspect/sites"
	"github.com/zeoraid/raidstorage/storage"
)

// target is a database that the references of one name may lead to.
type target struct {
	*change
	from *change
	refs []*reference
	// had and keeps hold the objects that have been looked up, in each history.
	had, keeps map[storage.OID]object
	err        error // of a lookup
}

// isNew reports whether r was added after the last state at which both databases can still be compared.
func (t *target) isNew(ctx context.Context, r *reference) bool {
	knownUntil := t.from.fork
	if t.isLost() {
		knownUntil = min(knownUntil, t.fork)
	}
	return r.first > knownUntil && !t.from.Old.refers(ctx, r.link, knownUntil)
}

// reusesOIDs reports whether a later oid denotes another object than the references mean.
func (t *target) reusesOIDs() bool {
	return t.from.Reverted.Log != nil && t.Reverted.Log != nil && t.from.Returns != t.Returns
}

// lookUp adds the objects of refs to t.had and t.keeps, and reports whether it could.
func (t *target) lookUp(ctx context.Context, refs []*reference) bool {
	refs = filter(refs, func(r *reference) bool { _, isKnown := t.keeps[r.to]; return !isKnown })
	if t.err != nil || len(refs) == 0 {
		return t.err == nil
	}
	kept := t.New
	switch {
	case t.isLost():
	case t.reusesOIDs():
		kept = History{t.Old.Log, t.Old.lastShared(ctx, t.Reverted)}
	case kept.isArchived() && t.fork == kept.End && !t.Old.isPackedAfter(ctx, t.fork): // this saves a download
		kept.Log = t.Old.Log
	}
	had, err := t.Old.objects(ctx, refs)
	keeps := had
	if err == nil && kept != t.Old {
		keeps, err = kept.objects(ctx, refs)
	}
	if err != nil {
		t.err = fmt.Errorf("storage %s: %w", t.Name, err)
		return false
	}
	maps.Copy(t.had, had)
	maps.Copy(t.keeps, keeps)
	return true
}

// broken returns the references that dangle in the new histories if they lead to t, and are not known to have done
// so before. It returns none unless one of them remains in the last state.
func (t *target) broken(ctx context.Context) []*reference {
	refs := t.refs
	if t.isLost() || t.Old == t.New && !t.reusesOIDs() { // no other reference counts, and each may cost a download
		refs = filter(refs, func(r *reference) bool { return t.isNew(ctx, r) })
	}
	if t.New.Log == nil || !t.lookUp(ctx, refs) {
		return nil
	}
	refs = filter(refs, func(r *reference) bool { return !t.keeps[r.to].exists && (t.had[r.to].exists || t.isNew(ctx, r)) })
	if !slices.ContainsFunc(refs, func(r *reference) bool { return r.isCurrent }) {
		return nil
	}
	return refs
}

// fits reports whether either history is known to have the object of r.
func (t *target) fits(r *reference) bool { return t.had[r.to].fits(r) || t.keeps[r.to].fits(r) }

// mayHaveLost reports whether the object of r may be absent although r leads to t.
func (t *target) mayHaveLost(ctx context.Context, r *reference) bool {
	return !t.fits(r) && !t.keeps[r.to].exists && (t.Old.isArchived() || t.isNew(ctx, r))
}

// isLocal reports whether a lookup of recent objects is expected to need no download.
func (t *target) isLocal() bool { return !t.Old.isArchived() && !(t.isLost() && t.New.isArchived()) }

// evidence looks the objects of refs up in the targets.
func evidence(ctx context.Context, refs []*reference, targets []*target) sites.Evidence {
	byOID := make(map[storage.OID]*reference)
	for _, r := range refs {
		byOID[r.to] = r
	}
	e := sites.Evidence{Objects: len(byOID), Found: make(map[string]int), Missing: make(map[string]int)}
	for _, t := range targets {
		if t.lookUp(ctx, refs) {
			e.Found[t.Name] = len(filter(slices.Collect(maps.Values(byOID)), t.fits))
			e.Missing[t.Name] = e.Objects - e.Found[t.Name]
		}
	}
	return e
}

// resolve returns what the references of a database to one name can mean. all has a target for each other database.
// Those of other sites are consulted only if the declaration does not fit.
func (s *search) resolve(ctx context.Context, from, name string, refs []*reference, all []*target) sites.Target {
	meant := s.sites.Resolve(from, name)
	if !s.sites.Declared(from) {
		return meant
	}
	witnesses := filter(all, func(t *target) bool { return t.isLocal() || s.sites.Related(from, t.Name) })
	if !meant.Certain {
		return s.sites.Weigh(from, name, evidence(ctx, refs, witnesses))
	}
	i := slices.IndexFunc(all, func(t *target) bool { return meant.Includes(t.Name) })
	if i < 0 || len(all) == 1 {
		return meant
	}
	declared := all[i]
	isWorthLookups := declared.isLocal() || declared.broken(ctx) != nil
	if !isWorthLookups || evidence(ctx, refs, all[i:i+1]).Missing[declared.Name] == 0 {
		return meant
	}
	// The very loss that is searched for must not discredit a declaration, only because another site has equal oids.
	// It counts only in favor of a storage that no line accounts for.
	settled := filter(refs, func(r *reference) bool { return !declared.mayHaveLost(ctx, r) })
	if meant = s.sites.Weigh(from, name, evidence(ctx, settled, witnesses)); !meant.Certain {
		return meant
	}
	undeclared := filter(all, func(t *target) bool { return !s.sites.Declared(t.Name) })
	return s.sites.Weigh(from, name, evidence(ctx, refs, append(undeclared, declared)))
}

// orphan returns one of the broken references of t whose object no other candidate keeps either, or nil.
func (t *target) orphan(ctx context.Context, broken []*reference, candidates []*target) *reference {
	e := evidence(ctx, t.refs, candidates)
	for _, other := range candidates {
		// If the references fit another database better, those that it lacks may have dangled before, or be new.
		fitsBetter := e.Found[other.Name] > e.Found[t.Name] && (!t.isLost() || other.Live)
		if other.err != nil || fitsBetter {
			return nil
		}
		broken = filter(broken, func(r *reference) bool { return r.isCurrent && !other.keeps[r.to].fits(r) })
	}
	if len(broken) == 0 {
		return nil
	}
	return broken[0]
}

// filter returns the matching items in a new slice.
func filter[T any](items []T, matches func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(items), func(item T) bool { return !matches(item) })
}
