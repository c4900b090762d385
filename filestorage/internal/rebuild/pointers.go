package rebuild

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"

	"github.com/zeoraid/raidstorage/filestorage/internal/commitqueue"
	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/silence"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	// maxChainSteps bounds the records that are read to follow one object from the index to a damaged block.
	maxChainSteps = 1024
	// maxBackwardScan bounds the search for a previous record that the source cannot name.
	maxBackwardScan = 64 << 20
)

// pointerFinder finds the positions that a damaged block has held. Its results are guesses, so a failed
// read yields 0. It remembers them, because every candidate asks again.
type pointerFinder struct {
	b             *Block
	from          heal.Source
	mode          heal.Mode
	near          int64           // see knownPositions
	lookupErr     error           // the source has become unreachable
	earlierFooter checksum.Footer // the last one before the block

	wanted     map[storage.OID]bool // the objects of the block
	searched   map[storage.TID]bool // the transactions whose records of those are in positions
	previousOf map[storage.OID]int64
	positions  map[objectRevision]int64
	chains     map[storage.OID][]int64
	scanned    map[storage.OID]int64 // see scanBackwards
	earlier    []int64               // see earlierStarts
}

type objectRevision struct {
	oid storage.OID
	tid storage.TID
}

func newPointerFinder(b *Block, from heal.Source, mode heal.Mode) pointerFinder {
	p := pointerFinder{
		b: b, from: from, mode: mode, near: b.end + maxGuessed, wanted: make(map[storage.OID]bool), searched: make(map[storage.TID]bool),
		previousOf: make(map[storage.OID]int64), positions: make(map[objectRevision]int64), chains: make(map[storage.OID][]int64),
	}
	last := b.previous
	if b.resume != 0 {
		last = b.first
	}
	p.earlierFooter, _, _ = b.before.Footer(last)
	return p
}

// sourceContext returns a context that ends with the reader's and reports its progress, but has none of its hints.
func (p *pointerFinder) sourceContext() (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(loadhint.IgnoreBlobs(heal.WithMode(silence.Share(context.Background(), p.b.ctx), p.mode)))
	stop := context.AfterFunc(p.b.ctx, cancel)
	return ctx, func() { stop(); cancel() }
}

// previousRecord returns the position of the record that rec replaces. placed holds the records since the
// start of the block.
func (p *pointerFinder) previousRecord(rec *storage.Record, placed []datafs.RecordHeader) int64 {
	for _, h := range slices.Backward(placed) {
		if h.OID == rec.OID {
			return h.Pos
		}
	}
	pos, known := p.previousOf[rec.OID]
	if known || p.lookupErr != nil {
		return pos
	}
	ctx, cancel := p.sourceContext()
	defer cancel()
	rev, err := p.from.LoadBefore(ctx, rec.OID, rec.TID)
	deadline.Report(p.b.ctx)
	switch missing, _ := errors.AsType[*storage.NotFoundError](err); {
	case err == nil:
		pos = p.recordOf(rec.OID, rev.Serial, nil)
	case isUnreachable(err):
		p.lookupErr = err
	case missing == nil || !missing.Later: // the object was deleted, or the source has no index
		pos = p.scanBackwards()[rec.OID]
	}
	p.previousOf[rec.OID] = pos
	return pos
}

// replacedBy returns the position of the record that the one at pos has replaced.
func (p *pointerFinder) replacedBy(pos int64, placed []datafs.RecordHeader) int64 {
	if i := slices.IndexFunc(placed, func(h datafs.RecordHeader) bool { return h.Pos == pos }); i >= 0 {
		return placed[i].Prev
	}
	raw, _ := p.b.before.At(pos, datafs.RecordHeaderLen)
	h, _ := datafs.ParseRecordHeader(raw, pos, math.MaxInt64)
	return h.Prev
}

// recordOf returns the position of the last record of oid in transaction tid.
func (p *pointerFinder) recordOf(oid storage.OID, tid storage.TID, placed []datafs.RecordHeader) int64 {
	for _, h := range slices.Backward(placed) {
		if h.OID == oid && h.TID == tid {
			return h.Pos
		}
	}
	if !p.searched[tid] {
		p.searched[tid] = true
		near, _, _ := datafs.BisectFile(p.b.Before, tid+1, p.b.Offset, p.b.disk.End)
		p.eachRecordFrom(cmp.Or(near, p.b.start), tid, func(rec datafs.RecordHeader) {
			if p.wanted[rec.OID] {
				p.positions[objectRevision{rec.OID, rec.TID}] = rec.Pos
			}
		})
	}
	return p.positions[objectRevision{oid, tid}]
}

// eachRecordFrom visits the records before the block, from the transaction at pos through the tid last.
func (p *pointerFinder) eachRecordFrom(pos int64, last storage.TID, visit func(datafs.RecordHeader)) {
	w := datafs.Window{File: p.b.Before, End: p.b.Offset, Grows: true}
	for pos < p.b.start {
		h, bad, err := w.Header(pos)
		if bad != nil || err != nil || h.TID > last {
			return
		}
		_, _ = w.EachRecord(h, visit)
		pos = h.Next()
	}
	if first := p.b.first; p.b.resume != 0 && first.TID <= last {
		first.Length = p.b.resume - first.Pos
		_, _ = w.EachRecord(first, visit)
	}
}

// scanBackwards returns the last position of each object in the part of the file that precedes the block.
func (p *pointerFinder) scanBackwards() map[storage.OID]int64 {
	if p.scanned == nil {
		p.scanned = make(map[storage.OID]int64)
		if pos, err := p.b.txnBefore(p.b.Offset - maxBackwardScan); err == nil {
			p.eachRecordFrom(pos, storage.MaxTID, func(rec datafs.RecordHeader) {
				if p.wanted[rec.OID] {
					p.scanned[rec.OID] = rec.Pos
				}
			})
		}
	}
	return p.scanned
}

// knownPositions returns the positions from the block up to p.near to which the index and later records of oid point.
func (p *pointerFinder) knownPositions(oid storage.OID) []int64 {
	chain, known := p.chains[oid]
	if known {
		return chain
	}
	pos := p.b.owner.Position(oid)
	var raw [datafs.MaxRecordHeaderLen]byte
	for steps := 0; pos >= p.b.start && steps < maxChainSteps; steps++ {
		if pos < p.near {
			chain = append(chain, pos)
		}
		n, _ := p.b.ReadAt(raw[:], pos)
		h, bad := datafs.ParseRecordHeader(raw[:n], pos, math.MaxInt64)
		pos = h.Prev
		if bad != nil || h.OID != oid {
			break
		}
	}
	p.chains[oid] = chain
	return chain
}

// earlierStarts returns the positions before the block up to which the file may have become durable while
// the block was written, the latest first.
func (p *pointerFinder) earlierStarts() []int64 {
	if p.earlier != nil {
		return p.earlier
	}
	p.earlier = []int64{}
	w := datafs.Window{File: p.b.Before, End: p.b.Offset, Backward: true, Grows: true}
	for pos := p.b.start; p.earlierFooter.Pos != 0 && pos > datafs.MagicLen && len(p.earlier) < commitqueue.MaxDeferred; {
		h, bad, err := w.Before(pos)
		if pos = h.Pos; bad != nil || err != nil || pos <= p.earlierFooter.DurableEnd {
			break
		}
		p.earlier = append(p.earlier, pos)
	}
	return p.earlier
}
