package readers

import (
	"errors"
	"io"
)

// Seeking in a blob is only a shortcut. A reader whose Seek fails stays where it was, and its caller skips by reading,
// which also reveals any real fault.

// Seek calls the Seek method of r, or returns [errors.ErrUnsupported] if there is none.
func Seek(r io.Reader, offset int64, whence int) (int64, error) {
	if seeker, ok := r.(io.Seeker); ok {
		return seeker.Seek(offset, whence)
	}
	return 0, errors.ErrUnsupported
}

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
