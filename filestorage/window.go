package filestorage

import (
	"encoding/binary"
	"io"

	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/format/checksum"
	"github.com/zeoraid/raidstorage/storage"
)

// window reads a file through a sliding buffer. It is not safe for concurrent use.
type window struct {
	r    io.ReaderAt
	end  int64 // limit of all reads
	back bool  // whether to buffer the bytes before a read, for reading backwards
	buf  []byte
	off  int64 // file offset of buf[:n]
	n    int
	// grows makes the reads start small, for a reader that may need only one transaction, and grow
	// while they are close together.
	grows bool
	size  int   // of the last read, if grows is set
	next  int64 // end of the last read
}

const (
	windowSize = 64 << 10
	// The sizes of a window that grows.
	minWindowSize = 4 << 10
	maxWindowSize = 256 << 10
	// maxWindowGap is the distance between two reads from which a seek is cheaper than reading on.
	maxWindowGap = 32 << 10
)

// at returns n bytes at off, valid until the next call.
func (w *window) at(off int64, n int) ([]byte, error) {
	if off < w.off || off+int64(n) > w.off+int64(w.n) {
		if err := w.fill(off, n); err != nil {
			return nil, err
		}
	}
	return w.buf[off-w.off:][:n], nil
}

// holds reports whether the bytes between from and to are in the buffer.
func (w *window) holds(from, to int64) bool { return from >= w.off && to <= w.off+int64(w.n) }

// read fills b from offset off. Large reads bypass the buffer.
func (w *window) read(b []byte, off int64) error {
	if off >= w.off && off < w.off+int64(w.n) {
		n := copy(b, w.buf[off-w.off:w.n])
		b, off = b[n:], off+int64(n)
	}
	switch {
	case len(b) == 0:
		return nil
	case len(b) >= windowSize/2:
		w.next = off + int64(len(b))
		return osfile.ReadFull(w.r, b, off)
	}
	part, err := w.at(off, len(b))
	copy(b, part)
	return err
}

func (w *window) fill(off int64, n int) error {
	if off < 0 || off+int64(n) > w.end {
		return io.ErrUnexpectedEOF
	}
	size := w.readSize(off, n)
	var overlap []byte // may be most of a transaction
	if w.grows && !w.back && off >= w.off && off < w.off+int64(w.n) {
		overlap = w.buf[off-w.off : w.n]
	}
	if size > len(w.buf) {
		w.buf = make([]byte, size)
	}
	kept := copy(w.buf, overlap)
	w.n = 0
	start := off
	if w.back {
		// A header's metadata and first record follow it.
		start = max(0, min(off, off+int64(n+min(size/8, metaWindow))-int64(size)))
	} else if !w.grows && size >= max(packBuffer, n+logfile.BlockSize) {
		start -= off % logfile.BlockSize // whole blocks are checked without a copy
	}
	size, err := w.r.ReadAt(w.buf[kept:min(int64(size), w.end-start)], start+int64(kept))
	size += kept
	if start+int64(size) < off+int64(n) { // a failure beyond the requested bytes is left to a later read
		return osfile.ShortReadAt(err, start+int64(size))
	}
	w.off, w.n, w.next = start, size, start+int64(size)
	return nil
}

// readSize returns the size of the read that provides n bytes at off.
func (w *window) readSize(off int64, n int) int {
	if !w.grows {
		if n > len(w.buf) {
			return max(n, windowSize)
		}
		return len(w.buf)
	}
	gap := off - w.next
	if w.back {
		gap = w.off - off
	}
	if gap > maxWindowGap {
		w.size = 0
	}
	w.size = min(max(2*w.size, minWindowSize), maxWindowSize)
	return max(n, w.size)
}

// header reads the header of the transaction at pos.
func (w *window) header(pos int64) (txnHeader, *defect, error) {
	if pos+txnHeaderLen > w.end {
		return txnHeader{pos: pos}, &defect{pos: pos, torn: true, reason: "transaction header is incomplete"}, nil
	}
	b, err := w.at(pos, txnHeaderLen)
	if err != nil {
		return txnHeader{}, nil, err
	}
	h, bad := parseTxnHeader(b, pos, w.end)
	return h, bad, nil
}

// meta returns a copy of the metadata of the transaction h.
func (w *window) meta(h txnHeader) (storage.Meta, error) {
	b, err := w.at(h.pos, int(h.headerLen()))
	if err != nil {
		return storage.Meta{}, err
	}
	m := storage.Meta{TID: h.tid, Status: h.status}
	if rest := append([]byte(nil), b[txnHeaderLen:]...); len(rest) > 0 {
		u, d := h.userLen, h.userLen+h.descLen
		m.User, m.Description, m.Extension = clip(rest[:u]), clip(rest[u:d]), checksum.Strip(clip(rest[d:]))
	}
	return m, nil
}

// clip returns b without spare capacity, or nil if b is empty.
func clip(b []byte) []byte {
	if len(b) == 0 {
		return nil
	}
	return b[:len(b):len(b)]
}

// reasonTIDMismatch includes advice, because ZODB itself produces such files; see renumbered.
const reasonTIDMismatch = `record tid differs from its transaction's tid, as in a ZODB copy of a file with out-of-order tids; run "zeoraid fs recover" to write a copy with matching tids`

// record reads the header of the record at pos in the transaction with header h.
func (w *window) record(pos int64, h txnHeader) (rec recordHeader, bad *defect, err error) {
	bad, err = w.readRecord(&rec, pos, &h)
	return rec, bad, err
}

// readRecord is record in place, for loops over a whole log.
func (w *window) readRecord(rec *recordHeader, pos int64, h *txnHeader) (*defect, error) {
	b, err := w.at(pos, int(max(0, min(maxRecordHeaderLen, h.end()-pos))))
	if err != nil {
		return nil, err
	}
	bad := rec.parse(b, pos, h.end())
	switch {
	case bad != nil:
	case rec.txn != h.pos:
		bad = &defect{pos: pos, oid: rec.oid, tid: rec.tid, reason: "record does not point to its transaction"}
	case rec.tid != h.tid:
		bad = &defect{pos: pos, oid: rec.oid, tid: rec.tid, reason: reasonTIDMismatch}
	}
	if bad != nil && allZero(b) {
		bad.torn = true // the file was extended, but these bytes were never written
	}
	return bad, nil
}

// trailer checks the length at the end of the transaction.
func (w *window) trailer(h txnHeader) (*defect, error) {
	b, err := w.at(h.end(), trailerLen)
	if err != nil {
		return nil, err
	}
	if binary.BigEndian.Uint64(b) != uint64(h.length) {
		return &defect{pos: h.pos, tid: h.tid, torn: true, reason: "transaction header and trailer lengths differ"}, nil
	}
	return nil, nil
}

// complete returns the header of the transaction at pos, and a defect unless its trailer and all
// its record headers are valid.
func (w *window) complete(pos int64) (txnHeader, *defect, error) {
	h, bad, err := w.header(pos)
	if bad != nil || err != nil {
		return h, bad, err
	}
	if bad, err = w.trailer(h); bad != nil || err != nil {
		return h, bad, err
	}
	bad, err = w.eachRecord(h, func(recordHeader) {})
	return h, bad, err
}

// eachRecord calls visit for each record of the transaction h. It stops at the first invalid one.
func (w *window) eachRecord(h txnHeader, visit func(recordHeader)) (*defect, error) {
	var rec recordHeader
	for pos := h.records(); pos < h.end(); {
		bad, err := w.readRecord(&rec, pos, &h)
		if bad != nil || err != nil {
			return bad, err
		}
		visit(rec)
		pos = rec.next()
	}
	return nil, nil
}

// before returns the header of the transaction that ends at pos, using its trailer.
func (w *window) before(pos int64) (txnHeader, *defect, error) {
	b, err := w.at(pos-trailerLen, trailerLen)
	if err != nil {
		return txnHeader{}, nil, err
	}
	length := binary.BigEndian.Uint64(b)
	if length > uint64(pos-magicLen-trailerLen) {
		return txnHeader{}, &defect{pos: pos - trailerLen, reason: "transaction trailer length exceeds the file size"}, nil
	}
	h, bad, err := w.header(pos - trailerLen - int64(length))
	if bad == nil && err == nil && uint64(h.length) != length {
		bad = &defect{pos: h.pos, tid: h.tid, reason: "transaction header and trailer lengths differ"}
	}
	return h, bad, err
}

func allZero(b []byte) bool {
	for _, c := range b {
		if c != 0 {
			return false
		}
	}
	return true
}
