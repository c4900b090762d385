package filestorage

import (
	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/storage"
)

// packScan is the result of step 1 of a pack: the state of the database at the pack time.
type packScan struct {
	packPos  int64           // position of the first transaction after the pack time
	unpacked bool            // whether a transaction before packPos is not packed yet
	cur      *oidindex.Index // records that were current at the pack time; nil once the copy has consumed it
	// plainEnd is the first transaction after the pack time that points to data before it, or the end of the
	// scan. It is 0 without a prescan.
	plainEnd int64

	// See pack_damage.go.
	suspect map[int64]int64 // records to retain because of damage; the start of packSelection.kept
	refusal error           // caused by the first damage up to the pack time
}

// scan indexes the records up to the pack time, unless a prescan has.
func (in *packInput) scan() (*packScan, error) {
	if scan := in.usePrescan(); scan != nil {
		return scan, nil
	}
	sc := packScanner{packScan: new(packScan), in: in, verifies: !in.req.intactReplica}
	return sc.packScan, sc.run()
}

// restore builds scan.cur again after a copy has consumed it. It keeps packPos, although a pack time in the future
// now covers more transactions: their new objects have no marks, and would pass for garbage.
func (scan *packScan) restore(in *packInput) error {
	in.w.Rewind()
	sc := packScanner{packScan: scan, in: in} // the first scan has verified the transactions
	return sc.readUpTo(scan.packPos)
}

// redundant reports whether everything before packPos is packed, and what follows is packed too or
// empty. Python's buildPackIndex uses the same rule.
func (scan *packScan) redundant(in *packInput) (bool, error) {
	if scan.packPos == in.end {
		return !scan.unpacked, nil
	}
	return scan.packedLater(in)
}

// packedLater reports whether the log was already packed to a later time.
func (scan *packScan) packedLater(in *packInput) (bool, error) {
	if scan.unpacked || scan.packPos == in.end {
		return false, nil
	}
	h, bad, err := in.w.Header(scan.packPos)
	return h.Status == storage.StatusPacked, in.s.readError(bad, err)
}

// pass calls visit for each transaction before the pack time that readers can see. visit must read the
// records with sourceCache.passRecords. It is expected to look them up in scan.cur and marks, which may be nil.
func (scan *packScan) pass(in *packInput, marks *oidindex.Marks, visit func(datafs.TxnHeader) error) error {
	in.sources.begin(scan.cur)
	in.warmer.start(scan.cur, marks)
	defer in.warmer.stop()
	_, err := in.transactions(datafs.MagicLen, scan.packPos, func(h datafs.TxnHeader) (bool, error) {
		if h.Status == datafs.StatusUndone {
			return true, nil
		}
		return true, visit(h)
	})
	return err
}

// packScanner reads the log up to the pack time.
type packScanner struct {
	*packScan
	in       *packInput
	verifies bool
	retained map[storage.OID]bool // objects with records in suspect
	summer   *recordSummer        // nil except in a prescan
}

// run fills sc.packScan.
func (sc *packScanner) run() error {
	sc.in.w.Rewind()
	end, err := sc.endOfPackTime()
	if err != nil {
		return err
	}
	return sc.readUpTo(end)
}

// readUpTo indexes the transactions before end. If tids are in order, it stops at the pack time.
func (sc *packScanner) readUpTo(end int64) (err error) {
	sc.cur, sc.in.sources.pointers = oidindex.New(), nil
	sc.in.warmer.start(sc.cur, nil)
	defer sc.in.warmer.stop()
	rises := sc.in.src.order.Load() == nil
	sc.packPos, err = sc.in.transactions(datafs.MagicLen, end, func(h datafs.TxnHeader) (bool, error) {
		if rises && h.TID > sc.in.req.through {
			return false, nil
		}
		damaged, err := sc.checkEarlier(h)
		if err != nil {
			return false, err
		}
		sc.unpacked = sc.unpacked || h.Status != storage.StatusPacked
		if h.Status == datafs.StatusUndone {
			return true, sc.in.verifier.checkUndone(h) // invisible to readers; Python would resurrect it
		}
		return true, sc.in.records(h, func(rec datafs.RecordHeader) error {
			if sc.summer != nil {
				if err := sc.summer.add(&rec); err != nil {
					return err
				}
			}
			sc.in.sources.note(&rec)
			if damaged {
				sc.retain(&rec)
			}
			if rec.Size != 0 || rec.Back != 0 {
				sc.cur.Set(rec.OID, rec.Pos)
				return nil
			}
			sc.cur.Remove(rec.OID)
			if sc.retained[rec.OID] {
				sc.retain(&rec) // without its deletion, the object would return
			}
			return nil
		})
	})
	return err
}

// endOfPackTime returns how far the log must be read to find the pack time. If tids are out of
// order, this is the end of the last transaction that is not after the pack time. Transactions
// before it were committed earlier, whatever their tids, so one tid from the future does not keep
// all later transactions from being packed.
func (sc *packScanner) endOfPackTime() (int64, error) {
	if err := sc.in.s.requireOrder(sc.in.ctx); err != nil {
		return 0, err
	}
	if sc.in.src.order.Load() == nil {
		return sc.in.end, nil
	}
	end := int64(datafs.MagicLen)
	_, err := sc.in.transactions(datafs.MagicLen, sc.in.end, func(h datafs.TxnHeader) (bool, error) {
		if h.TID <= sc.in.req.through {
			end = h.Next()
		}
		return true, nil
	})
	sc.in.w.Rewind()
	return end, err
}

// maxRetained bounds the records that a pack keeps because of damage.
const maxRetained = 1 << 20

// checkEarlier verifies the transaction h, which is before the pack time, and reports whether its records
// must be retained. It postpones a refusal, because the pack may turn out to be redundant.
func (sc *packScanner) checkEarlier(h datafs.TxnHeader) (retain bool, err error) {
	if !sc.verifies || sc.refusal != nil {
		return false, nil
	}
	found, err := sc.in.verifier.integrityOf(h)
	switch {
	case err != nil || !found.damaged():
		return false, err
	case sc.in.req.gc:
		sc.refusal = sc.in.verifier.damageError(h.Pos, h.TID, garbageUnknown)
	case len(sc.suspect) > maxRetained:
		sc.refusal = sc.in.verifier.damageError(h.Pos, h.TID, "too many old revisions cannot be identified safely")
	}
	return sc.refusal == nil, nil
}

// retain keeps rec, which is before the pack time, and the revision that it replaces in sc.cur.
func (sc *packScanner) retain(rec *datafs.RecordHeader) {
	if sc.retained == nil {
		sc.retained, sc.suspect = make(map[storage.OID]bool), make(map[int64]int64)
	}
	sc.retained[rec.OID], sc.suspect[rec.Pos] = true, 0
	if replaced := sc.cur.Get(rec.OID); replaced != 0 {
		sc.suspect[replaced] = 0
	}
}
