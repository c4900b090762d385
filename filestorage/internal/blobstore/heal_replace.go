package blobstore

import (
	"context"
	"os"
	"path/filepath"

	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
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
	keepsRest := len(r.bad) > 0 && f.want.is(unsettled) && !r.sizeConfirmed // the sums may cover only the beginning
	for off := f.want.size; off < f.info.Size() && keepsRest && r.writeErr == nil; off += chunkSize {
		b := r.buf[:min(chunkSize, f.info.Size()-off)]
		if _, err := s.disk.ReadAt(ctx, s.opts.ReadTimeout(), f, b, off); err != nil {
			return err
		}
		r.put(ctx, off, b)
	}
	return r.writeErr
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
	if r.kept = result.path; result.err != nil {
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
	if r.temp, f.File, f.info, f.standsIn = nil, temp, info, true; !f.hasRightSize() {
		f.want = nil
	}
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
