package zeowire

import (
	"bufio"
	"encoding/binary"
	"errors"
	"io"
	"math"
)

const (
	// frameHeader is the size of the length prefix.
	frameHeader = 4
	// maxFrameLength is the largest length that the prefix can hold.
	maxFrameLength = 1<<32 - 1
	// firstRead is how much is allocated for a frame before any of its body has arrived.
	firstRead = 64 << 10
	// largeStep is how much of a large frame is read at a time.
	largeStep = 256 << 10
	// maxRetainedBuffer is the largest buffer that is reused for the next frame, so that one large
	// record does not pin memory for the life of the connection.
	maxRetainedBuffer = 1 << 20
)

// FrameReader reads frames. It is not safe for concurrent use.
type FrameReader struct {
	r      io.Reader
	limit  int64
	large  func(size int64) error
	header [frameHeader]byte
	buf    []byte
}

// NewFrameReader returns a FrameReader for r, which should be buffered because each frame takes at
// least two reads. A body longer than limit bytes is a [*FrameError]. A limit of 0 selects the
// protocol's maximum.
func NewFrameReader(r io.Reader, limit int64) *FrameReader {
	f := &FrameReader{r: r}
	f.SetLimit(limit)
	return f
}

// SetLimit changes the limit for subsequent frames, for example once a peer has registered.
func (f *FrameReader) SetLimit(limit int64) {
	if limit <= 0 || limit > maxFrameLength {
		limit = maxFrameLength
	}
	f.limit = min(limit, math.MaxInt) // a longer frame does not fit in a slice on 32-bit platforms
}

// OnLarge sets a function that is called with the memory needed before a buffer of more than 64 KiB
// is allocated, and again before each 256 KiB of the body. Next returns its error.
func (f *FrameReader) OnLarge(large func(size int64) error) { f.large = large }

// Trim drops the buffer if its capacity exceeds most, and returns the remaining capacity.
func (f *FrameReader) Trim(most int) int {
	if cap(f.buf) > most {
		f.buf = nil
	}
	return cap(f.buf)
}

// Next returns the body of the next frame, which may be empty. The body is valid until the next
// call, unless Keep is called. Next returns io.EOF if the stream ends between frames, and
// io.ErrUnexpectedEOF if it ends within one. Memory grows with the data received, not with the
// announced length. After a [*FrameError] the caller may call Skip.
func (f *FrameReader) Next() ([]byte, error) {
	if _, err := io.ReadFull(f.r, f.header[:]); err != nil {
		return nil, err
	}
	length := int64(binary.BigEndian.Uint32(f.header[:]))
	if length > f.limit {
		return nil, &FrameError{Length: length, Limit: f.limit}
	}
	if cap(f.buf) > maxRetainedBuffer && length <= maxRetainedBuffer {
		f.buf = nil
	}
	if int64(cap(f.buf)) < length && length <= firstRead {
		f.buf = make([]byte, 0, max(length, 512))
	}
	if err := f.fill(length); err != nil {
		if errors.Is(err, io.EOF) {
			err = io.ErrUnexpectedEOF
		}
		return nil, err
	}
	return f.buf, nil
}

// Skip discards the body of the frame for which Next returned e.
func (f *FrameReader) Skip(e *FrameError) error {
	_, err := io.CopyN(io.Discard, f.r, e.Length)
	if errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	return err
}

// fill reads length bytes into buf.
func (f *FrameReader) fill(length int64) error {
	buf := f.buf[:0]
	for int64(len(buf)) < length {
		if len(buf) == cap(buf) {
			// Grow by at most the amount received, and never beyond the frame.
			size := min(length, max(firstRead, 2*int64(len(buf))))
			if err := f.notifyLarge(size, int64(len(buf))+size); err != nil {
				return err
			}
			grown := make([]byte, len(buf), size)
			copy(grown, buf)
			buf = grown
		}
		n := min(length, int64(cap(buf)), int64(len(buf))+largeStep)
		if err := f.notifyLarge(length, int64(cap(buf))); err != nil {
			return err
		}
		if _, err := io.ReadFull(f.r, buf[len(buf):n]); err != nil {
			f.buf = buf[:0]
			return err
		}
		buf = buf[:n]
	}
	f.buf = buf
	return nil
}

// FrameBuffered reports whether r has buffered a complete frame, so that Next will not block.
func FrameBuffered(r *bufio.Reader) bool {
	if r.Buffered() < frameHeader {
		return false
	}
	header, err := r.Peek(frameHeader)
	return err == nil && int64(r.Buffered()-frameHeader) >= int64(binary.BigEndian.Uint32(header))
}

// notifyLarge calls the OnLarge function with held if length is large.
func (f *FrameReader) notifyLarge(length, held int64) error {
	if f.large == nil || length <= firstRead {
		return nil
	}
	return f.large(held)
}

// Keep transfers the last frame to the caller. The reader will not overwrite it.
func (f *FrameReader) Keep() { f.buf = nil }

// BeginFrame appends a placeholder for the length prefix. The caller appends the body and then
// calls EndFrame with the previous length of dst.
func BeginFrame(dst []byte) []byte { return append(dst, 0, 0, 0, 0) }

// EndFrame fills in the length of the frame that starts at dst[start] and extends to the end of
// dst. It returns a [*FrameError] if the frame is too long.
func EndFrame(dst []byte, start int) error {
	length := int64(len(dst) - start - frameHeader)
	if length > maxFrameLength {
		return &FrameError{Length: length, Limit: maxFrameLength}
	}
	binary.BigEndian.PutUint32(dst[start:], uint32(length))
	return nil
}
