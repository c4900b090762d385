package datafs

import (
	"io"

	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
)

// Window reads a file through a sliding buffer, which it allocates unless Buf is set. It is not safe for concurrent use.
type Window struct {
	File     io.ReaderAt
	End      int64 // limit of all reads
	Backward bool  // whether to buffer the bytes before a read, for reading backwards
	Buf      []byte
	// Grows makes the reads start small, for a reader that may need only one transaction, and grow
	// while they are close together.
	Grows bool

	off  int64 // file offset of Buf[:n]
	n    int
	size int   // of the last read, if Grows is set
	next int64 // end of the last read
}

// The sizes of a window's reads.
const (
	// WindowSize is the default.
	WindowSize = 64 << 10
	// The sizes of a window that grows.
	MinWindowSize = 4 << 10
	MaxWindowSize = 256 << 10
	// MaxWindowGap is the distance between two reads from which a seek is cheaper than reading on.
	MaxWindowGap = 32 << 10
	// MetaWindowSize is the read size for a transaction's metadata, which is usually shorter.
	MetaWindowSize = 512
	// PassWindowSize is the buffer for a pass over the whole log. From this size on, reads begin at a block.
	PassWindowSize = 256 << 10
)

// At returns n bytes at off, valid until the next call.
func (w *Window) At(off int64, n int) ([]byte, error) {
	if off < w.off || off+int64(n) > w.off+int64(w.n) {
		if err := w.fill(off, n); err != nil {
			return nil, err
		}
	}
	return w.Buf[off-w.off:][:n], nil
}

// Holds reports whether the bytes between from and to are in the buffer.
func (w *Window) Holds(from, to int64) bool { return from >= w.off && to <= w.off+int64(w.n) }

// Start returns the offset at which the buffer begins.
func (w *Window) Start() int64 { return w.off }

// Buffered returns the bytes in the buffer from off on. The buffer must hold off.
func (w *Window) Buffered(off int64) []byte { return w.Buf[off-w.off : w.n] }

// Discard empties the buffer, so that the next call reads the file again.
func (w *Window) Discard() { w.n = 0 }

// Rewind empties the buffer, and moves it to the beginning of the file.
func (w *Window) Rewind() { w.off, w.n = 0, 0 }

// Adopt makes b the buffer. The caller fills it with the bytes at off.
func (w *Window) Adopt(b []byte, off int64) { w.Buf, w.off, w.n = b, off, len(b) }

// Read fills b from offset off. Large reads bypass the buffer.
func (w *Window) Read(b []byte, off int64) error {
	if off >= w.off && off < w.off+int64(w.n) {
		n := copy(b, w.Buf[off-w.off:w.n])
		b, off = b[n:], off+int64(n)
	}
	switch {
	case len(b) == 0:
		return nil
	case len(b) >= WindowSize/2:
		w.next = off + int64(len(b))
		return osfile.ReadFull(w.File, b, off)
	}
	part, err := w.At(off, len(b))
	copy(b, part)
	return err
}

// Peek is like Read, but never moves the window.
func (w *Window) Peek(b []byte, off int64) error {
	if w.Holds(off, off+int64(len(b))) {
		copy(b, w.Buf[off-w.off:])
		return nil
	}
	return osfile.ReadFull(w.File, b, off)
}

func (w *Window) fill(off int64, n int) error {
	if off < 0 || off+int64(n) > w.End {
		return io.ErrUnexpectedEOF
	}
	size := w.readSize(off, n)
	var overlap []byte // may be most of a transaction
	if w.Grows && !w.Backward && off >= w.off && off < w.off+int64(w.n) {
		overlap = w.Buf[off-w.off : w.n]
	}
	if size > len(w.Buf) {
		w.Buf = make([]byte, size)
	}
	kept := copy(w.Buf, overlap)
	w.n = 0
	start := off
	if w.Backward {
		// A header's metadata and first record follow it.
		start = max(0, min(off, off+int64(n+min(size/8, MetaWindowSize))-int64(size)))
	} else if !w.Grows && size >= max(PassWindowSize, n+logfile.BlockSize) {
		start -= off % logfile.BlockSize // whole blocks are checked without a copy
	}
	size, err := w.File.ReadAt(w.Buf[kept:min(int64(size), w.End-start)], start+int64(kept))
	if w.Backward && start+int64(size) < off && osfile.IsBadSector(err) { // before the requested bytes
		start = off
		size, err = w.File.ReadAt(w.Buf[:n], start)
	}
	size += kept
	if start+int64(size) < off+int64(n) { // a failure beyond the requested bytes is left to a later read
		return osfile.ShortReadAt(err, start+int64(size))
	}
	w.off, w.n, w.next = start, size, start+int64(size)
	return nil
}

// readSize returns the size of the read that provides n bytes at off.
func (w *Window) readSize(off int64, n int) int {
	if !w.Grows {
		if n > len(w.Buf) {
			return max(n, WindowSize)
		}
		return len(w.Buf)
	}
	gap := off - w.next
	if w.Backward {
		gap = w.off - off
	}
	if gap > MaxWindowGap {
		w.size = 0
	}
	w.size = min(max(2*w.size, MinWindowSize), MaxWindowSize)
	return max(n, w.size)
}
