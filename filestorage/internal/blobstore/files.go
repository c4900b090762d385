package blobstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"

	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// fillWorkers is the number of added blobs that wait for the disk at a time.
const fillWorkers = 16

// Files reads and adds the blobs of a storage without opening it, so its log may be lost, or in use by a server. It is
// not safe for concurrent use.
type Files struct {
	s     *Store
	table *table // nil unless the caller is the only user of the storage
	syncs errgroup.Group
}

// OpenFiles opens the blob directory of dataFile. For ignoreSums, see [Options].
func OpenFiles(ctx context.Context, dataFile, dir string, ignoreSums bool) (*Files, error) {
	s, err := Open(ctx, dir, Options{
		DataFile:    dataFile,
		ReadOnly:    true,
		Sync:        true,
		IgnoreSums:  ignoreSums,
		Log:         slog.New(slog.DiscardHandler),
		ReadTimeout: diskguard.NoTimeout,
		IOError:     func(op string, err error) error { return fmt.Errorf("%s: %w", op, err) },
	})
	if err != nil {
		return nil, err
	}
	f := &Files{s: s}
	f.syncs.SetLimit(fillWorkers)
	return f, nil
}

// Own declares that no server uses the storage, so that Add records sums, and replaces damaged files.
func (f *Files) Own() { f.table = openTable(f.s.opts.DataFile, true, func(error) {}) }

// OpenBlob opens a blob as a copy does, so a damaged one ends with a [*heal.DamagedBlobError].
func (f *Files) OpenBlob(ctx context.Context, oid storage.OID, tid storage.TID) (io.ReadCloser, error) {
	return f.s.Open(heal.ForCopy(ctx), oid, tid)
}

// expected returns the sums that a blob must satisfy, or nil.
func (f *Files) expected(name Name) *sums {
	if sum := f.s.sumsBeside(name); !f.s.opts.IgnoreSums && !sum.is(unconfirmed) {
		return sum
	}
	return nil
}

// HasSums reports whether Add can recognize the right contents of a blob.
func (f *Files) HasSums(oid storage.OID, tid storage.TID) bool {
	return f.expected(Name{oid, tid}) != nil
}

// examine reads a blob if it has sums, and returns those that a link to it must get. f may be nil.
func (f *Files) examine(ctx context.Context, name Name) (*sums, error) {
	if f == nil || f.s.opts.IgnoreSums || f.s.sumsBeside(name) == nil {
		return nil, nil
	}
	blob, err := f.OpenBlob(ctx, name.OID, name.TID)
	if err != nil {
		return nil, err
	}
	defer blob.Close() // only read
	buf, sum := f.s.buffers.get(bufferSize), new(sums)
	defer f.s.buffers.put(buf)
	for {
		n, err := blob.Read(*buf)
		switch sum.add((*buf)[:n]); {
		case err == io.EOF:
			return sum, nil
		case heal.DamageOf(err) != nil:
			return sum, sum.inherit(heal.DamageOf(err))
		case err != nil || ctx.Err() != nil:
			return nil, cmp.Or(err, ctx.Err())
		}
	}
}

// IsDamaged reports whether a blob fails its sums. f may be nil.
func (f *Files) IsDamaged(ctx context.Context, name Name) (bool, error) {
	sum, err := f.examine(ctx, name)
	return sum != nil && sum.damaged != nil, err
}

// Add stores a blob that is missing or damaged, unless the contents fail its recorded sums. It takes damaged contents only
// in place of none, and if it can record their sums. The file appears atomically, and is durable after Flush.
func (f *Files) Add(ctx context.Context, oid storage.OID, tid storage.TID, blob io.Reader) (added, damaged bool, _ error) {
	s, d, name := f.s, f.s.dir, Name{oid, tid}
	if err := d.makeDir(d.temp(), d.mode()); err != nil {
		return false, false, err
	}
	temp, err := os.CreateTemp(d.temp(), "restore-*.tmp") // a server removes files with its own prefix
	if err != nil {
		return false, false, err
	}
	sum := new(sums)
	want := f.expected(name)
	path := d.file(oid, tid)
	end := &lastError{Reader: blob}
	if err = s.copyBlob(ctx, oid, temp, end, sum); err == nil {
		err = s.protectBlob(oid, temp)
	}
	damaged = heal.DamageOf(end.err) != nil
	isOther, isUseless := want != nil && !want.equal(sum), damaged && (f.table == nil || osfile.Exists(path))
	if err != nil || isOther || isUseless {
		return false, false, errors.Join(err, temp.Close(), os.Remove(temp.Name()))
	}
	f.syncs.Go(func() error {
		err := errors.Join(temp.Sync(), temp.Close())
		if err != nil || f.table == nil && osfile.Exists(path) {
			return errors.Join(err, os.Remove(temp.Name()))
		}
		if f.table != nil { // first, so that no crash leaves damage without its sums
			f.table.free(name.lost())
			f.table.record(name, sum)
			f.table.syncDamage()
		}
		return cmp.Or(d.place(oid, false, func() error { return os.Rename(temp.Name(), path) }), osfile.SyncParent(path))
	})
	return true, damaged, nil
}

// lastError remembers how a reader has ended.
type lastError struct {
	io.Reader
	err error
}

func (r *lastError) Read(p []byte) (n int, _ error) {
	n, r.err = r.Reader.Read(p)
	return n, r.err
}

// Flush waits until the added blobs are durable.
func (f *Files) Flush() error { return f.syncs.Wait() }

// Close flushes, and releases the directory. f may be nil.
func (f *Files) Close() error {
	if f == nil {
		return nil
	}
	err := f.Flush()
	f.s.Wait()
	if f.table != nil {
		f.table.close()
	}
	return err
}

// CopySums gives the log at path, a copy of the store's, the sums of the blobs. s may be nil or closed.
func (s *Store) CopySums(path string) error {
	if s == nil {
		return nil
	}
	own := s.dir.table
	own.mu.Lock()
	defer own.mu.Unlock()
	if f := own.f.Load(); f != nil { // it may have been deleted with the log
		return copyTable(f, own.size, path)
	}
	return CopySums(own.dataFile, path)
}

// CopySums gives the log at path the sums of the blobs that lie beside dataFile, if there are any.
func CopySums(dataFile, path string) error {
	f, info, err := openRegular(dataFile+blobdir.SumsSuffix, os.O_RDONLY)
	if err != nil {
		return ignoreMissing(err)
	}
	defer f.Close() // only read
	return copyTable(f, info.Size(), path)
}

func copyTable(from *os.File, size int64, dataFile string) error {
	t := &table{dataFile: dataFile, durable: true, warn: func(error) {}, syncFile: osfile.Datasync}
	defer t.close()
	return t.copyLocked(from, size)
}
