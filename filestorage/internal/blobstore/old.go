package blobstore

import (
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// BlobDir.old has a link to every blob that was in use at the last pack, and so outlasts the removal or replacement of
// its file. This file makes it a source for repairs, and keeps the next pack from deleting a last copy.

// SaveOldSums gives the log at path, which a pack has replaced, a copy of the table. Commits continue, because they only
// write the slots of later blobs.
func (s *Store) SaveOldSums(path string) error {
	own := s.dir.table
	own.report(own.maintain())
	f, info, err := openRegular(own.path(), os.O_RDONLY)
	if err != nil {
		return ignoreMissing(err)
	}
	defer f.Close() // only read
	t := &table{dataFile: path, durable: own.durable, warn: func(error) {}, syncFile: osfile.Datasync}
	defer t.close()
	return t.copyLocked(f, info.Size())
}

// OpenSetAside opens a copy of a blob from BlobDir.old or a saved log that satisfies the blob's sums. Without sums, only
// BlobDir.old counts, because a saved log may have other contents under the same name.
func (s *Store) OpenSetAside(ctx context.Context, name Name) (io.ReadCloser, error) {
	for i, dir := range append([]string{s.dir.old().path}, s.SavedDirs(name.TID)...) {
		switch f, err := s.openIntactIn(ctx, dir, name); {
		case err != nil:
			return nil, err
		case f == nil:
		case f.want != nil || i == 0:
			return s.newReader(ctx, f), nil
		default:
			s.release(f.File)
		}
	}
	return nil, &storage.NotFoundError{OID: name.OID, Serial: name.TID}
}

// openIntactIn opens the file of a blob in dir. It returns nil if that is missing, unreadable, or fails the blob's sums.
func (s *Store) openIntactIn(ctx context.Context, dir string, name Name) (*summedFile, error) {
	f, err := onDisk(ctx, s, func() (*summedFile, error) {
		path, info := blobdir.Find([]string{dir}, name.OID, name.TID)
		if info == nil || s.opts.ReadOnly {
			return nil, os.ErrNotExist
		}
		file, err := osfile.OpenRegular(path, os.O_RDONLY, 0)
		return &summedFile{File: file, name: name, info: info, want: s.dir.table.get(name)}, err
	}, func(late *summedFile) { _ = late.Close() })
	if err == nil {
		var found scanned
		if found, err = s.scan(ctx, f); err == nil && !found.readError && len(found.bad) == 0 && f.hasRightSize() {
			return f, nil
		}
		s.release(f.File)
	}
	if err == nil || isMissing(err) || osfile.IsFaultOfFile(err) {
		return nil, nil
	}
	return nil, s.opts.IOError("read an old blob", err)
}

// ownSetAside and theirSetAside are the files that a backend has set aside, as sources.
type (
	ownSetAside   struct{ s *Store }
	theirSetAside struct{ heal.Source }
)

func (ownSetAside) Name() string     { return "its own old files" }
func (t theirSetAside) Name() string { return "the old files of " + t.Source.Name() }

func (o ownSetAside) OpenBlob(ctx context.Context, oid storage.OID, tid storage.TID) (io.ReadCloser, error) {
	return o.s.OpenSetAside(ctx, Name{oid, tid})
}

// searchSetAside takes the chunks that search has left missing from the files that the backends have set aside. Like
// a backup, those have no say in whether the file was replaced on purpose.
func (r *rebuild) searchSetAside(ctx context.Context) {
	ctx = heal.WithMode(ctx, heal.SetAside)
	try := func(source blobSource) (found bool) {
		_, _ = r.fetch(ctx, source) // search has noted the unreachable backends
		return len(r.missing) == 0
	}
	if len(r.missing) == 0 || r.disputed || try(ownSetAside{r.s}) {
		return
	}
	for source, err := range r.s.opts.Peers.Sources(ctx) {
		if err == nil && !heal.IsArchive(source) && try(theirSetAside{source}) {
			return
		}
	}
}

// rescueOld durably takes from BlobDir.old what the blobs of the log have lost. It costs two lookups for each blob that is
// still the same file in both directories.
func (s *Store) rescueOld(ctx context.Context, inLog func(Name) (bool, error), interrupted func() error) (err error) {
	old, before := s.dir.old().path, s.repairs.Load()
	blobdir.Walk(old, func(found blobdir.Name) bool {
		deadline.Report(ctx)
		name := Name(found)
		path, info := blobdir.Find([]string{old}, name.OID, name.TID)
		live, missing := os.Stat(s.Path(name.OID, name.TID))
		if err = interrupted(); err != nil || info == nil || missing == nil && os.SameFile(info, live) {
			return err == nil
		}
		var needed bool
		if needed, err = inLog(name); !needed || err != nil {
			return err == nil
		}
		if isMissing(missing) {
			err = s.reinstate(ctx, name, path)
		} else {
			err = s.keepIfBetter(ctx, name)
		}
		if err != nil {
			err = s.opts.IOError("pack: rescue "+path, err)
		}
		return err == nil
	})
	if n := s.repairs.Load() - before; n > 0 {
		s.opts.Log.Warn("restored missing blobs from before the previous pack", "backend", s.opts.DataFile, "blobs", n)
		err = errors.Join(err, s.dir.syncDeferred())
	}
	return err
}

// reinstate makes the file at path a missing blob again. The blob keeps its sums, so a read notices if the file is wrong.
// Without sums, the file is only the last resort.
func (s *Store) reinstate(ctx context.Context, name Name, path string) error {
	d, final := s.dir, s.Path(name.OID, name.TID)
	if err := d.awaitName(final); err != nil || !s.HasSums(name) && s.isOnPeer(ctx, name) {
		return err
	}
	s.replacing.Lock()
	defer s.replacing.Unlock()
	if stamp, err := d.stamp(final); stamp != "" || err != nil {
		return err
	}
	if err := d.place(name.OID, true, func() error { return d.link(osfile.RealPath(path), final) }); err != nil {
		return err
	}
	d.syncLater(filepath.Dir(final))
	s.repairs.Add(1)
	return nil
}

// HasSums reports whether a writable store has sums for a blob, whose file may be missing.
func (s *Store) HasSums(name Name) bool { return s.dir.table.get(name) != nil }

// isOnPeer reports whether an in-sync backend has a blob, and finds it intact.
func (s *Store) isOnPeer(ctx context.Context, name Name) bool {
	if !s.hasPeers() {
		return false
	}
	for source, err := range s.opts.Peers.Sources(ctx) {
		if err != nil || !heal.IsInSync(source) {
			continue
		}
		if blob, err := source.OpenBlob(heal.WithMode(ctx, heal.Strict), name.OID, name.TID); err == nil {
			if _, err = io.Copy(io.Discard, deadline.ProgressReader(ctx, blob)); cmp.Or(err, blob.Close()) == nil {
				return true
			}
		}
	}
	return false
}

// keepIfBetter repairs a blob whose file was replaced. If it stays damaged, its intact file from BlobDir.old is kept with
// those that repairs have replaced.
func (s *Store) keepIfBetter(ctx context.Context, name Name) error {
	if s.Verify(heal.WithMode(ctx, heal.Copying), name.OID, name.TID) == nil {
		return nil
	}
	f, err := s.openIntactIn(ctx, s.dir.old().path, name)
	if f == nil {
		return err
	}
	defer s.release(f.File)
	kept, err := s.keep(name, f.Name())
	if err == nil {
		s.opts.Log.Warn("kept the intact copy of a damaged blob",
			"backend", s.opts.DataFile, "oid", name.OID, "tid", name.TID, "kept", kept)
	}
	return err
}
