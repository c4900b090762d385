package blobstore

import (
	"cmp"
	"context"
	"io"
	"os"
	"path/filepath"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/replica/blobshape"
)

// This file writes the result of a repair; heal.go decides what becomes of it.

// chunksPerSync keeps each fsync of a repair well within the read timeout.
const chunksPerSync = 16

// put writes a chunk of the replacement.
func (r *rebuild) put(ctx context.Context, off int64, b []byte) {
	s, oid := r.s, r.f.name.OID
	if r.temp == nil && r.writeErr == nil {
		r.temp, r.writeErr = diskguard.Call(ctx, s.disk, s.opts.ReadTimeout(), func() (*os.File, error) { return s.createBlob(ctx, oid, false) }, s.discardTemp)
	}
	if r.writeErr != nil {
		return
	}
	_, r.writeErr = s.disk.WriteAt(ctx, s.opts.ReadTimeout(), r.temp, b, off)
	if r.written++; r.writeErr == nil && r.written%chunksPerSync == 0 {
		r.writeErr = s.write(ctx, func() error { return s.syncContents(oid, r.temp) })
	}
}

// complete adds the intact chunks of the file to the replacement.
func (r *rebuild) complete(ctx context.Context) error {
	s, f := r.s, r.f
	if f.want.size == 0 {
		r.put(ctx, 0, nil)
	}
	for i := 0; i < len(f.want.crcs) && r.writeErr == nil; i++ {
		if r.bad[i] {
			continue
		}
		b, err := s.readChunk(ctx, f.File, r.buf, i, f.direct)
		if err != nil && !osfile.IsBadSector(err) {
			return err
		}
		if !f.want.matches(i, b) {
			return errChanged
		}
		r.put(ctx, int64(i)*chunkSize, b[:f.want.chunkLen(i)])
	}
	return r.writeErr
}

// difference compares the file with the complete replacement. A file with a bad sector has no shape.
func (r *rebuild) difference(ctx context.Context) (d blobshape.Difference, err error) {
	d = blobshape.Difference{Known: r.f.want.size, Size: r.f.info.Size()}
	switch {
	case r.readError:
	case r.f.hasRightSize():
		d.Shape = blobshape.Flipped
	default:
		d.Shape, err = blobshape.Of(r.chunksOf(ctx, r.temp, false), r.chunksOf(ctx, r.f.File, r.f.direct))
	}
	return d, err
}

func (r *rebuild) chunksOf(ctx context.Context, f *os.File, direct bool) io.Reader {
	buf := osfile.AlignedBuffer(chunkSize) // an abandoned read keeps it
	return &chunkReader{read: func(i int) ([]byte, error) {
		deadline.Report(ctx)
		return r.s.readChunk(ctx, f, buf, i, direct)
	}}
}

// chunkReader reads a file of which read returns one chunk at a time.
type chunkReader struct {
	read func(i int) ([]byte, error)
	next int
	rest []byte
}

// Read implements io.Reader.
func (c *chunkReader) Read(p []byte) (_ int, err error) {
	if len(c.rest) == 0 {
		if c.rest, err = c.read(c.next); len(c.rest) == 0 || err != nil {
			return 0, cmp.Or(err, io.EOF)
		}
		c.next++
	}
	n := copy(p, c.rest)
	c.rest = c.rest[n:]
	return n, nil
}

// replace puts the complete replacement in the place of the file. If the file cannot be kept, replace changes
// nothing, and returns the cause as notKept.
func (r *rebuild) replace(ctx context.Context) (notKept, err error) {
	s, f := r.s, r.f
	if err := s.write(ctx, func() error { return s.syncBlob(f.name.OID, r.temp) }); err != nil {
		return nil, err
	}
	var result struct { // which an abandoned call still writes
		path string
		err  error
	}
	onlyUnreadable := !r.wrongData && f.hasRightSize()
	err = s.ifUnchanged(ctx, f, func() error {
		if !onlyUnreadable {
			if result.path, result.err = s.keep(f.name, f.Name()); result.err != nil {
				return nil
			}
		}
		return s.dir.move(r.temp.Name(), f.Name())
	})
	if err != nil {
		return nil, err
	}
	r.kept = result.path
	if result.err != nil {
		return result.err, nil
	}
	return nil, s.write(ctx, func() error {
		s.dir.table.free(f.name.lost())
		return ignoreMissing(s.dir.syncDir(filepath.Dir(f.Name())))
	})
}

// standIn gives the reader the complete replacement instead of the file. Its results are those of examine.
func (r *rebuild) standIn(ctx context.Context) (usable bool, _ error) {
	s, f, temp := r.s, r.f, r.temp
	info, err := onDisk(ctx, s, func() (os.FileInfo, error) {
		defer s.removeTempBlob(temp.Name())
		return temp.Stat()
	}, nil)
	if err != nil {
		return false, s.opts.IOError("read blob", err)
	}
	s.release(f.File)
	r.temp = nil
	f.File = temp
	f.info = info
	f.standsIn = true
	return true, nil
}

func (r *rebuild) discard() {
	if r.temp != nil {
		_ = r.s.disk.Release(func() error { r.s.discardTemp(r.temp); return nil })
	}
}

func (s *Store) discardTemp(f *os.File) {
	_ = f.Close() // it was synced, or is not used
	s.removeTempBlob(f.Name())
}
