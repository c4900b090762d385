package readers

import (
	"errors"
	"io"
)

// Seeking in a blob is only a shortcut. A reader whose Seek fails stays where it was, and its caller skips by reading,
// which also reveals any real fault.

// trySeeker is a reader that can seek only sometimes. As an [io.Seeker], it would mislead a program that tests for one.
type trySeeker interface {
	TrySeek(offset int64, whence int) (int64, error)
}

// Seek calls the TrySeek or Seek method of r, or returns [errors.ErrUnsupported] if there is none.
func Seek(r io.Reader, offset int64, whence int) (int64, error) {
	switch r := r.(type) {
	case trySeeker:
		return r.TrySeek(offset, whence)
	case io.Seeker:
		return r.Seek(offset, whence)
	}
	return 0, errors.ErrUnsupported
}

// Seeker seeks in the blob of a storage. The blob begins where its reader was at the opening, which may be after a header.
type Seeker struct {
	r     io.Reader // nil if it cannot seek
	start int64
}

// NewSeeker returns the Seeker of a blob that has not been read yet.
func NewSeeker(blob io.Reader) Seeker {
	start, err := Seek(blob, 0, io.SeekCurrent)
	if err != nil {
		return Seeker{}
	}
	return Seeker{blob, start}
}

// TrySeek is [Seek] with the offsets of the blob. The target must not be negative.
func (s Seeker) TrySeek(offset int64, whence int) (int64, error) {
	if whence == io.SeekStart {
		offset += s.start
	}
	pos, err := Seek(s.r, offset, whence)
	if err != nil {
		return 0, err
	}
	return pos - s.start, nil
}

// IsQuery reports whether the arguments of [io.Seeker] only ask for the position, as [NewSeeker] does for each blob.
func IsQuery(offset int64, whence int) bool { return offset == 0 && whence == io.SeekCurrent }

// Skip moves r from its start to offset. It returns an error if r is shorter.
func Skip(r io.Reader, offset int64) error {
	if offset == 0 {
		return nil
	}
	size, err := Seek(r, 0, io.SeekEnd)
	switch {
	case err != nil:
		_, err = io.CopyN(io.Discard, r, offset)
	case size < offset:
		err = io.ErrUnexpectedEOF
	default:
		_, err = Seek(r, offset, io.SeekStart)
	}
	return err
}

// Target returns the position that the arguments of [io.Seeker] name, in a reader of size bytes that is at pos.
func Target(pos, size, offset int64, whence int) (int64, error) {
	switch whence {
	case io.SeekStart:
	case io.SeekCurrent:
		offset += pos
	case io.SeekEnd:
		offset += size
	default:
		return 0, errors.New("seek: invalid whence")
	}
	if offset < 0 {
		return 0, errors.New("seek: negative position")
	}
	return offset, nil
}

// Section reads a part of a file, and can close the file.
type Section struct {
	*io.SectionReader
	io.Closer
}
