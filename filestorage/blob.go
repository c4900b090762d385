package filestorage

import (
	"context"
	"io"
	"path/filepath"

	"github.com/zeoraid/raidstorage/filestorage/internal/blobstore"
	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/indexsaver"
	"github.com/zeoraid/raidstorage/filestorage/internal/vfs"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/storage"
)

// Package blobstore owns the blob files. The blob*.go files here decide what depends on the log.

var (
	_ storage.BlobLoader = (*Storage)(nil)
	_ storage.BlobTxn    = blobTxn{}
	_ storage.UndoTxn    = blobTxn{}
)

// openBlobs opens the blob directory. hasHistory means that the log has transactions.
func (s *Storage) openBlobs(ctx context.Context, dir string, hasHistory bool) (err error) {
	// Without block sums, the opening after a crash would distrust the sums of the blobs (rule Q10). A mirror's backend
	// saves them periodically, so its opening does not wait for those of a large log.
	if (!hasHistory || s.peers == nil) && !s.readOnly && !osfile.Exists(s.path+indexsaver.SumsSuffix) {
		s.trySaveSums()
	}
	s.blobs, err = blobstore.Open(ctx, dir, blobstore.Options{
		DataFile: s.path, ReadOnly: s.readOnly, Sync: s.sync, HasHistory: hasHistory, SetAside: s.setAside, IgnoreSums: s.foreignSums,
		Peers: openargs.Of(ctx).Peers, Log: s.log, ReadTimeout: openargs.Of(ctx).ReadTimeout, IOError: s.ioError, Fail: s.queue.Fail,
		ReadErrors: &vfs.ReadErrors{Log: s.log, Peers: s.peers}, Disks: s.data.Disks,
		Unchecked: s.peers == nil && s.onDamage != nil, // a mirror has withheld its peers
	})
	if disk, ok := s.peers.(heal.TestDisk); ok && err == nil {
		s.blobs.Hooks().SetReadAt(disk.ReadAt)
	}
	return err
}

// OpenBlob opens the blob of a revision for reading. It implements [storage.BlobLoader].
// The returned reader stays valid after the storage is closed or packed. If the file fails its checksum in
// Data.fs.blobsums and cannot be repaired, the opening or a read returns a [*storage.UnavailableError].
func (s *Storage) OpenBlob(ctx context.Context, oid storage.OID, serial storage.TID) (io.ReadCloser, error) {
	if serial == heal.SampleTID && s.blobs != nil {
		return heal.OpenSample(), nil
	}
	if heal.IsSetAside(ctx) && s.blobs != nil {
		if err := s.enterContext(ctx); err != nil {
			return nil, err
		}
		defer s.calls.Done()
		return s.blobs.OpenSetAside(ctx, blobstore.Name{OID: oid, TID: serial})
	}
	if err := s.findBlob(ctx, oid, serial); err != nil {
		return nil, err
	}
	return s.blobs.Open(ctx, oid, serial)
}

// BlobFolder returns the directory for the blobs of oid, whether or not it exists. Programs
// that share the blob directory place new blob files there; see [BlobMover]. It returns a
// [*storage.UnsupportedError] if the storage has no blob directory. It corresponds to
// ZODB's FilesystemHelper.getPathForOID.
func (s *Storage) BlobFolder(oid storage.OID) (string, error) {
	if s.blobs == nil {
		return "", &storage.UnsupportedError{Storage: s.path, Capability: "BlobLoader"}
	}
	return filepath.Dir(s.blobs.Path(oid, 1)), nil
}

// BlobPath returns the path of the blob file for the revision of oid that transaction serial
// wrote. The caller must not modify the file, and a pack may remove it. BlobPath returns a
// [*storage.NotFoundError] if there is no such blob, and checks the file as [Storage.OpenBlob] does.
// It corresponds to ZODB's loadBlob.
func (s *Storage) BlobPath(ctx context.Context, oid storage.OID, serial storage.TID) (string, error) {
	err := s.findBlob(ctx, oid, serial)
	if err == nil {
		err = s.blobs.Verify(ctx, oid, serial)
	}
	if err != nil {
		return "", err
	}
	return s.blobs.Path(oid, serial), nil
}

// findBlob returns an error unless the revision is committed and has a blob file.
func (s *Storage) findBlob(ctx context.Context, oid storage.OID, serial storage.TID) error {
	if err := s.enterContext(ctx); err != nil {
		return err
	}
	defer s.calls.Done()
	if s.blobs == nil {
		return &storage.UnsupportedError{Storage: s.path, Capability: "BlobLoader"}
	}
	// Check the file first, which is cheaper than finding the revision.
	if err := s.blobs.Find(ctx, oid, serial); err != nil {
		return err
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
	return err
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
	return rec.Pos != 0, err
}

// hasRevision reports whether transaction serial is committed and wrote oid.
func (s *Storage) hasRevision(ctx context.Context, oid storage.OID, serial storage.TID) (bool, error) {
	sc := s.scratches.get()
	defer s.scratches.Put(sc)
	for {
		pos, v, err := s.locate(ctx, oid, sc)
		if err != nil {
			return false, err
		}
		h, err := v.recordOf(ctx, oid, pos, serial, sc.buf[:datafs.MaxRecordHeaderLen])
		if !v.leave(sc) {
			return h.Pos != 0, err
		}
	}
}

// attachBlob sets rec.OpenBlob if the record has a blob file or is of the blob class. In the second
// case a missing file causes an error when it is opened, so that a copy cannot silently drop the
// blob.
func (s *Storage) attachBlob(ctx context.Context, rec *storage.Record, known *blobstore.Filter) error {
	if s.blobs == nil || rec.Data == nil {
		return nil
	}
	oid, tid := rec.OID, rec.TID
	if has, err := s.blobs.Expects(ctx, oid, tid, rec.Data, known); !has {
		return err
	}
	rec.OpenBlob = func(ctx context.Context) (io.ReadCloser, error) {
		if err := s.enterContext(ctx); err != nil {
			return nil, err
		}
		defer s.calls.Done()
		return s.blobs.Open(ctx, oid, tid)
	}
	return nil
}
