// Package dangling finds the references between databases that a change of their histories would break.
//
// A reference breaks if its target is given up, or if it returns without its target. Both concern only the
// transactions since the histories have parted, so the search reads no others. A reference that dangles
// already does not count.
package dangling

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/cmd/zeoraid/internal/examine"
	"github.com/zeoraid/raidstorage/internal/mirror/packtime"
	"github.com/zeoraid/raidstorage/storage"
)

// maxSkew exceeds the time by which the tids of two databases differ at one moment, after several restarts.
const maxSkew = 5 * time.Minute

// Database is one storage of a server.
type Database struct {
	Name string
	// Old is the history that clients have seen, or zero if it is lost. New replaces it, and may be the same.
	Old, New History
	// Trusted means that the references in New are known to be intact, and need not be read.
	Trusted bool
	// Reverted is the history that a return to a disk image has undone, or zero. Old has used its oids again.
	// Returns means that New is that history.
	Reverted History
	Returns  bool
}

// Break describes the first transaction of a database that has a broken reference.
type Break struct {
	From, To string // the names of the databases
	TID      storage.TID
	OID      storage.OID // in To
}

// String describes b for an operator.
func (b Break) String() string {
	return fmt.Sprintf("transaction %v of storage %s refers to object %v of storage %s", b.TID, b.From, b.OID, b.To)
}

// change is a Database during a search.
type change struct {
	Database
	fork storage.TID // the last transaction that Old and New share, or the end of New if Old is lost
}

// Find returns a break that remains in the last state of the new histories, or nil.
func Find(ctx context.Context, databases []Database) (*Break, error) {
	var all []*change
	for _, d := range databases {
		c := &change{Database: d, fork: d.New.End}
		if !c.isLost() {
			c.fork = d.Old.lastShared(ctx, d.New)
		}
		all = append(all, c)
	}
	for i, c := range all {
		if c.Trusted {
			continue
		}
		if b, err := c.findBreak(ctx, slices.Concat(all[:i], all[i+1:])); b != nil || err != nil {
			return b, err
		}
	}
	return nil, ctx.Err()
}

func (c *change) isLost() bool { return c.Old.Log == nil }

// lossBegins returns a tid up to which no other database can refer to an object that c gives up.
func (c *change) lossBegins(ctx context.Context) storage.TID {
	if !c.isLost() && c.fork == c.Old.End {
		return storage.MaxTID
	}
	next, _, _ := examine.FirstFrom(ctx, c.Old.Log, c.fork+1, c.Old.End) // without it, more is read
	first := max(next, c.fork)
	if first == 0 || packtime.Ahead(first, time.Now()) { // it does not show the moment
		return 0
	}
	return storage.TIDFromTime(first.Time().Add(-maxSkew))
}

func (c *change) findBreak(ctx context.Context, others []*change) (*Break, error) {
	since := c.fork
	for _, other := range others {
		since = min(since, other.lossBegins(ctx))
	}
	byName, err := c.New.references(ctx, since)
	if err != nil {
		return nil, fmt.Errorf("storage %s: %w", c.Name, err)
	}
	var first *Break
	remains := false
	for name, refs := range byName {
		targets, err := c.targets(ctx, name, refs, others)
		if err != nil {
			return nil, err
		}
		for _, t := range targets {
			for _, r := range refs {
				if !c.breaks(ctx, r, t) {
					continue
				}
				remains = remains || r.isCurrent
				if first == nil || r.first < first.TID {
					first = &Break{From: c.Name, To: t.Name, TID: r.first, OID: r.to}
				}
			}
		}
	}
	if !remains {
		return nil, nil
	}
	return first, nil
}

// breaks reports whether r dangles in the new histories, and is not known to have done so before.
func (c *change) breaks(ctx context.Context, r *reference, t target) bool {
	return !t.keeps[r.to] && (t.had[r.to] || c.isNew(ctx, r, t.change))
}

// isNew reports whether r was added after the last state at which both databases can still be compared.
func (c *change) isNew(ctx context.Context, r *reference, t *change) bool {
	knownUntil := c.fork
	if t.isLost() {
		knownUntil = min(knownUntil, t.fork)
	}
	return r.first > knownUntil && !c.Old.refers(ctx, r.link, knownUntil)
}

// target is a database that references may lead to, with those of their objects that it has in each history.
type target struct {
	*change
	had, keeps map[storage.OID]bool
	matches    int // the references whose objects it has in either
}

// targets returns the databases that a name may denote. Clients choose these names, so one that is not the name of a
// storage means whichever has the most of its objects, or one that is lost.
func (c *change) targets(ctx context.Context, name string, refs []*reference, others []*change) (all []target, _ error) {
	if i := slices.IndexFunc(others, func(other *change) bool { return other.Name == name }); i >= 0 {
		others = others[i : i+1]
	}
	most := 0
	for _, other := range others {
		t, err := c.lookUp(ctx, refs, other)
		if err != nil {
			return nil, fmt.Errorf("storage %s: %w", other.Name, err)
		}
		all, most = append(all, t), max(most, t.matches)
	}
	return slices.DeleteFunc(all, func(t target) bool { return t.matches < most && !t.isLost() }), nil
}

func (c *change) lookUp(ctx context.Context, refs []*reference, in *change) (t target, err error) {
	t.change = in
	kept := in.New
	switch bothReverted := c.Reverted.Log != nil && in.Reverted.Log != nil; {
	case in.isLost(): // no other reference counts, and each may cost a download
		refs = slices.DeleteFunc(slices.Clone(refs), func(r *reference) bool { return !c.isNew(ctx, r, in) })
	case bothReverted && c.Returns != in.Returns: // a later oid denotes another object than c means
		kept = History{in.Old.Log, in.Old.lastShared(ctx, in.Reverted)}
	case kept.isArchived() && in.fork == kept.End && !in.Old.isPackedAfter(ctx, in.fork): // this saves a download
		kept.Log = in.Old.Log
	}
	if t.had, err = in.Old.objects(ctx, refs); err != nil {
		return t, err
	}
	t.keeps, err = kept.objects(ctx, refs)
	for _, r := range refs {
		if t.had[r.to] || t.keeps[r.to] {
			t.matches++
		}
	}
	return t, err
}
