package filestorage

import (
	"hash/crc32"
	"math/bits"

	"github.com/zeoraid/raidstorage/internal/format/checksum"
)

// A tool that sorts the records of each transaction leaves stale checksums; see classifyMismatches. So does
// the change of the pointers to those records. A stale checksum counts as no checksum, instead of as damage.
//
// A mismatch is stale if another order of the records has the checksum. Most transactions have too many
// records or pointers to show that. But a tool rewrites the whole log, whereas damage is local, so the
// neighbors decide: all before the transaction must be sorted, and the sorted ones around it must contain a
// proof, or several mismatches that sorting can explain and none that it cannot. Any doubt means damage.

const (
	// maxNeighbors and maxNeighborBytes bound the search in each direction.
	maxNeighbors     = 256
	maxNeighborBytes = 16 << 20
	// minPlausible is the number of plausible mismatches that replace a proof.
	minPlausible = 3
	// maxClues bounds the maps of a staleFinder.
	maxClues = 1 << 14
)

// clue is what one transaction shows about a sorting of the log.
type clue int

const (
	clueNone      clue = iota // it is sorted, and has no mismatch
	clueUnsorted              // no tool has sorted it, or it is malformed
	clueDamage                // sorting cannot explain its mismatch
	clueBitFlip               // sorting can, but so can one flipped bit
	cluePlausible             // sorting can
	clueProof                 // another order of its records has its checksum
)

// staleFinder recognizes stale checksums for one reader of the log.
type staleFinder struct {
	w, targets window
	clues      map[int64]clue // by the position of the transaction
	moved      map[int64]bool // see mayHaveMoved
	from, to   int64          // a range of the log that a tool has sorted
}

// stale reports whether another tool has caused the checksum mismatch of the transaction h.
func (w *window) stale(h txnHeader) bool {
	if w.finder == nil || len(w.finder.clues)+len(w.finder.moved) > maxClues {
		own := window{r: w.r, grows: true}
		w.finder = &staleFinder{w: own, targets: own, clues: make(map[int64]clue), moved: make(map[int64]bool)}
	}
	f := w.finder
	f.w.end, f.targets.end = w.end, w.end
	switch f.clueOf(h) {
	case clueProof:
		return true
	case cluePlausible, clueBitFlip:
		if !f.covers(h) {
			f.from, f.to = h.pos, f.sortedUntil(h)
		}
		return f.covers(h)
	}
	return false
}

func (f *staleFinder) covers(h txnHeader) bool { return f.from <= h.pos && h.pos < f.to }

// sortedUntil returns the position up to which the neighbors of h show that a tool has sorted the log, or 0.
func (f *staleFinder) sortedUntil(h txnHeader) (end int64) {
	count := make(map[clue]int)
	for pos, n := h.pos, 0; pos > max(magicLen, h.pos-maxNeighborBytes) && n < maxNeighbors; n++ {
		earlier, bad, err := f.w.before(pos)
		if bad != nil || err != nil || f.clueOf(earlier) == clueUnsorted {
			return 0
		}
		count[f.clueOf(earlier)]++
		pos = earlier.pos
	}
	for pos, n := h.pos, 0; pos < h.next()+maxNeighborBytes && n < maxNeighbors; n++ {
		later, bad, err := f.w.header(pos)
		if bad != nil || err != nil || f.clueOf(later) == clueUnsorted {
			break
		}
		found := f.clueOf(later)
		count[found]++
		if pos = later.next(); found == cluePlausible || found == clueProof {
			end = pos
		}
	}
	isUncontested := count[cluePlausible] >= minPlausible && count[clueDamage] == 0
	if count[clueProof] == 0 && !isUncontested {
		return 0
	}
	return end
}

func (f *staleFinder) clueOf(h txnHeader) clue {
	found, known := f.clues[h.pos]
	if !known {
		var err error
		if found, err = f.examine(h); err != nil {
			found = clueDamage
		}
		f.clues[h.pos] = found
	}
	return found
}

func (f *staleFinder) examine(h txnHeader) (clue, error) {
	if h.length > maxWalked { // it has no checksum
		return clueNone, nil
	}
	if _, sorted := f.w.sortedRecords(h); !sorted {
		return clueUnsorted, nil
	}
	footer, hasSum, matches, err := f.w.verifyChecksum(h)
	if !hasSum || matches || err != nil {
		return clueNone, err
	}
	m, err := f.w.describeMismatch(h, true)
	if !m.reorderable() || err != nil {
		return clueDamage, err
	}
	header, sum, err := f.w.headerAndSum(h)
	difference := sumOfHeader(sum, header) ^ footer.Sum
	if invertedByPack := ^difference == 0; invertedByPack || err != nil {
		return clueDamage, err
	}
	pointersMoved := false
	_, err = f.w.eachRecord(h, func(rec recordHeader) {
		pointersMoved = pointersMoved || f.mayHaveMoved(rec, rec.prev) || f.mayHaveMoved(rec, rec.back)
	})
	switch {
	case pointersMoved || err != nil:
	case bits.OnesCount32(difference)%2 == 1: // the parity of a CRC-32C does not depend on the order of the bytes
		return clueDamage, nil
	case m.records <= maxPermuted && h.length <= maxPermutedBytes, m.records < 2:
		return f.permute(h, footer)
	}
	if isBitFlip(difference, h.next()-h.pos) {
		return clueBitFlip, err
	}
	return cluePlausible, err
}

func (f *staleFinder) permute(h txnHeader, footer checksum.Footer) (clue, error) {
	if fits, err := f.w.fitsReordered(h, footer.Sum); !fits {
		return clueDamage, err
	}
	return clueProof, nil
}

// mayHaveMoved reports whether a pointer of rec leads to a record that sorting may have moved.
func (f *staleFinder) mayHaveMoved(rec recordHeader, pointer int64) bool {
	if pointer == 0 {
		return false
	}
	b, err := f.targets.at(pointer, maxRecordHeaderLen)
	if err != nil {
		return false
	}
	target, bad := parseRecordHeader(b, pointer, rec.pos)
	if bad != nil || target.oid != rec.oid {
		return false
	}
	moved, known := f.moved[target.txn]
	if !known {
		moved = f.targets.mayBeReordered(target.txn)
		f.moved[target.txn] = moved
	}
	return moved
}

// mayBeReordered reports whether the transaction at pos has sorted records, whose order no checksum confirms.
func (w *window) mayBeReordered(pos int64) bool {
	h, bad, err := w.header(pos)
	if bad != nil || err != nil {
		return false
	}
	if h.length > maxWalked {
		return true
	}
	if n, sorted := w.sortedRecords(h); !sorted || n < 2 {
		return false
	}
	_, _, confirmed, err := w.verifyChecksum(h)
	return !confirmed && err == nil
}

// sortedRecords counts the records of h, and reports whether they are readable and in the order of their oids.
func (w *window) sortedRecords(h txnHeader) (n int, sorted bool) {
	var previous recordHeader
	sorted = true
	bad, err := w.eachRecord(h, func(rec recordHeader) {
		n, sorted, previous = n+1, sorted && rec.oid >= previous.oid, rec
	})
	return n, sorted && bad == nil && err == nil
}

// isBitFlip reports whether one flipped bit among size bytes changes their checksum by difference.
func isBitFlip(difference uint32, size int64) bool {
	change := uint32(1)
	for range 8 * size {
		if change = change>>1 ^ crc32.Castagnoli*(change&1); change == difference {
			return true
		}
	}
	return false
}
