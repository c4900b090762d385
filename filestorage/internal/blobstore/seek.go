package blobstore

import (
	"errors"
	"io"

	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
)

// TrySeek serves [readers.Seek]. It does no I/O, and later reads check only the chunks that they return. It is unsupported
// for copies and direct reads, which read ahead and compute sums, and once the last chunk has closed the file.
func (r *checkedReader) TrySeek(offset int64, whence int) (int64, error) {
	if readers.IsQuery(offset, whence) {
		return r.pos, nil
	}
	size := r.f.info.Size()
	pos, err := readers.Target(r.pos, size, offset, whence)
	if err != nil {
		return 0, err
	}
	needsFile := pos < size && !r.holds(pos)
	if r.f.direct || heal.IsCopying(r.ctx) || needsFile && r.open.Load() == nil {
		return 0, errors.ErrUnsupported
	}
	r.pos, r.moved, r.seeks = pos, true, true
	return pos, nil
}

// holds reports whether the byte at pos is in the buffer.
func (r *checkedReader) holds(pos int64) bool {
	return len(r.rest) > 0 && pos < r.f.info.Size() && pos/chunkSize == int64(r.next-1)
}

// move makes the rest begin at r.pos after a seek, and returns the error that follows it.
func (r *checkedReader) move() error {
	r.moved = false
	if r.err != nil && r.err != io.EOF {
		return r.err
	}
	within := int(r.pos % chunkSize)
	if r.holds(r.pos) {
		_, size, _ := r.f.extent(r.next - 1)
		r.rest = (*r.buf)[within:size]
		return nil
	}
	if len(r.rest) > 0 {
		r.spare, r.rest = r.buf, nil
	}
	if r.pos >= r.f.info.Size() {
		return io.EOF
	}
	r.next = int(r.pos / chunkSize)
	err := r.fill()
	r.rest = r.rest[min(within, len(r.rest)):] // a repair may have changed the size
	return err
}
