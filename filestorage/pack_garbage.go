package filestorage

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/storage"
)

// FindGarbage returns the objects that are garbage under the rules of [Storage.Pack]. It
// implements [storage.GarbageFinder]. It reads concurrent commits in rounds, so that
// little remains to be read after decide is called. It returns a [*storage.TIDOrderError]
// if transactions are truncated concurrently.
func (s *Storage) FindGarbage(ctx context.Context, through storage.TID, decide func(context.Context) error) ([]storage.OID, error) {
	garbage, _, err := s.findGarbage(ctx, through, decide, nil)
	return garbage, err
}

// findGarbage implements FindGarbage and, if later is not nil, FindKept.
func (s *Storage) findGarbage(ctx context.Context, through storage.TID, decide func(context.Context) error, later *laterRefs) (garbage, kept []storage.OID, err error) {
	leave, err := s.enterPack(ctx)
	if err != nil {
		return nil, nil, err
	}
	defer leave()
	p, err := s.newPacker(ctx, storage.PackOptions{Through: through, GC: true})
	if err != nil {
		return nil, nil, err
	}
	if p == nil { // there are no objects
		return nil, nil, decide(ctx)
	}
	defer p.src.Unpin()
	p.finding, p.repeated, p.later = true, make(map[storage.OID]bool), later
	garbage, err = p.find(decide)
	if failed, ok := errors.AsType[*decideError](err); ok {
		return nil, nil, failed.err
	}
	if err == nil {
		err = p.checkNoneLost()
	}
	if err == nil && later != nil && p.marks != nil {
		kept, err = p.keptByLater()
	}
	if err != nil {
		return nil, nil, p.explain(err)
	}
	return garbage, kept, nil
}

// decideError wraps an error from the caller's decide function.
type decideError struct{ err error }

func (e *decideError) Error() string { return e.err.Error() }

func (p *packer) find(decide func(context.Context) error) ([]storage.OID, error) {
	if err := p.readToPackTime(); err != nil {
		return nil, err
	}
	late, err := p.packedLater()
	if err == nil && !late { // a later pack may have removed references
		err = p.startMarks()
	}
	if err != nil {
		return nil, err
	}
	if p.later != nil && p.marks != nil {
		if err := p.markReachable(); err != nil {
			return nil, err
		}
		p.later.atPackTime = p.marks.CloneFollowed()
	}
	read := func(from int64) error {
		if err := p.readLater(from); err != nil || p.marks == nil {
			return err
		}
		return p.markReachable()
	}
	if err := read(p.packPos); err != nil {
		return nil, err
	}
	rest := func(to int64) error {
		from := p.end
		p.grow(to)
		return read(from)
	}
	for range maxCatchUpRounds {
		now := p.stableEnd()
		if now-p.end <= smallBacklog {
			break
		}
		if err := rest(now); err != nil {
			return nil, err
		}
	}
	p.step.Report(1, 1) // a search that needed no second pass has reported only half
	p.search.noPass = true
	if err := decide(p.ctx); err != nil {
		return nil, &decideError{err}
	}
	if err := rest(p.stableEnd()); err != nil {
		return nil, err
	}
	if p.s.truncations.Load() != p.truncations {
		return nil, errTruncated
	}
	if p.marks == nil {
		return nil, nil
	}
	return p.marks.Unmarked(p.repeated), nil
}

// FindKept models Python's pack (findReachable in ZODB's fspack.py), which drops some objects that
// Pack keeps. Python follows references from the root object as of the pack time. Of the later
// records, it considers only back pointers to before the pack time, in order. It keeps each target
// revision, and follows its references if the object was already reachable or had such a back
// pointer before. An unreachable object counts as reached from then on, although Python keeps the
// target revision instead of the current one, and other references to it are no longer followed.

var _ storage.KeptFinder = (*Storage)(nil)

// FindKept is like [Storage.FindGarbage], but also returns the objects that are kept only
// because later records need them, and that Python would drop. It implements
// [storage.KeptFinder]. It needs 6 more bits of memory per object than
// FindGarbage.
func (s *Storage) FindKept(ctx context.Context, through storage.TID, decide func(context.Context) error) (garbage, kept []storage.OID, err error) {
	return s.findGarbage(ctx, through, decide, new(laterRefs))
}

// laterRefs collects the input of keptByLater.
type laterRefs struct {
	atPackTime *oidindex.Marks  // objects reachable at the pack time
	repeats    []oidindex.Entry // targets of later back pointers, in log order
}

// keptByLater returns, in ascending order, the objects whose revision at the pack time Pack keeps
// and Python would drop. p.marks must hold all reachable objects, and is replaced.
func (p *packer) keptByLater() ([]storage.OID, error) {
	kept := p.marks.AddedSince(p.later.atPackTime, p.repeated)
	if len(kept) == 0 {
		return nil, nil
	}
	stay, err := p.markLikePython()
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(kept, func(oid storage.OID) bool {
		if repeated, ok := stay[oid]; ok {
			return slices.Contains(repeated, p.cur.Get(oid))
		}
		return p.marks.Has(oid)
	}), nil
}

// markLikePython marks the objects that Python reaches. For the objects in stay, Python keeps the
// listed revisions, which may not include the one that was current at the pack time.
func (p *packer) markLikePython() (stay map[storage.OID][]int64, err error) {
	then := p.later.atPackTime
	stay = make(map[storage.OID][]int64)
	repeated := make(map[oidindex.Entry]bool)
	var roots []oidindex.Entry
	for _, e := range p.later.repeats {
		_, again := stay[e.OID]
		switch {
		case !again && !then.Has(e.OID):
			stay[e.OID] = []int64{e.Pos}
		case !repeated[e]:
			repeated[e] = true
			roots = append(roots, e)
			if again {
				stay[e.OID] = append(stay[e.OID], e.Pos)
			}
		}
	}
	for oid := range maps.Keys(stay) {
		then.AddLeaf(oid)
	}
	p.marks, p.tracers = then, nil
	p.search.refs = oidindex.References{} // they omit objects that only the replaced marks have
	for batch := range slices.Chunk(roots, oidindex.MarkBatch) {
		if err := p.trace(batch); err != nil {
			return nil, err
		}
	}
	return stay, p.markReachable()
}
