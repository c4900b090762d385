package rebuild

import (
	"cmp"
	"context"
	"iter"
	"slices"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// A backup, or a backend that has missed a pack, still has the records that the pack has removed from this
// file. The index shows which objects have a record near the damaged block, and a pack keeps only the last.

const (
	// maxUnpackedRecords bounds the records of a source that are examined for one block.
	maxUnpackedRecords = 1 << 20
	// maxPackTimes bounds the pack times that are tried for a block in which the packed part may end.
	maxPackTimes = 32
)

// packedSource is a source whose transactions near the block were packed as this file's.
type packedSource struct {
	heal.Source
	txns    []fetchedTxn // with the records of the objects that the file has there
	through storage.TID
}

// fromUnpacked rebuilds a packed block from a source that was packed less, or returns nil.
func (b *Block) fromUnpacked(from heal.Source) ([]byte, error) {
	if known := cmp.Or(b.first.Status, b.previous.Status); known != storage.StatusPacked && known != 0 {
		return nil, nil
	}
	later := b.laterTxn()
	finder := newPointerFinder(b, from, heal.Strict)
	txns, err := finder.fetchPresent(later)
	if err != nil {
		return nil, err
	}
	times := []storage.TID{storage.MaxTID}
	if later.Status != storage.StatusPacked {
		for _, t := range slices.Backward(txns[max(0, len(txns)-maxPackTimes):]) {
			times = append(times, t.TID, t.TID+1) // only a mirror keeps the last transaction if it becomes empty
		}
	}
	for _, through := range times {
		e := newBlockEncoder(b, packedSource{from, txns, through}, heal.Strict)
		e.limit /= len(times)
		if err := e.fetch(); err != nil {
			return nil, err
		}
		if good := e.search(); good != nil {
			b.changesIndex = e.correctsIndexedBytes(good)
			return good, nil
		}
	}
	return nil, nil
}

// laterTxn returns the header of a transaction that begins soon after the block, or one that stands for the
// end of the file.
func (b *Block) laterTxn() datafs.TxnHeader {
	w := datafs.Window{File: b.src.Readable(b.ctx), End: b.disk.End, Grows: true}
	for gap := int64(datafs.SectorSize); b.end+gap < w.End; gap *= 2 {
		pos, _ := datafs.TxnBefore(w.File, b.end+gap, w.End)
		if h, bad, err := w.Header(pos); pos >= b.end && bad == nil && err == nil {
			return h
		}
	}
	_, last := b.src.Committed()
	return datafs.TxnHeader{Pos: w.End, TID: last + 1}
}

// fetchPresent reads the transactions from the block up to later, without the objects of which the file
// has no record there. It returns nil if they are too many.
func (p *pointerFinder) fetchPresent(later datafs.TxnHeader) (txns []fetchedTxn, _ error) {
	ctx, cancel := p.sourceContext()
	defer cancel()
	p.near = later.Pos
	examined, kept := 0, 0
	for t, err := range p.from.Iterate(ctx, cmp.Or(p.b.first.TID, p.b.previous.TID+1), later.TID-1) {
		if err != nil {
			return nil, err
		}
		got := fetchedTxn{Meta: t.Meta}
		for rec, err := range t.Records {
			if examined++; err != nil || examined > maxUnpackedRecords || kept > 2*maxFetched {
				return nil, err
			}
			deadline.Report(ctx)
			if len(p.knownPositions(rec.OID)) > 0 {
				got.records, kept = append(got.records, rec), kept+len(rec.Data)
			}
		}
		if len(got.records) > 0 || later.Status != storage.StatusPacked {
			txns = append(txns, got)
		}
	}
	return txns, nil
}

// Iterate yields all of s.txns that remain.
func (s packedSource) Iterate(context.Context, storage.TID, storage.TID) iter.Seq2[*storage.Transaction, error] {
	current := make(map[storage.OID]storage.TID)
	for _, t := range s.txns {
		for _, rec := range t.records {
			if t.TID <= s.through {
				current[rec.OID] = t.TID
			}
		}
	}
	return func(yield func(*storage.Transaction, error) bool) {
		for _, t := range s.txns {
			if t.TID <= s.through {
				t.Status = storage.StatusPacked
				t.records = slices.DeleteFunc(slices.Clone(t.records), func(rec storage.Record) bool {
					return current[rec.OID] != t.TID || rec.Data == nil
				})
			}
			remains := len(t.records) > 0 || t.TID >= s.through
			if remains && !yield(&storage.Transaction{Meta: t.Meta, Records: t.all}, nil) {
				return
			}
		}
	}
}

// all yields the records of t. Packed ones have their own data.
func (t fetchedTxn) all(yield func(storage.Record, error) bool) {
	for _, rec := range t.records {
		if t.Status == storage.StatusPacked {
			rec.DataTID = 0
		}
		if !yield(rec, nil) {
			return
		}
	}
}
