package rebuild

import (
	"cmp"
	"context"
	"slices"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/storage"
)

// A conversion to RelStorage and back sorts the records of each transaction, and leaves the transactions in their places
// (rule Q9). A tool may have no other copy that shows this, so it examines the first block that fails. Nothing before that
// has moved, so the file was reordered if another order of the records satisfies the block's sum.

// maxOrderSteps bounds the records that a search places.
const maxOrderSteps = 1 << 15

// WasReordered reports whether the sums of src describe the file with its records in another order.
func WasReordered(ctx context.Context, src *logfile.File) bool {
	end, _ := src.Committed()
	search, fits := searchOrder(ctx, src, end)
	return fits || search.incomplete && !src.DiffersInOneByte(search.Data, search.Offset) && search.isSorted()
}

// ProvesReordered is WasReordered for a file that is being served. It reads only the beginning of the file, because a
// load waits for it, and it demands an order that fits, because a crash also leaves the sums unconfirmed.
func ProvesReordered(ctx context.Context, src *logfile.File) bool {
	const beginning = 64 << 20
	_, fits := searchOrder(ctx, src, beginning)
	return fits
}

// searchOrder reports whether another order of its records fits the first block before limit that fails.
func searchOrder(ctx context.Context, src *logfile.File, limit int64) (search orderSearch, fits bool) {
	off, found := NewAudit(src, src.Unchecked(ctx)).FirstFailing(ctx, 0, limit)
	if !found {
		return search, false
	}
	end, _ := src.Committed()
	b := Examine(ctx, src, off, end)
	txns := b.soundTxns()
	if txns == nil {
		return search, false
	}
	search = orderSearch{Block: b, block: slices.Clone(b.Data), moved: make(map[int64]int64)}
	fits = search.from(txns)
	return search, fits
}

// orderSearch tries the orders of the records in a block.
type orderSearch struct {
	*Block
	block      []byte
	moved      map[int64]int64 // the positions that are being tried, by the present ones
	steps      int
	incomplete bool // a failure proves nothing
}

// from reports whether the records of txns, the last ones in the block, have an order that fits.
func (o *orderSearch) from(txns []blockTxn) bool {
	if len(txns) == 0 {
		return len(o.src.Failing(o.block, o.Offset)) == 0
	}
	h := txns[0].TxnHeader
	if footer, hasSum, _ := o.disk.Footer(h); hasSum && footer.Copied {
		o.incomplete = true // Rechecksum may have changed it
	}
	var records []datafs.RecordHeader
	const oidLen = 8 // the first difference is in an oid
	bad, err := o.disk.EachRecord(h, func(rec datafs.RecordHeader) {
		if o.steps++; rec.Pos+oidLen > o.Offset && o.steps <= maxOrderSteps {
			records = append(records, rec)
		}
	})
	if bad != nil || err != nil {
		return false
	}
	if len(records) == 0 {
		return o.place(nil, h.End(), txns[1:])
	}
	return o.place(records, records[0].Pos, txns[1:])
}

// place tries each of records at pos, followed by the others and by the later transactions.
func (o *orderSearch) place(records []datafs.RecordHeader, pos int64, later []blockTxn) bool {
	if len(records) == 0 || pos >= o.end {
		return !o.isSpent() && o.from(later)
	}
	for i := 0; i < len(records) && !o.isSpent(); i++ {
		records[0], records[i] = records[i], records[0]
		if o.put(records[0], pos) && o.place(records[1:], pos+records[0].Length(), later) {
			return true
		}
		records[0], records[i] = records[i], records[0]
	}
	return false
}

func (o *orderSearch) isSpent() bool {
	o.incomplete = o.incomplete || o.steps > maxOrderSteps
	return o.steps > maxOrderSteps
}

// put writes rec into the block as if it were at pos, and reports whether it could be read.
func (o *orderSearch) put(rec datafs.RecordHeader, pos int64) bool {
	o.steps++
	o.moved[rec.Pos] = pos
	rec.Prev, rec.Back = cmp.Or(o.moved[rec.Prev], rec.Prev), cmp.Or(o.moved[rec.Back], rec.Back)
	header := datafs.AppendRecordHeader(nil, &rec)[max(0, o.Offset-pos):]
	rest := o.block[max(0, pos-o.Offset):]
	rest = rest[copy(rest, header):]
	return o.disk.Peek(rest[:min(rec.Size, int64(len(rest)))], rec.Data()) == nil
}

// isSorted reports whether the records of every transaction have ascending oids, and any has several. ZODB writes them
// in the order in which they were changed.
func (b *Block) isSorted() bool {
	sorted, several := true, false
	for pos := int64(datafs.MagicLen); pos < b.disk.End && sorted; {
		h, bad, err := b.disk.Header(pos)
		if bad == nil && err == nil {
			var previous storage.OID
			bad, err = b.disk.EachRecord(h, func(rec datafs.RecordHeader) {
				sorted, several = sorted && rec.OID >= previous, several || rec.Pos > h.Records()
				previous = rec.OID
			})
		}
		if bad != nil || err != nil || b.ctx.Err() != nil {
			return false
		}
		pos = h.Next()
	}
	return sorted && several
}
