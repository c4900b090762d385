package raidstorage

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/zeoraid/raidstorage/internal/portablefs"
	"github.com/zeoraid/raidstorage/internal/spoolio"
)

// blobSpool holds a blob in a temporary file, to be read several times at once.
type blobSpool struct {
	file   *os.File // nil: it belongs to somebody else
	bytes  *io.SectionReader
	copies *blobCopies // nil: no backend has one yet
}

// spoolStep is how much of a blob is copied before its context is asked again. It is more than a
// buffer, as the system copies between files by itself.
const spoolStep = 1 << 20

func newBlobSpool(ctx context.Context, dir string, blob io.Reader) (*blobSpool, error) {
	f, err := tempFile(dir)
	if err != nil {
		return nil, err
	}
	var n int64
	for err == nil {
		if err = ctx.Err(); err == nil {
			var more int64
			more, err = io.CopyN(f, blob, spoolStep)
			n += more
		}
	}
	if err != io.EOF {
		return nil, errors.Join(fmt.Errorf("spool blob: %w", err), f.Close())
	}
	return &blobSpool{file: f, bytes: io.NewSectionReader(f, 0, n)}, nil
}

// openBlobSpool is a spool of the file at path.
func openBlobSpool(path string) (*blobSpool, error) {
	info, err := os.Lstat(path)
	if err != nil {
		return nil, err
	}
	if !info.Mode().IsRegular() { // to open another may wait
		return nil, &InvalidError{Op: "move blob", Reason: path + " is not a regular file"}
	}
	f, err := portablefs.Open(path)
	if err != nil {
		return nil, err
	}
	if info, err = f.Stat(); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return &blobSpool{file: f, bytes: io.NewSectionReader(f, 0, info.Size())}, nil
}

// close gives back what belongs to the spool.
func (b *blobSpool) close() error {
	if b.file == nil {
		return nil
	}
	b.copies.release()
	return b.file.Close()
}

// openFor returns the blob for a transaction of s.
func (b *blobSpool) openFor(ctx context.Context, s *session) (io.ReadCloser, error) {
	if taken := b.copies.at(s); taken != nil {
		if blob, err := taken.Open(ctx); err == nil { // else it is copied once more
			return blob, nil
		}
	}
	return io.NopCloser(&spoolio.Reader{Bytes: b.bytes}), nil
}
