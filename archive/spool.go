package archive

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"os"

	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/portablefs"
	"github.com/zeoraid/raidstorage/internal/disk/tempdir"
)

// spoolMemory is the most that a spool keeps in memory. An ordinary segment fits.
const spoolMemory = 64 << 20

// spool is a buffer that moves to a temporary file when it grows large.
type spool struct {
	dir       string
	mem       []byte
	file      *os.File
	encrypted *tempdir.Encrypted // reads and writes file
	size      int64
}

// tempFileError marks the failure of a temporary file. The result never matches [fs.ErrNotExist],
// which in this package means that the store lacks an object (rule D5).
func tempFileError(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		err = errors.New(err.Error())
	}
	return &readers.SpoolError{Err: err}
}

func (s *spool) Write(p []byte) (n int, err error) {
	if s.file == nil && s.size+int64(len(p)) > spoolMemory {
		if s.file, err = portablefs.CreateTemp(s.dir, "archive-spool-"); err != nil {
			return 0, tempFileError(err)
		}
		os.Remove(s.file.Name()) // a crash leaves nothing behind
		s.encrypted = tempdir.Encrypt(s.file)
		_, err = s.encrypted.WriteAt(s.mem, 0)
		s.mem = nil
	}
	if s.file == nil {
		s.mem = append(s.mem, p...)
	} else if err == nil {
		_, err = s.encrypted.WriteAt(p, s.size)
	}
	if err != nil {
		return 0, tempFileError(err)
	}
	s.size += int64(len(p))
	return len(p), nil
}

// slice returns n bytes at offset, which must be within the spool. They stay valid after close.
func (s *spool) slice(offset, n int64) ([]byte, error) {
	if s.file == nil {
		return s.mem[offset : offset+n : offset+n], nil
	}
	b := make([]byte, n)
	if err := osfile.ReadFull(s.encrypted, b, offset); err != nil {
		return nil, tempFileError(err)
	}
	return b, nil
}

func (s *spool) reader() io.Reader {
	if s.file == nil {
		return bytes.NewReader(s.mem)
	}
	return &readers.Spooled{Bytes: io.NewSectionReader(s.encrypted, 0, s.size)}
}

func (s *spool) close() {
	if s.file != nil {
		s.file.Close()
	}
}
