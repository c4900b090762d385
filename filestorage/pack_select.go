package filestorage

import (
	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/storage"
)

// packSelection is the result of step 2 of a pack: the records before the pack time that are retained. It
// grows as later transactions are read, and never shrinks.
type packSelection struct {
	*packScan
	in     *packInput
	marks  *oidindex.Marks // reachable objects of cur; nil if nothing is collected
	search *packSearch     // extends marks; nil unless this pack determines the garbage
	// kept holds the retained records before packPos that later back pointers refer to. It maps
	// their old positions to their new ones, or to 0 until they are copied.
	kept map[int64]int64
	// repeated holds the objects of the records in kept. It is set only when finding or estimating.
	repeated map[storage.OID]bool
	later    *laterRefs // nil except in FindKept
}

// selectRecords scans the known part of the log, and selects all records except those that only
// markReachable finds. If there is nothing to pack, it returns nil and that outcome.
func (in *packInput) selectRecords() (_ *packSelection, outcome string, _ error) {
	scan, err := in.scan()
	if err != nil {
		return nil, "", err
	}
	if scan.packPos == datafs.MagicLen {
		return nil, outcomeTooEarly, nil
	}
	redundant, err := scan.redundant(in)
	if err != nil {
		return nil, "", err
	}
	if redundant && len(in.req.garbage) == 0 {
		return nil, outcomeRedundant, nil
	}
	sel := newPackSelection(in, scan)
	if err := sel.startMarks(); err != nil {
		return nil, "", err
	}
	return sel, "", sel.readLater(max(scan.packPos, scan.plainEnd))
}

// newPackSelection selects the current records of scan, and those that it retains because of damage.
func newPackSelection(in *packInput, scan *packScan) *packSelection {
	sel := &packSelection{packScan: scan, in: in, kept: scan.suspect}
	if sel.kept == nil {
		sel.kept = make(map[int64]int64)
	}
	if in.req.purpose != toPack {
		sel.repeated = make(map[storage.OID]bool)
	}
	return sel
}

// startMarks marks the root object or, if the garbage is decided, all other objects.
func (sel *packSelection) startMarks() error {
	switch {
	case sel.in.req.decided && len(sel.in.req.garbage) > 0:
		sel.marks = oidindex.NewMarks(sel.cur)
		sel.marks.AddAllBut(sel.in.req.garbage)
	case sel.refusal != nil:
		return sel.refusal
	case sel.in.req.gc && sel.cur.Len() > 0:
		if sel.cur.Get(0) == 0 {
			return &storage.InvalidError{Op: "pack", Reason: "there was no root object at the pack time, so all objects would be garbage"}
		}
		sel.startSearch()
		sel.marks.Add(0)
		if sel.in.end > traceSpan {
			sel.in.w.Buf = make([]byte, traceSpan)
			sel.in.w.Discard()
		}
	}
	return nil
}

// startSearch begins to determine the garbage, with no object marked.
func (sel *packSelection) startSearch() {
	sel.marks = oidindex.NewMarks(sel.cur)
	sel.search = &packSearch{in: sel.in, scan: sel.packScan, marks: sel.marks}
}

// markReachable marks all objects that stay, if this pack determines the garbage.
func (sel *packSelection) markReachable() error {
	if err := sel.followReferences(); err != nil || sel.search == nil {
		return err
	}
	return sel.search.keepNonPickles()
}

// followReferences marks all objects that the marked ones lead to, if this pack determines the garbage.
func (sel *packSelection) followReferences() error {
	if sel.search == nil {
		return nil
	}
	return sel.search.markReachable()
}

// readLater reads the transactions after the pack time, starting at pos. It adds the targets of
// their back pointers to sel.kept and, with garbage collection, the objects that they refer to to
// sel.marks.
func (sel *packSelection) readLater(pos int64) error {
	var batch, targets []oidindex.Entry // records to trace after and before the pack time
	_, err := sel.in.transactions(pos, sel.in.end, func(h datafs.TxnHeader) (bool, error) {
		if h.Status == datafs.StatusUndone {
			return true, sel.in.verifier.checkUndone(h)
		}
		if len(batch) > 0 && !sel.in.w.Holds(h.Pos, h.Next()) { // the check moves the window
			if err := sel.search.trace(batch); err != nil {
				return false, err
			}
			batch = batch[:0]
		}
		if err := sel.checkLater(h); err != nil {
			return false, err
		}
		return true, sel.in.records(h, func(rec datafs.RecordHeader) error {
			if sel.repeats(&rec) {
				sel.kept[rec.Back] += 0 // keep a position that is already known
				if sel.repeated != nil {
					sel.repeated[rec.OID] = true
				}
				if sel.later != nil {
					sel.later.repeats = append(sel.later.repeats, oidindex.Entry{OID: rec.OID, Pos: rec.Back})
				}
			}
			if rec.Size == 0 && (rec.Back == 0 || rec.Back >= sel.packPos) {
				return nil // no references, or those of another record after the pack time
			}
			if rec.Size == 0 {
				sel.in.sources.want(rec.Back)
			}
			var err error
			switch {
			case sel.search == nil:
			case rec.Size == 0:
				if targets = append(targets, oidindex.Entry{OID: rec.OID, Pos: rec.Back}); len(targets) == oidindex.MarkBatch {
					err, targets = sel.search.trace(targets), targets[:0]
				}
			default:
				batch = append(batch, oidindex.Entry{OID: rec.OID, Pos: rec.Pos})
				if !sel.search.staysInWindow(&rec) || rec.Pos-batch[0].Pos >= traceSpan {
					err, batch = sel.search.trace(batch), batch[:0]
				}
			}
			return err
		})
	})
	if err != nil || sel.search == nil {
		return err
	}
	return sel.search.trace(append(targets, batch...))
}

// checkLater returns an error if the transaction h, which is after the pack time, is damaged and this
// pack determines the garbage.
func (sel *packSelection) checkLater(h datafs.TxnHeader) error {
	if sel.search == nil {
		return nil
	}
	found, err := sel.in.verifier.integrityOf(h)
	if err == nil && found.damaged() {
		return sel.in.verifier.damageError(h.Pos, h.TID, garbageUnknown)
	}
	return err
}

// repeats reports whether rec, which is after the pack time, points back to a retained record
// before it. With garbage collection Python keeps all such targets, and otherwise only current
// ones.
func (sel *packSelection) repeats(rec *datafs.RecordHeader) bool {
	if rec.Size != 0 || rec.Back == 0 || rec.Back >= sel.packPos {
		return false
	}
	if sel.in.req.decided && sel.marks != nil && !sel.marks.Has(rec.OID) {
		return false
	}
	return sel.in.req.gc || sel.cur != nil && sel.cur.Get(rec.OID) == rec.Back
}

// keeps reports whether rec, which is before the pack time, is copied.
func (sel *packSelection) keeps(rec *datafs.RecordHeader) bool {
	return sel.isLive(rec) || sel.isKept(rec)
}

// isLive reports whether rec was current at the pack time, and is not garbage.
func (sel *packSelection) isLive(rec *datafs.RecordHeader) bool {
	return sel.cur.Get(rec.OID) == rec.Pos && (sel.marks == nil || sel.marks.Has(rec.OID))
}

// isKept reports whether rec is in sel.kept.
func (sel *packSelection) isKept(rec *datafs.RecordHeader) bool {
	if len(sel.kept) == 0 {
		return false
	}
	_, ok := sel.kept[rec.Pos]
	return ok
}
