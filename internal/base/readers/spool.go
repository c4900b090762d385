package readers

import (
	"errors"
	"io"
	"syscall"
)

// SpoolError reports a failure to create, write or read a temporary file. It is not the fault of any
// backend or archive.
type SpoolError struct{ Err error }

func (e *SpoolError) Error() string { return "spool: " + e.Err.Error() }
func (e *SpoolError) Unwrap() error { return e.Err }

// IsLocal reports whether err is a failure of this process rather than of the storage that returned
// it: a spool has failed, or there are no file descriptors left. The errors of other hosts arrive
// as text, and never match.
func IsLocal(err error) bool {
	_, spool := errors.AsType[*SpoolError](err)
	return spool || errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE)
}

// Retained is a blob whose Bytes stay readable until the transaction that stores it has voted. A
// storage that sends blobs with the vote needs no copy of it.
type Retained struct{ Spooled }

// Close implements [io.Closer].
func (*Retained) Close() error { return nil }

// Spooled reads Bytes from the start, independently of other readers. It returns an [*SpoolError] if
// the data ends prematurely, because a truncated blob must not be committed.
type Spooled struct {
	Bytes  *io.SectionReader
	Offset int64 // the number of bytes read so far
}

// Read implements [io.Reader].
func (r *Spooled) Read(p []byte) (int, error) {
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
		return n, &SpoolError{err}
	}
	return n, nil
}
