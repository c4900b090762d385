package readers

import (
	"cmp"
	"errors"
	"io"
	"slices"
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
// the data ends prematurely, or fails the sums that [WithSums] has given it, because such a blob must not be committed.
type Spooled struct {
	Bytes  *io.SectionReader
	Offset int64 // the number of bytes read so far

	seen Sums // of those bytes, if Bytes has sums
}

var errChanged = errors.New("the temporary file has changed since it was written")

// Read implements [io.Reader].
func (r *Spooled) Read(p []byte) (int, error) {
	left := r.Bytes.Size() - r.Offset
	if left == 0 {
		return 0, cmp.Or(r.verify(nil), io.EOF)
	}
	n, err := r.Bytes.ReadAt(p[:min(int64(len(p)), left)], r.Offset)
	r.Offset += int64(n)
	if err := r.verify(p[:n]); err != nil {
		return 0, err
	}
	if err != nil && n < len(p) && r.Offset < r.Bytes.Size() {
		if err == io.EOF { // the caller would take it for the regular end
			err = io.ErrUnexpectedEOF
		}
		return n, &SpoolError{err}
	}
	return n, nil
}

// verify takes the bytes that have just been read, and compares the sums at the end of the blob.
func (r *Spooled) verify(read []byte) error {
	want := SumsOf(r.Bytes)
	if want == nil {
		return nil
	}
	r.seen.Add(read)
	if r.Offset == want.Size && !slices.Equal(r.seen.CRCs, want.CRCs) {
		return &SpoolError{errChanged}
	}
	return nil
}
