package filestorage

import (
	"fmt"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/inventory"
	"github.com/zeoraid/raidstorage/storage"
)

// An iteration shows neither the file's magic nor the previous-record pointers, but they decide which clients
// are served, and what a load of an earlier state, a history and an undo return. The inventory checks them.

// pointerCheck finds the previous-record pointers that no FileStorage writes, as checker.validPrevious does.
type pointerCheck struct {
	// A transaction can have several records of an object. Each may point to any of the earlier ones, or to
	// the record before them. That is rare, so those targets move to a map only when one is needed.
	txn     int64
	targets []pointer
	allowed map[pointer]bool

	wrong []datafs.RecordHeader
}

type pointer struct {
	oid storage.OID
	to  int64
}

// shortPosition reduces a position to the size of a sighting. The modulus is a prime, so any change within 22
// adjacent bits changes the result, as do all but one in eight million of the other changes.
func shortPosition(pos int64) uint32 { return uint32(uint64(pos) % inventory.Sums) }

// add checks a record of the transaction h, given the sighting of the object's previous record.
func (c *pointerCheck) add(h *datafs.TxnHeader, rec *seenRecord, previous sighting) {
	if c.txn != h.Pos {
		c.txn, c.targets, c.allowed = h.Pos, c.targets[:0], nil
	}
	if len(c.wrong) < inventory.MaxFlaws && !c.valid(h, rec, previous) {
		c.wrong = append(c.wrong, datafs.RecordHeader{Pos: rec.pos, OID: rec.oid, TID: h.TID, Prev: rec.prev})
	}
	if !rec.current {
		c.targets = append(c.targets, pointer{rec.oid, rec.prev}, pointer{rec.oid, rec.pos})
	}
}

func (c *pointerCheck) valid(h *datafs.TxnHeader, rec *seenRecord, previous sighting) bool {
	switch {
	case rec.prev == 0 && (previous == 0 || h.Status == storage.StatusPacked):
		return true
	case rec.prev != 0 && previous == superseded(rec.prev):
		return true
	case previous != 0 && previous&sightingFlag == 0: // it was current, so rec is newer than the inventory
		return true
	}
	if c.allowed == nil {
		c.allowed = make(map[pointer]bool)
	}
	for _, p := range c.targets {
		c.allowed[p] = true
	}
	c.targets = c.targets[:0]
	return c.allowed[pointer{rec.oid, rec.prev}]
}

// flaws checks the magic, and reads the wrong pointers again, so that a transient error does not count.
func (v *fileInventory) flaws(r *logReader) (found []inventory.Flaw, err error) {
	if !v.checksPointers() || !v.appliesTo(&r.view) || r.end <= datafs.MagicLen {
		return nil, nil
	}
	v.mu.Lock()
	wrong := v.pointers.wrong
	v.mu.Unlock()
	want := datafs.Magic
	if v.s.Python2() {
		want = datafs.MagicPython2
	}
	err = r.step(func() (*datafs.Defect, error) {
		var buf [datafs.MaxRecordHeaderLen]byte
		_, err := r.w.File.ReadAt(buf[:datafs.MagicLen], 0)
		if err != nil && !heal.IsConfined(err) {
			return nil, err
		}
		if got := string(buf[:datafs.MagicLen]); got != want && err == nil {
			found = append(found, inventory.Flaw{Reason: fmt.Sprintf("the file's marker has changed from %q to %q", want, got)})
		}
		for _, rec := range wrong {
			again, _, err := r.recordAt(rec.Pos, r.end, rec.OID, buf[:])
			if err != nil && !isCorrupt(err) && !heal.IsConfined(err) {
				return nil, err
			}
			if err == nil && again.Prev == rec.Prev {
				reason := fmt.Sprintf("the record at offset %d does not point to the object's previous revision", rec.Pos)
				found = append(found, inventory.Flaw{OID: rec.OID, TID: rec.TID, Reason: reason})
			}
		}
		return nil, nil
	})
	return found, err
}
