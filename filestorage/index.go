package filestorage

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/indexsaver"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/filestorage/internal/rebuild"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// loadIndex loads the index file if it matches the data file of size bytes. It then sets s.index,
// s.end and s.last.
func (s *Storage) loadIndex(ctx context.Context, size int64) {
	f, err := os.Open(s.path + indexsaver.Suffix)
	if isMissing(err) {
		return
	}
	if err == nil {
		err = s.useIndex(ctx, f, size)
		_ = f.Close() // only read
	}
	if err != nil {
		s.f.check.Store(nil)
		s.f.order.Store(nil) // it was that of the index
		s.log.Warn("ignoring the index and scanning the whole data file", "backend", s.path, "reason", err)
	}
}

func (s *Storage) useIndex(ctx context.Context, f *os.File, size int64) error {
	info, err := f.Stat()
	if err != nil {
		return err
	}
	task := progress.Start(ctx, "loading the index of "+s.path)
	defer task.End()
	x, end, err := oidindex.Read(&openReader{OpenProgress: datafs.OpenProgress{Ctx: ctx, Task: task, End: info.Size()}, r: f}, info.Size(), tidOrderLen)
	if err != nil {
		return err
	}
	if end > size {
		return fmt.Errorf("%w: the index ends at offset %d, the data file at %d", oidindex.ErrInvalid, end, size)
	}
	known, err := s.loadTIDOrder(ctx, x, f, info.Size(), end)
	if err != nil {
		return err
	}
	last, err := s.validateIndex(s.committerView(ctx, end), x, end)
	wrong, isMisplaced := errors.AsType[*misplacedError](err)
	if isMisplaced && s.f.Unconfirmed() && rebuild.HasMovedRecord(ctx, s.f.File, wrong.Entry, size) {
		if s.readOnly {
			s.f.DropSums()
			return err
		}
		return s.failRewritten()
	}
	switch summed, summedLast := s.f.Committed(); {
	case s.peers == nil:
		// A scan would believe a damaged oid, and take the previous revision for the current one.
		if summed == end && s.failedAtWellFormedRecord(err, end) && s.failsByDamage(ctx, x, end, size) {
			last, err = summedLast, nil
		}
	case summed < end:
	case summed == end && (err == nil || s.failsByDamage(ctx, x, end, size)): // the sums show that this file was indexed
		last, err = summedLast, nil
	case err != nil: // a repair is much quicker than a scan, which would need it too
		err = s.whileChecking(func() (err error) {
			last, err = s.validateIndex(s.committerView(ctx, end), x, end)
			return err
		})
		if summed == end && awaitsResync(err) { // a source has shown that it is damage, and no rewrite
			last, err = summedLast, nil
		}
	}
	if err != nil {
		return err
	}
	s.index, s.end, s.last = x, end, last
	if known || s.f.check.Load() != nil { // otherwise it is saved at once, so that the next open need not scan the tids
		s.saver.SetSaved(end)
	}
	return nil
}

// failedAtWellFormedRecord reports whether the validation of an index up to end has failed at a well-formed record. A malformed one
// is left to the scan, which refuses the file.
func (s *Storage) failedAtWellFormedRecord(failure error, end int64) bool {
	wrong, ok := errors.AsType[*misplacedError](failure)
	if !ok || wrong.Pos == 0 {
		return ok
	}
	b := make([]byte, datafs.MaxRecordHeaderLen)
	n, _ := s.f.ReadAt(b, wrong.Pos)
	_, bad := datafs.ParseRecordHeader(b[:n], wrong.Pos, end)
	return bad == nil
}

// failsByDamage reports whether the validation of x reaches a damaged block before it finds a fault of x. With
// unconfirmed sums, a block that is sound may belong to a rewritten file of size bytes instead (rule Q9).
func (s *Storage) failsByDamage(ctx context.Context, x *oidindex.Index, end, size int64) bool {
	s.checkReads(s.f)
	_, err := s.validateIndex(view{s: s, src: s.f, end: end, ctx: heal.WithMode(ctx, heal.Strict)}, x, end)
	s.f.Check(nil)
	failed := errtype.Is[*logfile.BlockError](err)
	if corrupt, ok := errors.AsType[*storage.CorruptError](err); ok && failed && s.f.Unconfirmed() {
		return !rebuild.Examine(ctx, s.f.File, corrupt.Offset, size).IsSound()
	}
	return failed
}

// Limits on how much of the data file is compared with a loaded index.
const (
	validateTransactions = 1000
	validateRecords      = 1000 // per transaction
	validateEnough       = 256  // objects after which no further transaction is compared
	validateObjects      = 256
	// validateBytes ends the comparison of the last transactions once validateLeast records are compared.
	// A log that keeps rewriting a few large objects would otherwise be read up to the other limits.
	validateBytes = 1 << 20
	validateLeast = 16
)

// validateIndex checks that x can be the index of the file up to end, and returns the last tid.
// Like ZODB's _check_sanity, it compares the last transactions, including at least one with
// records. It also compares a sample of the objects.
func (s *Storage) validateIndex(log view, x *oidindex.Index, end int64) (storage.TID, error) {
	var last storage.TID
	v := &indexValidation{f: &log, x: x, seen: make(map[storage.OID]struct{})}
	w, seen := &datafs.Window{File: v, End: end, Backward: true, Grows: true}, v.seen
	for pos, n := end, 0; pos > datafs.MagicLen && len(seen) < validateEnough && !v.spent(); n++ {
		h, bad, err := w.Before(pos)
		if err != nil {
			return 0, err
		}
		if bad != nil || n == validateTransactions || h.Status == datafs.StatusCheckpoint {
			if len(seen) > 0 {
				break // not the fault of the index
			}
			return 0, fmt.Errorf("%w: no transaction ends at %d: %v", oidindex.ErrInvalid, pos, bad)
		}
		if pos == end {
			last = h.TID
		}
		if h.TID > last && s.f.order.Load() == nil {
			return 0, fmt.Errorf("%w: transaction %v is later than the last one, %v", oidindex.ErrInvalid, h.TID, last)
		}
		pos = h.Pos
		if h.Status == datafs.StatusUndone {
			continue // not indexed
		}
		if err := v.transaction(h); err != nil {
			return 0, err
		}
	}
	if len(seen) == 0 && x.Len() > 0 {
		return 0, fmt.Errorf("%w: the index has objects, but the data file has none", oidindex.ErrInvalid)
	}
	return last, s.validateSample(log, x, end, last)
}

// misplacedError reports an entry of the index that does not fit the data file.
type misplacedError struct {
	error
	oidindex.Entry
}

func (e *misplacedError) Unwrap() error { return e.error }

// indexValidation is the state of validateIndex. It reads the data file, and counts the bytes.
type indexValidation struct {
	f       io.ReaderAt
	x       *oidindex.Index
	seen    map[storage.OID]struct{} // objects of the transactions that were compared
	bytes   int
	records int
}

func (v *indexValidation) ReadAt(b []byte, off int64) (int, error) {
	v.bytes += len(b)
	return v.f.ReadAt(b, off)
}

func (v *indexValidation) spent() bool { return v.bytes > validateBytes && v.records >= validateLeast }

// transaction compares the index with the transaction h, skipping the objects seen in later
// transactions.
func (v *indexValidation) transaction(h datafs.TxnHeader) error {
	w := &datafs.Window{File: v, End: h.Next(), Grows: true}
	var here []storage.OID
	for pos, n := h.Records(), 0; pos < h.End() && n < validateRecords && !v.spent(); n++ {
		v.records++
		rec, bad, err := w.Record(pos, h)
		if err != nil {
			return err
		}
		if bad != nil {
			return fmt.Errorf("%w: %v", oidindex.ErrInvalid, bad)
		}
		// A later position within h belongs to a second record of the object.
		at := v.x.Get(rec.OID)
		if _, later := v.seen[rec.OID]; !later && (at < pos || at >= h.End()) {
			return &misplacedError{fmt.Errorf("%w: object %v is at %d, not at %d", oidindex.ErrInvalid, rec.OID, pos, at), oidindex.Entry{OID: rec.OID, Pos: at}}
		}
		here = append(here, rec.OID)
		pos = rec.Next()
	}
	for _, oid := range here {
		v.seen[oid] = struct{}{}
	}
	return nil
}

// validateSample checks the positions of all objects in a small index, or of an even sample in a
// large one. An index of a log with out-of-order tids is usable only if it records that; see
// tidorder.go.
func (s *Storage) validateSample(v view, x *oidindex.Index, end int64, last storage.TID) error {
	buf := make([]byte, datafs.MaxRecordHeaderLen)
	for e := range x.Sample(validateObjects) {
		h, _, err := v.recordAt(e.Pos, end, e.OID, buf)
		if err != nil {
			return &misplacedError{fmt.Errorf("%w: %w", oidindex.ErrInvalid, err), e}
		}
		if h.TID > last && s.f.order.Load() == nil {
			return fmt.Errorf("%w: object %v has a later transaction than the last one, %v", oidindex.ErrInvalid, e.OID, h.TID)
		}
	}
	return nil
}

// readIndexFile reads the index file of the storage at path. It returns nil if there is none.
func readIndexFile(path string) (x *oidindex.Index, end int64, err error) {
	f, err := os.Open(path + indexsaver.Suffix)
	if isMissing(err) {
		return nil, 0, nil
	}
	if err != nil {
		return nil, 0, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	info, err := f.Stat()
	if err != nil {
		return nil, 0, err
	}
	return oidindex.Read(f, info.Size(), tidOrderLen)
}
