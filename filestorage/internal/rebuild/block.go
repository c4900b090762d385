package rebuild

import (
	"context"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/storage"
)

// Block is the state of the repair of one block.
type Block struct {
	*logfile.Damage
	src    *logfile.File
	ctx    context.Context
	end    int64         // of the block
	before datafs.Window // reads the checked bytes before the block
	disk   datafs.Window // reads the whole file as it is

	start    int64            // position of the first transaction that has bytes in the block
	first    datafs.TxnHeader // its header, if that precedes the block
	previous datafs.TxnHeader // the transaction before it, if any
	// If the metadata of first precedes the block too, resume is the position of its first record that does
	// not, or of its trailer. skipped is the number of records before that.
	resume      int64
	skipped     int
	lastSkipped storage.OID

	// FromPeers sets these.
	owner        Owner
	changesIndex bool // whether the repair corrects an oid or a status
}

// Begin returns the state for d in src, which is read up to end.
func Begin(ctx context.Context, src *logfile.File, d *logfile.Damage, end int64) *Block {
	b := &Block{
		Damage: d, src: src, ctx: ctx, end: d.Offset + int64(len(d.Data)),
		before: datafs.Window{File: d.Before, End: d.Offset, Buf: make([]byte, logfile.BlockSize)},
	}
	b.disk = datafs.Window{File: b, End: end}
	return b
}

// Examine locates the block that contains off, in a file of size bytes whose reads are not checked yet. It returns
// nil if that is impossible.
func Examine(ctx context.Context, src *logfile.File, off, size int64) *Block {
	end, _ := src.Committed()
	d := &logfile.Damage{Offset: off - off%logfile.BlockSize, Before: src.Raw()}
	d.Data = make([]byte, min(logfile.BlockSize, end-d.Offset))
	b := Begin(ctx, src, d, size)
	if _, err := src.Raw().ReadAt(d.Data, d.Offset); err != nil || b.Locate() != nil {
		return nil
	}
	return b
}

// ReadAt reads the file without checks, and without touching the damaged block again.
func (b *Block) ReadAt(p []byte, off int64) (n int, err error) {
	for more := 0; n < len(p) && err == nil; n += more {
		switch at := off + int64(n); {
		case at < b.Offset:
			more, err = b.src.Unchecked(b.ctx).ReadAt(p[n:min(int64(len(p)), b.Offset-off)], at)
		case at < b.end:
			more = copy(p[n:], b.Data[at-b.Offset:])
		default:
			more, err = b.src.Unchecked(b.ctx).ReadAt(p[n:], at)
		}
	}
	return n, err
}

// Locate finds the transaction and the record in which the block begins.
func (b *Block) Locate() (err error) {
	if b.start, err = b.txnBefore(b.Offset); err != nil {
		return err
	}
	for b.start+datafs.TxnHeaderLen <= b.Offset {
		h, err := b.headerAt(b.start)
		if err != nil {
			return err
		}
		if h.Next() > b.Offset {
			b.first = h
			break
		}
		b.start, b.previous = h.Next(), h
	}
	if b.start > datafs.MagicLen {
		b.previous, _, _ = b.before.Before(b.start) // otherwise only the guesses are worse
	}
	if b.first.Pos == 0 || b.first.Records() > b.Offset {
		return nil
	}
	for b.resume = b.first.Records(); b.resume < b.first.End() && b.resume+datafs.MaxRecordHeaderLen <= b.Offset; b.skipped++ {
		rec, bad, err := b.before.Record(b.resume, b.first)
		if bad != nil {
			return bad
		}
		if err != nil || rec.Next() > b.Offset {
			return err
		}
		b.resume, b.lastSkipped = rec.Next(), rec.OID
	}
	return nil
}

// headerAt reads a header before the block. Its transaction may end anywhere. A defect is an error.
func (b *Block) headerAt(pos int64) (datafs.TxnHeader, error) {
	raw, err := b.before.At(pos, datafs.TxnHeaderLen)
	if err != nil {
		return datafs.TxnHeader{}, err
	}
	h, bad := datafs.ParseTxnHeader(raw, pos, b.disk.End)
	if bad != nil {
		return h, bad
	}
	return h, nil
}

func (b *Block) txnBefore(pos int64) (int64, error) {
	return datafs.TxnBefore(b.Before, pos, b.disk.End)
}

// Suspects returns the transactions in the block that no checksum confirms. explained is true if the
// damage shows without the block's sum, as a malformed header or a failed checksum.
func (b *Block) Suspects() (suspects []datafs.TxnHeader, explained bool) {
	for pos := b.start; pos < b.end; {
		h, bad, err := b.disk.Header(pos)
		if bad != nil || err != nil || h.Status == datafs.StatusCheckpoint {
			return suspects, true
		}
		_, hasSum, matches, err := b.disk.VerifyChecksum(h)
		if err != nil || hasSum && !matches {
			return []datafs.TxnHeader{h}, true
		}
		if !hasSum {
			suspects = append(suspects, h)
		}
		pos = h.Next()
	}
	return suspects, b.Unreadable || b.Offset == 0 && !datafs.IsMagic(b.Data[:datafs.MagicLen])
}

// ShowsDamage reports whether a repair explains the block's failure, or a malformed header or trailer, or a record
// for which readable returns false.
func (b *Block) ShowsDamage(readable func(datafs.RecordHeader) bool) bool {
	if b.Offset == 0 && !datafs.IsMagic(b.Data[:datafs.MagicLen]) {
		return true
	}
	for pos := b.start; pos < b.end; {
		h, bad, err := b.disk.Header(pos)
		if bad == nil && err == nil && h.End() < b.end {
			bad, err = b.disk.Trailer(h)
		}
		if bad != nil || err != nil || h.Status == datafs.StatusCheckpoint || b.disk.WasMended(h) {
			return true
		}
		for at := max(h.Records(), b.resume); at < min(h.End(), b.end); {
			rec, bad, err := b.disk.Record(at, h)
			if bad != nil || err != nil {
				return true
			}
			if at = rec.Next(); rec.Size > 0 && at > b.Offset && !readable(rec) {
				return true
			}
		}
		pos = h.Next()
	}
	return false
}
