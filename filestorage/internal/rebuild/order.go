package rebuild

import (
	"cmp"
	"context"
	"iter"
	"math"
	"slices"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// Backends can store the records of one transaction in different orders. A commit over the ZEO protocol sends the blobs
// last, and a conversion sorts the records. If a block cannot be encoded in the order of its source, it is therefore
// encoded in the order that this file and its index show.

// quickCandidates bounds a search that another one follows, or that each read of a block may repeat.
const quickCandidates = 256

// encodeFrom searches for the contents of the block in the source's order of records and in the file's. It returns the
// last encoder that it has used, and the error that has ended its fetch.
func (b *Block) encodeFrom(from heal.Source, mode heal.Mode, level effort) (good []byte, e *blockEncoder, err error) {
	e = newBlockEncoder(b, from, mode)
	err = e.fetch()
	limit := maxCandidates
	e.limit = quickCandidates
	if level < e.effort(err) {
		limit = quickCandidates
	}
	if good = e.search(); good == nil && !isUnreachable(err) {
		own := &inOwnOrder{Source: from, finder: &e.pointerFinder}
		sorted := newBlockEncoder(b, own, mode)
		if sortedErr := sorted.fetch(); own.differs {
			sorted.limit = limit
			if good = sorted.search(); good != nil || !e.reached {
				return good, sorted, sortedErr
			}
		}
	}
	if good == nil && limit > e.limit {
		e.limit = limit
		good = e.search()
	}
	return good, e, err
}

// inOwnOrder is a source whose records are sorted by their positions in the damaged file.
type inOwnOrder struct {
	heal.Source
	finder  *pointerFinder
	differs bool // whether that has changed an order
}

// Iterate implements heal.Source. It ends before a transaction that is too large to be sorted.
func (o *inOwnOrder) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		positions := o.finder.b.readablePositions()
		for t, err := range o.Source.Iterate(ctx, from, through) {
			var records []placedRecord
			fits := true
			if err == nil {
				records, fits, err = o.sorted(t, positions)
			}
			if err != nil {
				yield(nil, err)
			}
			if err != nil || !fits || !yield(&storage.Transaction{Meta: t.Meta, Records: yieldRecords(records)}, nil) {
				return
			}
		}
	}
}

type placedRecord struct {
	storage.Record
	pos int64
}

func yieldRecords(records []placedRecord) iter.Seq2[storage.Record, error] {
	return func(yield func(storage.Record, error) bool) {
		for _, rec := range records {
			if !yield(rec.Record, nil) {
				return
			}
		}
	}
}

func (o *inOwnOrder) sorted(t *storage.Transaction, positions map[objectRevision]int64) (records []placedRecord, fits bool, _ error) {
	b, kept := o.finder.b, 0
	for rec, err := range t.Records {
		deadline.Report(b.ctx)
		if err != nil {
			return nil, false, err
		}
		pos, found := positions[objectRevision{rec.OID, t.TID}]
		if !found {
			pos = o.indexedPosition(rec.OID, t.TID)
		}
		if pos < b.resume { // the encoder skips it
			rec.Data = nil
		}
		if kept += len(rec.Data); kept > maxFetched {
			return nil, false, nil
		}
		records = append(records, placedRecord{rec, pos})
	}
	byPosition := func(a, b placedRecord) int { return cmp.Compare(a.pos, b.pos) }
	o.differs = o.differs || !slices.IsSortedFunc(records, byPosition)
	slices.SortStableFunc(records, byPosition)
	return records, true, nil
}

// indexedPosition guesses the position of a record that the damage hides. Without a guess, the record goes last.
func (o *inOwnOrder) indexedPosition(oid storage.OID, tid storage.TID) int64 {
	guess := int64(math.MaxInt64)
	for _, pos := range o.finder.knownPositions(oid) {
		switch rec, ok := o.finder.b.recordAt(pos, oid); {
		case rec.TID == tid:
			return pos
		case !ok, pos < o.finder.b.end && guess == math.MaxInt64: // its header may be damaged
			guess = pos
		}
	}
	return guess
}

// readablePositions returns the positions of the records in the transactions of the block, as far as they can be read.
func (b *Block) readablePositions() map[objectRevision]int64 {
	positions := make(map[objectRevision]int64)
	for pos := b.start; pos < b.end; {
		h, bad, err := b.disk.Header(pos)
		if bad != nil || err != nil {
			break
		}
		_, _ = b.disk.EachRecord(h, func(rec datafs.RecordHeader) { positions[objectRevision{rec.OID, rec.TID}] = rec.Pos })
		pos = h.Next()
	}
	return positions
}
