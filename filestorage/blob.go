package filestorage

import (
	"bytes"
	"context"
	"io"
	"os"
	"path/filepath"

	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/storage"
)

// A blob is committed with its transaction in these steps:
//
//   1. StoreBlob copies the blob to a file in tmp and fsyncs it. A deferred transaction leaves the
//      fsync to a goroutine, for which Vote waits.
//   2. Vote, which knows the tid, renames the file to its final name and fsyncs the directory before
//      it writes the transaction. A deferred transaction leaves that fsync to the round that writes
//      its status. A finished transaction on disk therefore implies that its blobs are durable.
//   3. Abort, or a failed Vote, removes the file.
//
// In a long run of deferred transactions, the round also syncs and renames the files; see blob_bulk.go.
//
// A crash before the status is durable leaves an orphaned file. It is invisible, because OpenBlob
// also looks up the revision. If the same tid is used again, which can happen in a mirror, the vote
// of that transaction removes the file; see removeOrphan.
//
// Undo hard-links the earlier blob to the name of the new revision. Committed files never change,
// so this is equivalent to the copy that Python makes.

var (
	_ storage.BlobLoader = (*Storage)(nil)
	_ storage.BlobTxn    = blobTxn{}
	_ storage.UndoTxn    = blobTxn{}
)

// OpenBlob opens the blob of a revision for reading. It implements [storage.BlobLoader].
// The returned reader stays valid after the storage is closed or packed.
func (s *Storage) OpenBlob(ctx context.Context, oid storage.OID, serial storage.TID) (io.ReadCloser, error) {
	path, err := s.BlobPath(ctx, oid, serial)
	if err != nil {
		return nil, err
	}
	return s.openBlobFile(ctx, path, oid, serial, false)
}

// BlobFolder returns the directory for the blobs of oid, whether or not it exists. Programs
// that share the blob directory place new blob files there; see [BlobMover]. It returns a
// [*storage.UnsupportedError] if the storage has no blob directory. It corresponds to
// ZODB's FilesystemHelper.getPathForOID.
func (s *Storage) BlobFolder(oid storage.OID) (string, error) {
	if s.blobs == nil {
		return "", &storage.UnsupportedError{Storage: s.path, Capability: "BlobLoader"}
	}
	return filepath.Dir(s.blobs.file(oid, 1)), nil
}

// BlobPath returns the path of the blob file for the revision of oid that transaction serial
// wrote. The caller must not modify the file, and a pack may remove it. BlobPath returns a
// [*storage.NotFoundError] if there is no such blob. It corresponds to ZODB's loadBlob.
func (s *Storage) BlobPath(ctx context.Context, oid storage.OID, serial storage.TID) (string, error) {
	if err := s.enterContext(ctx); err != nil {
		return "", err
	}
	defer s.calls.Done()
	if s.blobs == nil {
		return "", &storage.UnsupportedError{Storage: s.path, Capability: "BlobLoader"}
	}
	// Check the file first, which is cheaper than finding the revision.
	path := s.blobs.file(oid, serial)
	if err := s.findBlobFile(ctx, path); err != nil {
		return "", s.blobError(err, oid, serial)
	}
	found, err := s.hasRevision(ctx, oid, serial)
	if err == nil && !found {
		found, err = s.hasRecord(ctx, oid, serial)
	}
	if isUnreadable(err) { // the blob outlasts its record, which a resync can take from a backup
		var last storage.TID
		last, err = s.LastTID(ctx)
		found = serial <= last
	}
	if err == nil && !found {
		err = &storage.NotFoundError{OID: oid, Serial: serial}
	}
	return path, err
}

// hasRecord reports whether transaction serial is in the log and has a record of oid. A pack keeps
// a record that a later back pointer refers to, but drops it from the object's revision chain. A
// copy of the log still needs its blob.
func (s *Storage) hasRecord(ctx context.Context, oid storage.OID, serial storage.TID) (bool, error) {
	r, err := s.newLogReader(ctx)
	if err != nil {
		return false, err
	}
	defer r.close()
	rec, err := r.findRecord(oid, serial)
	return rec.pos != 0, err
}

// hasRevision reports whether transaction serial is committed and wrote oid.
func (s *Storage) hasRevision(ctx context.Context, oid storage.OID, serial storage.TID) (bool, error) {
	sc := s.scratch()
	defer s.scratches.Put(sc)
	for {
		pos, v, err := s.locate(ctx, oid, sc)
		if err != nil {
			return false, err
		}
		found, err := v.hasRevision(ctx, oid, pos, serial, sc)
		if !v.leave(sc) {
			return found, err
		}
	}
}

func (v *view) hasRevision(ctx context.Context, oid storage.OID, pos int64, serial storage.TID, sc *scratch) (bool, error) {
	for pos != 0 {
		h, _, err := v.recordAt(pos, v.end, oid, sc.buf[:maxRecordHeaderLen])
		if err != nil || h.tid == serial || h.tid < serial && !v.src.order.Load().affects(serial) {
			return err == nil && h.tid == serial, err
		}
		if err := ctx.Err(); err != nil {
			return false, err
		}
		pos = h.prev
	}
	return false, nil
}

// findBlobFile returns the error of looking up path in the blob directory.
func (s *Storage) findBlobFile(ctx context.Context, path string) error {
	_, err := onBlobDisk(ctx, s, func() (os.FileInfo, error) {
		if err := s.blobs.awaitName(path); err != nil {
			return nil, err
		}
		return os.Stat(path)
	}, nil)
	return err
}

// openBlobFile opens the blob at path. ofLog is set for the reader of a log, which opens many.
func (s *Storage) openBlobFile(ctx context.Context, path string, oid storage.OID, serial storage.TID, ofLog bool) (io.ReadCloser, error) {
	timeout := s.readTimeout()
	f, err := onBlobDisk(ctx, s, func() (io.ReadCloser, error) {
		if err := s.blobs.awaitName(path); err != nil {
			return nil, err
		}
		f, err := os.Open(path)
		if err != nil || timeout <= 0 || !ofLog {
			return f, err
		}
		return preload(f), nil
	}, func(late io.ReadCloser) { _ = late.Close() })
	if err != nil {
		return nil, s.blobError(err, oid, serial)
	}
	if _, onDisk := f.(*os.File); onDisk && timeout > 0 {
		return s.blobDisk.Reader(context.Background(), timeout, f), nil // the reader outlives ctx
	}
	return f, nil
}

func (s *Storage) blobError(err error, oid storage.OID, serial storage.TID) error {
	if isMissing(err) {
		return &storage.NotFoundError{OID: oid, Serial: serial}
	}
	return s.ioError("open blob", err)
}

// attachBlob sets rec.OpenBlob if the record has a blob file or is of the blob class. In the second
// case a missing file causes an error when it is opened, so that a copy cannot silently drop the
// blob.
func (s *Storage) attachBlob(ctx context.Context, rec *storage.Record, known *blobFilter) error {
	if s.blobs == nil || rec.Data == nil {
		return nil
	}
	isBlob := pickleref.IsBlob(rec.Data)
	if !isBlob && known != nil {
		if !known.covers(rec.OID) {
			// The call may be abandoned, so it must not change the filter.
			dir, oid := known.dir, rec.OID
			r, err := onBlobDisk(ctx, s, func() (oidRange, error) { return dir.readRange(oid), nil }, nil)
			if err != nil {
				return s.ioError("list blobs", err)
			}
			known.remember(oid, r)
		}
		if known.excludes(rec.OID) {
			return nil
		}
	}
	oid, tid := rec.OID, rec.TID
	path := s.blobs.file(oid, tid)
	if !isBlob {
		if err := s.findBlobFile(ctx, path); err != nil {
			if isMissing(err) && pickleref.MayBeEncodedBlob(rec.Data) {
				err = s.findBlobFile(ctx, filepath.Dir(path)) // see needsBlob
			}
			if isMissing(err) {
				return nil
			}
			if err != nil {
				return s.ioError("stat blob", err)
			}
		}
	}
	rec.OpenBlob = func(ctx context.Context) (io.ReadCloser, error) {
		if err := s.enterContext(ctx); err != nil {
			return nil, err
		}
		defer s.calls.Done()
		return s.openBlobFile(ctx, path, oid, tid, true)
	}
	return nil
}

// needsBlob reports whether a record must have a blob file, given the function that names such
// files. An encoded record hides its class, but only an object that is a blob has its own directory.
func needsBlob(data []byte, oid storage.OID, tid storage.TID, file func(storage.OID, storage.TID) string) bool {
	if !pickleref.MayBeEncodedBlob(data) {
		return pickleref.IsBlob(data)
	}
	dir := filepath.Dir(file(oid, tid))
	_, err := os.Stat(dir)
	return err == nil && dir != filepath.Dir(file(oid+1, tid)) // a caller's layout may be flat
}

// maxPreloaded is the size of the largest blob that preload reads.
const maxPreloaded = 16 << 10

// preload reads and closes a small file, which saves three calls under the guard. It returns any other
// file as it is, and also one that fails, so that its reader gets the error.
func preload(f *os.File) io.ReadCloser {
	info, err := f.Stat()
	if err != nil || !info.Mode().IsRegular() || info.Size() > maxPreloaded {
		return f
	}
	contents := make([]byte, info.Size())
	if _, err := f.ReadAt(contents, 0); err != nil {
		return f
	}
	_ = f.Close() // it was only read
	return io.NopCloser(bytes.NewReader(contents))
}
