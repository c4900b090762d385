// Package spoolio reads data that a mirror has spooled, and marks the errors of doing so, which
// must not count against the backend that was consuming the data.
package spoolio

import "io"

// Error reports a failure to write or read a spool. It is not the fault of any backend.
type Error struct{ Err error }

func (e *Error) Error() string { return "spool: " + e.Err.Error() }
func (e *Error) Unwrap() error { return e.Err }

// Reader reads Bytes from the start, independently of other readers. It returns an [*Error] if
// the data ends prematurely, because a truncated blob must not be committed.
type Reader struct {
	Bytes  *io.SectionReader
	Offset int64 // the number of bytes read so far
}

// Read implements [io.Reader].
func (r *Reader) Read(p []byte) (int, error) {
	left := r.Bytes.Size() - r.Offset
	if left == 0 {
		return 0, io.EOF
	}
	n, err := r.Bytes.ReadAt(p[:min(int64(len(p)), left)], r.Offset)
	r.Offset += int64(n)
	if err != nil && n < len(p) && r.Offset < r.Bytes.Size() {
		if err == io.EOF { // the caller would take it for the regular end
			err = io.ErrUnexpectedEOF
		}
		return n, &Error{err}
	}
	return n, nil
}
