package filestorage

import (
	"context"
	"errors"
	"iter"
	"runtime"
	"slices"
	"sync"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/storage"
)

// This file is the source of a byte copy (rule V17), and bytes_append.go its target.

const (
	// pieceSize is small enough for the passes over a piece to stay in the processor's cache.
	pieceSize = 256 << 10
	// pieceBlobs is the number of blobs that ends a piece, because the target cannot commit them before that.
	pieceBlobs = 16
)

// byteCopier keeps native.ByteCopier out of the API of a Storage.
type byteCopier struct{ s *Storage }

// Prefix implements native.ByteCopier.
func (c byteCopier) Prefix(ctx context.Context) (native.Prefix, error) {
	r, err := c.s.newLogReader(ctx)
	if err != nil {
		return native.Prefix{}, err
	}
	defer r.close()
	return r.prefix(r.end, r.last)
}

// prefix describes the log up to end, or returns the zero value if that cannot be part of a byte copy.
func (r *logReader) prefix(end int64, last storage.TID) (p native.Prefix, err error) {
	covered := end == datafs.MagicLen || datafs.MagicLen < end && end <= r.end && r.src.FirstUncovered(0, end) == end
	if !covered || r.s.peers == nil || r.src.order.Load() != nil {
		return p, nil
	}
	p.End, p.Last = end, last
	err = r.step(func() (_ *datafs.Defect, err error) {
		p.Digest, err = r.src.Digest(r.ctx, end)
		return nil, err
	})
	return p, err
}

// ReadBytes implements native.ByteCopier. It reads a piece while the caller writes the previous one.
func (c byteCopier) ReadBytes(ctx context.Context, after native.Prefix, through storage.TID) iter.Seq2[native.Piece, error] {
	return func(yield func(native.Piece, error) bool) {
		var reading sync.WaitGroup
		defer reading.Wait()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		r, err := c.s.newLogReader(ctx)
		if err != nil {
			yield(native.Piece{}, err)
			return
		}
		b := byteReader{logReader: r, pieces: make(chan delivery), through: through, sent: after.End, pos: after.End, tid: after.Last}
		reading.Go(func() {
			defer close(b.pieces)
			defer r.close()
			err = b.run(after)
		})
		for next := range b.pieces {
			for i := range next.blobs {
				if !yield(native.Piece{Record: &next.blobs[i]}, nil) {
					return
				}
			}
			if !yield(next.piece, nil) {
				return
			}
		}
		if err != nil && !errors.Is(err, errEndOfBytes) {
			yield(native.Piece{}, err)
		}
	}
}

// errEndOfBytes ends ReadBytes without a failure.
var errEndOfBytes = errors.New("end of the byte copy")

// delivery is a piece with the blobs that precede it. The reader hands them over together, so that it need not
// wait while they are copied.
type delivery struct {
	blobs []storage.Record
	piece native.Piece
}

// byteReader is the state of ReadBytes. The bytes from sent to pos are accepted transactions, and are in the window
// unless they are a single large one.
type byteReader struct {
	*logReader
	pieces   chan delivery // unbuffered, so the caller has finished one when it takes the next
	through  storage.TID
	examiner *examiner // nil if sums vouch for the bytes
	lent     bool      // whether the caller may be reading the window
	spare    []byte    // the other buffer of the window

	sent, pos    int64
	tid          storage.TID      // ends at pos
	latest       seekPoint        // the last accepted transaction, if any
	transactions uint32           // since sent
	blobs        []storage.Record // since sent
	blobCount    int              // of those that have a file
}

func (b *byteReader) run(after native.Prefix) error {
	if b.shouldExamine(after) {
		return b.examineAll(after)
	}
	if own, err := b.prefix(after.End, after.Last); err != nil || own != after || own.End == 0 {
		return err
	}
	return b.readUpTo(b.src.FirstUncovered(b.pos, b.end))
}

// readUpTo yields the transactions before the position end, as far as they can be copied.
func (b *byteReader) readUpTo(end int64) error {
	for b.pos+datafs.MinTxnLen <= end {
		if accepted, err := b.readNext(end); err != nil {
			return err
		} else if !accepted {
			break
		}
	}
	if b.latest.pos != 0 { // a copy by records resumes there (rule V7)
		b.src.seeks.pin(b.latest, b.seekGen)
	}
	return b.flush()
}

func (b *byteReader) readNext(end int64) (accepted bool, _ error) {
	if err := b.buffer(datafs.TxnHeaderLen); err != nil {
		return false, err
	}
	h, err := b.header(b.pos)
	if err != nil {
		return false, b.unlessFlaw(err)
	}
	if inOrder, err := b.isInOrder(h); !inOrder {
		return false, err
	}
	finished := h.Status == storage.StatusNormal || h.Status == storage.StatusPacked
	if !finished || h.TID <= b.tid || h.TID > b.through || h.Next() > end {
		return false, nil
	}
	return b.accept(h)
}

// buffer brings n bytes at b.pos into the window.
func (b *byteReader) buffer(n int64) error {
	if b.w.Holds(b.pos, b.pos+n) {
		return nil
	}
	if err := b.flush(); err != nil {
		return err
	}
	return b.load(n)
}

// reclaim must precede a move of the window.
func (b *byteReader) reclaim() {
	if b.lent {
		b.w.Buf, b.spare, b.lent = b.spare, b.w.Buf, false
		b.w.Discard()
	}
}

// load moves the window to at least n bytes at b.sent. It reads whole blocks, which are checked without a copy.
func (b *byteReader) load(n int64) error {
	const mask = logfile.BlockSize - 1
	w, from := &b.w, b.sent&^mask
	var overlap []byte
	if w.Holds(from, from) {
		overlap = w.Buffered(from)
	}
	b.reclaim()
	size := int(min(max(from+pieceSize, (b.sent+n+mask)&^mask), b.end) - from)
	w.Adopt(slices.Grow(w.Buf[:0], size)[:size], from)
	kept := copy(w.Buf, overlap)
	return b.step(func() (*datafs.Defect, error) { return nil, osfile.ReadFull(w.File, w.Buf[kept:], from+int64(kept)) })
}

// accept adds the transaction h with its blobs. It leaves a damaged one to a resync by records (rule V16).
func (b *byteReader) accept(h datafs.TxnHeader) (intact bool, err error) {
	large := h.Next()-h.Pos > native.MaxPiece-2*logfile.BlockSize
	if large {
		err = b.flush()
		b.reclaim()
	} else {
		err = b.buffer(h.Next() - h.Pos)
	}
	if err != nil {
		return false, err
	}
	var blobs []storage.Record
	err = b.step(func() (bad *datafs.Defect, _ error) {
		damaged, err := b.w.Damaged(h)
		if intact = !damaged; intact && err == nil {
			blobs, bad, err = b.findBlobs(&h)
		}
		return bad, err
	})
	if err != nil || !intact {
		return false, b.unlessFlaw(err)
	}
	for i := range blobs {
		if blobs[i].OpenBlob != nil {
			b.blobCount++
		}
	}
	b.blobs = append(b.blobs, blobs...)
	b.addSeekPoint(h)
	b.latest = seekPoint{h.TID, h.Pos}
	b.pos, b.tid, b.transactions = h.Next(), h.TID, b.transactions+1
	if large || b.blobCount >= pieceBlobs {
		err = b.flush()
	}
	return true, err
}

// findBlobs checks the structure of the transaction h, and returns its values of native.Piece.Record.
func (b *byteReader) findBlobs(h *datafs.TxnHeader) (found []storage.Record, bad *datafs.Defect, err error) {
	var rec datafs.RecordHeader
	filter := b.filterAt(h.Pos)
	for pos := h.Records(); pos < h.End(); pos = rec.Next() {
		if bad, err = b.w.ReadRecord(&rec, pos, h); bad == nil && err == nil && b.examiner != nil {
			bad, err = b.examineRecord(h, &rec)
		}
		if bad != nil || err != nil {
			return nil, bad, err
		}
		out := storage.Record{OID: rec.OID, TID: rec.TID}
		if rec.Size > 0 {
			out.Data, err = b.w.At(rec.Data(), int(min(rec.Size, datafs.WindowSize))) // the start shows the class
		} else {
			err = b.fill(&out, rec)
		}
		if err == nil && !b.skips() {
			err = b.s.attachBlob(b.ctx, &out, filter)
		}
		switch {
		case err != nil:
			return nil, nil, err
		case pickleref.MayBeEncodedBlob(out.Data):
			found = append(found, storage.Record{OID: rec.OID, TID: rec.TID, OpenBlob: out.OpenBlob, Data: slices.Clone(out.Data)})
		case out.OpenBlob != nil:
			found = append(found, storage.Record{OID: rec.OID, TID: rec.TID, OpenBlob: out.OpenBlob})
		}
	}
	bad, err = b.w.Trailer(*h)
	return found, bad, err
}

// flush yields the accepted transactions.
func (b *byteReader) flush() error {
	for b.sent < b.pos {
		if !b.w.Holds(b.sent, b.pos) {
			if err := b.load(0); err != nil {
				return err
			}
		}
		held := b.w.Buffered(b.sent)
		end := min(b.pos, b.sent+int64(len(held)))
		p := native.Piece{Data: held[:end-b.sent]}
		p.Extent = native.Extent{Pos: b.sent, Left: b.end - end, Sum: datafs.AddSum(0, p.Data), Python2: b.s.python2.Load()}
		b.sent = end
		if end == b.pos {
			p.Last = b.tid
			p.Transactions = b.transactions
			b.transactions = 0
			b.blobCount = 0
		}
		if err := b.emit(p); err != nil {
			return err
		}
		b.lent = true
	}
	return nil
}

// emit yields p, unless a read has returned bytes that fail their sum. The target would give them a valid one.
func (b *byteReader) emit(p native.Piece) error {
	if b.src.HasReturnedDamage() {
		return errEndOfBytes
	}
	if b.skips() {
		b.examiner.skipped.Add(p.Data)
		b.blobs = nil
		deadline.Report(b.ctx)
		return nil
	}
	select {
	case b.pieces <- delivery{b.blobs, p}:
		b.blobs = nil
		runtime.Gosched() // as in AppendBytes
		return nil
	case <-b.ctx.Done():
		return b.ctx.Err()
	}
}
