package filestorage

import (
	"errors"
	"os"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// yieldIntact is yieldBatch for a feed or a copy. Only its file shows that a record other than a ZODB
// Blob has a blob, so a missing file proves nothing if a pack or a loss may have removed it (rule E9).
func (r *logReader) yieldIntact(batch []storage.Record, h datafs.TxnHeader, yield func(storage.Record, error) bool) bool {
	var err error
	for i := 0; err == nil && i < len(batch); i++ {
		err = r.attachBlob(&batch[i], h)
	}
	if err == nil {
		err = r.checkNotSwept(batch, h.TID) // afterwards, because a pack replaces the file before it removes blobs
	}
	if err != nil {
		yield(storage.Record{}, err)
		return false
	}
	filter := r.filterAt(h.Pos)
	for _, rec := range batch {
		if rec.OpenBlob == nil && rec.Data != nil && filter.Includes(rec.OID) {
			loadhint.MissingBlobsOf(r.ctx).Report(uint64(rec.OID), uint64(rec.TID))
		}
		if !yield(rec, nil) {
			return false
		}
	}
	return true
}

// checkNotSwept returns [loadhint.ErrPacked] if a pack has removed one of the records of transaction tid
// for which no blob was found.
func (r *logReader) checkNotSwept(batch []storage.Record, tid storage.TID) error {
	s := r.s
	if err := r.noticeReplacement(); err != nil {
		return err
	}
	s.mu.RLock()
	replaced, through := r.src != s.f, s.packed.through
	s.mu.RUnlock()
	if !replaced || through != 0 && tid > through {
		return nil
	}
	for _, rec := range batch {
		if rec.OpenBlob != nil || rec.Data == nil {
			continue
		}
		rev, err := s.LoadBefore(heal.ForCopy(r.ctx), rec.OID, tid+1)
		if err != nil && !errtype.Is[*storage.NotFoundError](err) {
			return err
		}
		if rev.Serial != tid {
			return loadhint.ErrPacked
		}
	}
	return nil
}

// noticeReplacement reloads a read-only storage if another process has replaced its file.
func (r *logReader) noticeReplacement() error {
	s := r.s
	if !s.readOnly {
		return nil
	}
	s.mu.RLock()
	f := s.f
	s.mu.RUnlock()
	here, err := f.Stat()
	if errors.Is(err, errors.ErrUnsupported) {
		return nil
	}
	there, pathErr := os.Stat(s.path)
	if isMissing(pathErr) || err == nil && pathErr == nil && os.SameFile(here, there) {
		return nil
	}
	return s.Follow(r.ctx)
}
