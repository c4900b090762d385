package filestorage

import (
	"bufio"
	"context"
	"encoding/hex"
	"errors"
	"io"
	"math"
	"os"

	"github.com/zeoraid/raidstorage/filestorage/internal/blobstore"
	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/indexsaver"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/savedlog"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
)

// TruncateAfter removes the transactions after tid. It implements [storage.Truncater]. The
// removed transactions are saved in a separate FileStorage, Data.fs.tr0 or the next free
// number, which can be opened, iterated and restored from. Saved records that reuse data of
// retained transactions receive their own copy of the data. The blobs of the removed
// transactions are moved to a blob directory next to that file, such as Data.fs.tr0.blobs.
// If the blobs are on another file system, that is a symbolic link to a directory there. While
// another storage has the blob directory open, they also stay in place.
// Data.fs.tr0.note identifies the last retained transaction, so that zeoraid can restore the
// whole history.
func (s *Storage) TruncateAfter(ctx context.Context, tid, last storage.TID) error {
	if err := s.enter(); err != nil {
		return err
	}
	defer s.calls.Done()
	if err := s.queue.LockDrained(ctx); err != nil {
		return err
	}
	defer s.queue.Unlock()
	s.mu.RLock()
	err, now := s.writableLocked(), s.last
	s.mu.RUnlock()
	switch {
	case err != nil:
		return err
	case now != last:
		return &storage.TIDOrderError{TID: last, Last: now}
	case tid >= last:
		return nil
	}
	r, err := s.newLogReader(ctx)
	if err != nil {
		return err
	}
	defer r.close()
	pos, err := r.find(tid + 1)
	if tid == 0 && errtype.Is[*logfile.BlockError](err) {
		pos, err = datafs.MagicLen, nil
	}
	if err == nil && r.check != nil && pos < r.check.end {
		if err = r.continueCheck(wholeCheck); err == nil {
			pos, err = r.find(tid + 1)
		}
	}
	if err != nil {
		return err
	}
	note, err := s.noteBefore(r, pos)
	if err != nil {
		return err
	}
	kept, blobs, err := s.backUpTransactions(ctx, tid+1, s.suspectsFrom(ctx, pos), note)
	if pos == datafs.MagicLen && errtype.Is[*logfile.BlockError](err) {
		kept, blobs, err = s.backUpFile(ctx)
	}
	if err != nil {
		return err
	}
	s.blobs.FindSaved()
	s.log.Warn("truncating transactions", "backend", s.path, "tid", tid, "last", last, "kept", kept)
	if err := s.truncateAt(r, pos); err != nil {
		return err
	}
	s.trySaveSums()
	if len(blobs) > 0 && !s.sharesBlobDir() {
		s.blobs.RemoveTruncated(ctx, blobs)
	}
	return nil
}

// truncateAt truncates the file at the transaction boundary pos. The caller holds the commit lock
// and has backed up the rest.
func (s *Storage) truncateAt(r *logReader, pos int64) error {
	var last storage.TID
	if pos > datafs.MagicLen {
		h, err := r.before(pos)
		if err != nil {
			return err
		}
		last = h.TID
	}
	change, err := s.indexWithout(r, pos)
	if err != nil {
		return err
	}
	order, err := r.tidOrderBefore(pos)
	if err != nil {
		return err
	}
	// Remove the index file first. Later transactions could make it appear valid again, although
	// objects have moved.
	release, err := s.invalidateIndex()
	if err != nil {
		return s.ioError("truncate", err)
	}
	if err := s.data.FS.SyncDir(s.path); err != nil { // even if the index was missing, since that may not be durable
		release()
		return s.ioError("truncate", err)
	}
	s.f.Uncommit(pos)
	s.f.lost.truncate(pos)
	s.mu.Lock()
	change()
	s.end, s.last = pos, last
	s.packed.end, s.packed.through = 0, min(s.packed.through, last)
	s.truncations.Add(1)
	s.breaks.Add(1)
	s.stamper.Renew() // other records will take these positions (rule R8)
	s.f.seeks.truncate(pos)
	s.f.order.Store(order)
	s.mu.Unlock()
	s.changes.Raise()
	s.resetQueue(pos)
	release()
	if err = s.f.Truncate(pos); pos == datafs.MagicLen && osfile.IsBadSector(err) { // keeping a part of a block needs to read it
		err = s.f.Truncate(0)
	}
	if err == nil && pos == datafs.MagicLen && s.f.Coverage().Covered == 0 { // the first block may be damaged
		err = s.f.Overwrite([]byte(datafs.MagicFor(s.Python2())), 0)
		s.f.AdoptMagic()
	}
	if err != nil {
		err = s.ioError("truncate", err)
		s.queue.Fail("transaction truncation failed", err)
		return err
	}
	if err := s.f.Sync(); err != nil {
		err = s.ioError("truncate: fsync", err)
		s.queue.Fail("transaction truncation failed", err)
		return err
	}
	return nil
}

// indexWithout returns a function that reverts the index to its state at pos. The function must be
// called under mu.
func (s *Storage) indexWithout(r *logReader, pos int64) (func(), error) {
	if pos == datafs.MagicLen { // wrong pointers may be the reason for a full resync
		return s.rebuildIndex(r.ctx, pos)
	}
	before := make(map[storage.OID]int64) // positions of the objects at pos
	for at := pos; at < r.end; {
		h, err := r.header(at)
		if err != nil {
			return nil, err
		}
		if damaged, err := r.w.Damaged(h); damaged || err != nil { // its oids and pointers may be wrong
			return s.rebuildIndex(r.ctx, pos)
		}
		records, err := r.lastRecords(at)
		if err != nil {
			return nil, err
		}
		for _, rec := range records {
			if _, later := before[rec.OID]; later || h.Status == datafs.StatusUndone {
				continue
			}
			if rec.Prev >= pos || rec.Prev == 0 && h.Status == storage.StatusPacked {
				// A pack does not preserve these pointers, so the earlier records must be scanned.
				return s.rebuildIndex(r.ctx, pos)
			}
			before[rec.OID] = rec.Prev
		}
		at = h.Next()
	}
	return func() {
		for oid, at := range before {
			if at == 0 {
				s.index.Remove(oid)
			} else {
				s.index.Set(oid, at)
			}
		}
	}, nil
}

func (s *Storage) rebuildIndex(ctx context.Context, pos int64) (func(), error) {
	sc := &scanner{s: s, index: oidindex.New(), w: datafs.Window{File: s.f, End: pos}}
	_, torn, err := sc.scan(ctx, datafs.MagicLen)
	if err == nil && torn != nil {
		err = s.corrupt(torn)
	}
	return func() { s.index = sc.index }, err
}

// noteBefore describes the log that precedes pos (rule O8). Damage there must not prevent a truncation,
// so it only leaves the note less precise.
func (s *Storage) noteBefore(r *logReader, pos int64) (note savedlog.Note, _ error) {
	for pos > datafs.MagicLen && note.After == 0 {
		h, err := r.before(pos)
		if err != nil {
			return note, err
		}
		pos = h.Pos
		if h.Status != datafs.StatusUndone {
			note.After = h.TID
		}
	}
	if note.After == 0 {
		return note, nil
	}
	if digest, ok, err := compare.DigestAt(r.ctx, s, note.After); ok && err == nil {
		note.Digest = hex.EncodeToString(digest[:])
	}
	note.Horizon, _ = compare.PackHorizon(r.ctx, s)
	return note, r.ctx.Err()
}

// saveLog durably creates the next saved log of the data file at path. fill writes it and its blobs.
func saveLog(path string, note *savedlog.Note, fill func(*os.File) error) (string, error) {
	name := path + savedlog.NextSuffix(path)
	f, err := osfile.CreateLike(name, os.O_RDWR|os.O_EXCL, path)
	if err != nil {
		return "", err
	}
	if err = savedlog.WriteNote(name, savedlog.Note{Unfinished: true}); err == nil {
		err = fill(f)
	}
	if err == nil {
		note.Size, err = f.Seek(0, io.SeekEnd)
	}
	if err = keepOrRemove(f, err); err == nil {
		err = savedlog.WriteNote(name, *note)
	}
	if err != nil {
		return "", errors.Join(err, os.RemoveAll(name), os.RemoveAll(name+indexsaver.SumsSuffix), blobstore.DiscardSaved(name), os.RemoveAll(name+savedlog.NoteSuffix))
	}
	return name, nil
}

// backUpTransactions durably copies the transactions starting at from, with their blobs, to a new
// FileStorage, in which suspects get the damage mark. It returns the path of that storage and the blobs.
func (s *Storage) backUpTransactions(ctx context.Context, from storage.TID, suspects map[storage.TID]bool, note savedlog.Note) (string, []blobstore.Name, error) {
	var blobs []blobstore.Name
	for _, err := range s.Iterate(checksum.Verifying(ctx), from, math.MaxUint64) {
		note.Damaged = err != nil || len(suspects) > 0 // it is saved anyway
	}
	name, err := saveLog(s.path, &note, func(f *os.File) error {
		out := newStorage(f.Name(), Options{Durability: NoSync, Clock: s.clock}, logfile.New(f.Name(), false, diskguard.NoTimeout))
		err := out.openFile(ctx, Options{MustExist: true}, nil)
		if err == nil {
			blobs, err = s.copyTo(ctx, out, from, suspects)
		}
		if err == nil {
			s.saveSumsBeside(f.Name(), out.f)
		}
		if err = errors.Join(err, out.data.Close()); err == nil { // saveLog syncs the file
			note.Sum, err = savedlog.Sum(f.Name())
		}
		if err == nil && len(blobs) > 0 {
			err = s.blobs.Save(ctx, f.Name(), blobs)
		}
		return err
	})
	if err != nil {
		return "", nil, s.ioError("back up the truncated transactions", err)
	}
	if s.blobReplacedAt == s.last { // a full resync replaces blobs before it rolls back
		s.markReplacedBlobs(name)
	}
	return name, blobs, nil
}

// backUpFile is backUpTransactions for a whole log that cannot be iterated. It copies the bytes, with
// zeros for the unreadable blocks.
func (s *Storage) backUpFile(ctx context.Context) (_ string, blobs []blobstore.Name, err error) {
	if s.blobs != nil {
		if blobs, err = s.blobs.List(ctx); err != nil {
			return "", nil, err
		}
	}
	note := savedlog.Note{Damaged: true}
	name, err := saveLog(s.path, &note, func(f *os.File) error {
		_, err := io.CopyN(f, bufio.NewReaderSize(io.NewSectionReader(s.f.Readable(ctx), 0, s.end), packBuffer), s.end)
		if err == nil {
			s.saveSumsBeside(f.Name(), s.f)
			note.Sum, err = savedlog.Sum(f.Name())
		}
		if err == nil && len(blobs) > 0 {
			err = s.blobs.Save(ctx, f.Name(), blobs)
		}
		return err
	})
	if err != nil {
		return "", nil, s.ioError("back up the damaged file", err)
	}
	return name, blobs, nil
}

// saveSumsBeside gives the saved log at path the sums of src. The log is worth keeping without them.
func (s *Storage) saveSumsBeside(path string, src *source) {
	f, err := osfile.CreateLike(path+indexsaver.SumsSuffix, os.O_WRONLY|os.O_TRUNC, path)
	if err == nil {
		err = keepOrRemove(f, src.WriteSums(f))
	}
	if err != nil {
		s.log.Warn("failed to save the block checksums", "backend", s.path, "path", path, "err", err)
	}
}

// copyTo restores the transactions starting at from into out, and returns their blobs.
func (s *Storage) copyTo(ctx context.Context, out *Storage, from storage.TID, suspects map[storage.TID]bool) (blobs []blobstore.Name, err error) {
	for t, err := range s.Iterate(ctx, from, math.MaxUint64) {
		if err != nil {
			return nil, err
		}
		if suspects[t.TID] {
			t.Extension = checksum.MarkDamaged(uint64(t.TID), t.Extension)
		}
		if err := copyTransaction(ctx, out, t, &blobs); err != nil {
			return nil, err
		}
	}
	return blobs, nil
}

func copyTransaction(ctx context.Context, out *Storage, t *storage.Transaction, blobs *[]blobstore.Name) (err error) {
	txn, err := out.Begin(ctx, t.Meta)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, txn.Abort(ctx)) }()
	for rec, err := range t.Records {
		if err != nil {
			return err
		}
		if rec.OpenBlob != nil {
			*blobs = append(*blobs, blobstore.Name{OID: rec.OID, TID: rec.TID})
			rec.OpenBlob = nil
		}
		if err := txn.Restore(ctx, rec); err != nil {
			return err
		}
	}
	if _, err := txn.Vote(ctx); err != nil {
		return err
	}
	_, err = txn.Finish(ctx)
	return err
}
