package filestorage

import (
	"context"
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
	in, err := s.openPackInput(ctx, packRequest{purpose: toFindGarbage, through: through, gc: true})
	if err != nil {
		return nil, nil, err
	}
	if in == nil { // there are no objects
		return nil, nil, decide(ctx)
	}
	defer in.close()
	if garbage, kept, err = in.findGarbage(decide, later); err != nil {
		return nil, nil, in.explain(err)
	}
	return garbage, kept, nil
}

// findGarbage performs steps 1 and 2 of a pack.
func (in *packInput) findGarbage(decide func(context.Context) error, later *laterRefs) (garbage, kept []storage.OID, err error) {
	f, err := startGarbageFinder(in, later)
	if err != nil {
		return nil, nil, err
	}
	if err := f.catchUp(); err != nil {
		return nil, nil, err
	}
	in.progress.step.Report(1, 1) // a search that needed no second pass has reported only half
	if err := f.decideAndReadRest(decide); err != nil {
		return nil, nil, err
	}
	if err := in.checkNoneLost(); err != nil || f.marks == nil {
		return nil, nil, err
	}
	defer in.suspendPacing()() // commits may still be blocked
	garbage = f.marks.Unmarked(f.repeated)
	if later != nil {
		kept, err = f.keptByLater()
	}
	return garbage, kept, err
}

// garbageFinder keeps a selection up to date with concurrent commits, and copies nothing.
type garbageFinder struct{ *packSelection }

// startGarbageFinder marks the reachable objects in the known part of the log.
func startGarbageFinder(in *packInput, later *laterRefs) (f garbageFinder, _ error) {
	scan, err := in.scan()
	if err != nil {
		return f, err
	}
	f.packSelection = newPackSelection(in, scan)
	f.later = later
	late, err := scan.packedLater(in)
	if err == nil && !late { // a later pack may have removed references
		err = f.startMarks()
	}
	if err != nil {
		return f, err
	}
	if later != nil && f.marks != nil {
		if err := f.followReferences(); err != nil {
			return f, err
		}
		later.atPackTime = f.marks.CloneFollowed()
	}
	if err := f.readLater(scan.packPos); err != nil {
		return f, err
	}
	return f, f.markReachable()
}

// readUpTo extends the known part of the log to end, and marks what the new transactions reach.
func (f garbageFinder) readUpTo(end int64) error {
	from := f.in.end
	f.in.grow(end)
	if err := f.readLater(from); err != nil {
		return err
	}
	return f.followReferences()
}

// catchUp reads concurrent commits until few are left.
func (f garbageFinder) catchUp() error {
	_, err := f.in.catchUp(func(end int64) (bool, error) { return false, f.readUpTo(end) })
	return err
}

// decideAndReadRest calls decide, which may block commits, and reads the transactions up to then.
func (f garbageFinder) decideAndReadRest(decide func(context.Context) error) error {
	if f.search != nil {
		f.search.noPass = true
	}
	defer f.in.suspendPacing()()
	if err := decide(f.in.ctx); err != nil {
		return &decideError{err}
	}
	if err := f.readUpTo(f.in.stableEnd()); err != nil {
		return err
	}
	if f.in.truncated() {
		return errTruncated
	}
	return nil
}

// decideError wraps an error from the caller's decide function.
type decideError struct{ err error }

func (e *decideError) Error() string { return e.err.Error() }

// FindKept models Python's pack (findReachable in ZODB's fspack.py), which drops some objects that
// Pack keeps. Python follows references from the root object as of the pack time. Of the later
// records, it considers only back pointers to before the pack time, in order. It keeps each target
// revision, and follows its references if the object was already reachable or had such a back
// pointer before. An unreachable object counts as reached from then on, although Python keeps the
// target revision instead of the current one, and other references to it are no longer followed.

var _ storage.KeptFinder = (*Storage)(nil)

// FindKept is like [Storage.FindGarbage], but also returns the objects that are kept only
// because later records need them or because they are not pickles, and that Python would drop. It implements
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
// and Python would drop. f.marks must hold all reachable objects, and is replaced.
func (f garbageFinder) keptByLater() ([]storage.OID, error) {
	kept := f.marks.AddedSince(f.later.atPackTime, f.repeated)
	if len(kept) == 0 {
		return nil, nil
	}
	stay, err := f.markLikePython()
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(kept, func(oid storage.OID) bool {
		if repeated, ok := stay[oid]; ok {
			return slices.Contains(repeated, f.cur.Get(oid))
		}
		return f.marks.Has(oid)
	}), nil
}

// markLikePython marks the objects that Python reaches. For the objects in stay, Python keeps the
// listed revisions, which may not include the one that was current at the pack time.
func (f garbageFinder) markLikePython() (stay map[storage.OID][]int64, err error) {
	then := f.later.atPackTime
	stay = make(map[storage.OID][]int64)
	repeated := make(map[oidindex.Entry]bool)
	var roots []oidindex.Entry
	for _, e := range f.later.repeats {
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
	f.marks = then
	f.search.replaceMarks(then)
	for batch := range slices.Chunk(roots, oidindex.MarkBatch) {
		if err := f.search.trace(batch); err != nil {
			return nil, err
		}
	}
	return stay, f.followReferences()
}
