package filestorage

import (
	"context"
	"fmt"
	"os"
	"slices"

	"github.com/zeoraid/raidstorage/filestorage/internal/blobstore"
	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/indexsaver"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/filestorage/internal/rebuild"
	"github.com/zeoraid/raidstorage/filestorage/internal/vfs"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/savedlog"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
	"github.com/zeoraid/raidstorage/storage"
)

// This file loads and saves the block sums of package logfile, and extends them to data that this
// process has not written.

const (
	// sumsSample is the number of blocks that Open compares with their sums.
	sumsSample = 16
	// maxAdoptedAtOpen bounds the scanned tail that Open reads again for its sums. A scrub adopts a longer one.
	maxAdoptedAtOpen = 4 * indexsaver.DefaultAfter
	// adoptionStep is about the number of bytes that one step of an adoption reads.
	adoptionStep = 4 << 20
)

// loadSums loads the sums, unless they are damaged or another program has rewritten the file of size bytes.
// It removes such sums. A file without sums counts as uncompared, so that also records the need to compare the file (rule Q4).
func (s *Storage) loadSums(ctx context.Context, size int64, blobDir string) error {
	if s.readOnly {
		s.foreignSums = s.loadSumsBeside(ctx, size, blobDir)
		return nil
	}
	s.rewritten.Store(osfile.Exists(s.path + savedlog.RewrittenSuffix))
	s.openedWithoutSums.Store(size > datafs.MagicLen && !osfile.Exists(s.path+indexsaver.SumsSuffix))
	hasBlobSums := osfile.Exists(s.path+blobdir.SumsSuffix) || !s.openedWithoutSums.Load() && blobstore.HasLegacySums(blobDir)
	if blobDir != "" && !hasBlobSums {
		blobdir.Walk(blobDir, func(blobdir.Name) bool { s.openedWithoutBlobSums.Store(true); return false })
	}
	loaded, err := s.loadBlockSums(ctx, size)
	// Distrust the blob sums if they may belong to other data: if the block sums were not loaded, or if version 0.7 has
	// found the log rewritten or has restored it. That version does not update the current table of blob sums.
	if !loaded || s.rewritten.Load() && blobstore.HasLegacySums(blobDir) {
		// Do it before new block sums are saved, because the next Open would then see no reason for distrust.
		if err := blobstore.Distrust(ctx, s.path, blobDir, s.sync); err != nil {
			s.log.Warn("failed to set the checksums of the blobs aside", "backend", s.path, "err", err)
		}
	}
	return err
}

// readSums reads the file of block sums, if there is one.
func (s *Storage) readSums(ctx context.Context) (found bool, _ error) {
	path := s.path + indexsaver.SumsSuffix
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() {
		return false, nil
	}
	f, err := os.Open(path)
	if err != nil {
		return true, err
	}
	defer f.Close() // only read
	return true, s.f.LoadSums(&openReader{OpenProgress: datafs.OpenProgress{Ctx: ctx}, r: f})
}

func (s *Storage) loadBlockSums(ctx context.Context, size int64) (loaded bool, _ error) {
	path := s.path + indexsaver.SumsSuffix
	found, err := s.readSums(ctx)
	if !found {
		return false, nil
	}
	rewritten, inPlace := false, false
	if err == nil {
		rewritten, inPlace = s.wasRewritten(ctx, size)
	}
	switch {
	case ctx.Err() != nil:
		return true, ctx.Err()
	case err != nil:
		s.log.Warn("ignoring the block checksums; the next verification records new ones", "backend", s.path, "reason", err)
		err = s.data.FS.Remove(path)
	case rewritten:
		s.f.DropSums()
		err = s.markRewritten(inPlace)
	default:
		s.f.savedSums.Store(new(s.f.SumsVersion()))
		return true, nil
	}
	if err != nil { // ignore the failure: the next Open rejects the sums again
		return false, nil
	}
	return false, s.data.FS.SyncDir(path)
}

// wasRewritten reports whether the sums belong to an earlier state of the file. inPlace means that the transactions
// are well formed, and have kept their places.
//
// It first checks the end that the sums have recorded. Removing or resizing anything moves the last transaction, whereas
// damage is isolated, and leaves no other well-formed log. It then samples blocks, from the end backwards:
//
//   - If the sums are confirmed, one block that has a sum and does not fail it shows that the file was not rewritten.
//   - If they are unconfirmed (rule Q9), the file was rewritten in place if a failing block has only transactions that
//     pass their own checksums, or if most samples fail without other signs of damage.
//   - In both cases, the file was rewritten if no sample passes and most fail.
//
// "Most" needs at least sumsSample samples.
func (s *Storage) wasRewritten(ctx context.Context, size int64) (rewritten, inPlace bool) {
	end, last := s.f.Committed()
	if size < end {
		return true, false
	}
	if same, err := endsWith(s.f, end, last); !same && err == nil && (s.isWellFormedAt(end, size) || s.endIsShifted(ctx, end, size)) {
		return true, false
	}
	var sampled, passed, failed, failedWithoutDamage int
	for off := end - 1; off >= 0; off -= max(end/sumsSample, logfile.BlockSize) {
		storage.StillOpening(ctx)
		sampled++
		switch covered, fails := s.f.Fails(off); {
		case !covered: // a block without a sum neither passes nor fails
		case !fails && !s.f.Unconfirmed():
			return false, false
		case !fails:
			passed++
		case !s.f.Unconfirmed():
			failed++
		default:
			suspects, showsDamage := []datafs.TxnHeader(nil), true // a block that cannot be examined counts as damaged
			if b := rebuild.Examine(ctx, s.f.File, off, size); b != nil {
				suspects, showsDamage = b.Suspects()
			}
			if len(suspects) == 0 && !showsDamage { // its transactions pass their own checksums
				return true, true
			}
			failed++
			if !showsDamage {
				failedWithoutDamage++
			}
		}
	}
	isMost := func(n int) bool { return sampled >= sumsSample && n > sampled/2 }
	inPlace = isMost(failedWithoutDamage) // not all, because a conversion can leave some blocks as they were
	return inPlace || passed == 0 && isMost(failed), inPlace
}

// endIsDamaged reports whether a file that does not end as expected is still the one that was written.
func (s *Storage) endIsDamaged() bool {
	info, err := s.f.Stat()
	if err != nil || info.Size() != s.end || s.f.Coverage().Covered == 0 {
		return false
	}
	rewritten, _ := s.wasRewritten(context.Background(), s.end)
	return !rewritten
}

// isWellFormedAt reports whether complete transactions, or a voted one, extend over the byte before end.
func (s *Storage) isWellFormedAt(end, size int64) bool {
	pos, err := datafs.TxnBefore(s.f, end, size)
	for w := (datafs.Window{File: s.f, End: size, Grows: true}); err == nil && pos < end; {
		h, bad, readErr := w.Complete(pos)
		if bad != nil || readErr != nil {
			hasVotedHeader := h.Status == datafs.StatusCheckpoint && h.TID != 0 && pos+datafs.TxnHeaderLen <= size
			isTorn := bad != nil && bad.Torn
			return hasVotedHeader && isTorn
		}
		if _, hasSum, matches, _ := w.VerifyChecksum(h); hasSum && !matches {
			return false
		}
		pos = h.Next()
	}
	return err == nil
}

// whileChecking calls read with checked reads. Open otherwise reads the file as it is, because the other
// copies may not be open yet, and most damage does not concern it.
func (s *Storage) whileChecking(read func() error) error {
	if s.peers == nil { // nothing could be repaired
		return read()
	}
	s.checkReads(s.f)
	defer s.f.Check(nil)
	err := read()
	if logfile.OutcomeOf(err) == heal.Postponed {
		return fmt.Errorf("%w; if no other copy is left, delete %s to open the file as it is", err, s.path+indexsaver.SumsSuffix)
	}
	return err
}

// adoptScanned extends the sums, which end at sumsEnd, to the transactions that Open has scanned from scanStart on.
// It marks the file as uncompared if the scan began after sumsEnd, or if later data is left without sums.
func (s *Storage) adoptScanned(ctx context.Context, sumsEnd, scanStart int64) {
	if s.readOnly {
		return
	}
	from := min(max(sumsEnd, scanStart), s.end)
	if s.end-from <= maxAdoptedAtOpen {
		r := s.openReader(ctx, s.end)
		// Report progress after each step. Stop at the first error, and ignore it: a scrub adopts the rest.
		for err := error(nil); from < s.end && err == nil; storage.StillOpening(ctx) {
			from, err = r.adopt(from, &sumkeeper.Verification{})
		}
	}
	if sumsEnd < scanStart || s.f.FirstUncovered(sumsEnd, s.end) < s.end {
		s.f.SetUncompared(true)
	}
}

// adopt gives sums to some of the transactions from pos on that v or their checksums confirm (rule Q5). It
// returns the position at which to continue.
func (r *logReader) adopt(pos int64, v *sumkeeper.Verification) (int64, error) {
	recordSums := r.src.Adopt
	if r.pass != nil {
		recordSums = r.pass.Adopt
	}
	confirmedFrom := pos
	if pos == datafs.MagicLen {
		confirmedFrom = 0
	}
	for limit := min(pos+adoptionStep, r.end); pos < limit; {
		h, bad, err := r.w.Header(pos)
		if bad != nil { // stop at a malformed header, which the verification has reported
			return r.end, recordSums(r.ctx, confirmedFrom, pos)
		}
		confirmed, next := false, h.Next()
		if heal.IsConfined(err) {
			// The header is in a block that cannot be read. Skip to the next transaction, and give the skipped
			// bytes no sums (rule Q13).
			next, err = datafs.TxnAfter(r.src.Readable(r.ctx), pos, r.end)
		} else if err == nil {
			confirmed, err = r.confirms(h, v)
		}
		if err == nil && !confirmed || heal.IsConfined(err) {
			err = recordSums(r.ctx, confirmedFrom, pos)
			confirmedFrom = next
		}
		if err != nil {
			return pos, err
		}
		pos = next
	}
	return pos, recordSums(r.ctx, confirmedFrom, pos)
}

func (r *logReader) confirms(h datafs.TxnHeader, v *sumkeeper.Verification) (bool, error) {
	if _, hasSum, matches, err := r.w.VerifyChecksum(h); hasSum || err != nil {
		return matches && h.Status != datafs.StatusCheckpoint, err
	}
	return isAgreed(v, h.TID), nil
}

func isAgreed(v *sumkeeper.Verification, tid storage.TID) bool {
	_, differs := slices.BinarySearch(v.Except, uint64(tid))
	return v.Agreed && uint64(tid) <= v.Through && !differs
}

// adoptLog makes one step of an adoption, from the transaction at pos.
func (r *logReader) adoptLog(pos int64, v *sumkeeper.Verification) (sumkeeper.Progress, error) {
	committed, _ := r.src.Committed()
	r.end = min(r.end, committed)
	pos = max(pos, datafs.MagicLen)
	uncovered := r.src.FirstUncovered(pos, r.end)
	if uncovered == r.end {
		return sumkeeper.Progress{Cursor: sumkeeper.BlobsOnly}, nil
	}
	if uncovered-pos > adoptionStep {
		near, err := datafs.TxnBefore(r.w.File, uncovered, r.end)
		if err != nil && !heal.IsConfined(err) {
			return sumkeeper.Progress{}, err
		}
		pos = max(pos, near)
	}
	next, err := r.adopt(pos, v)
	if next == r.end { // go on to the blobs: following later commits might never end
		return sumkeeper.Progress{Cursor: sumkeeper.BlobsOnly, Bytes: next - pos}, err
	}
	return sumkeeper.Progress{Cursor: next, Bytes: next - pos}, err
}

// saveSums saves the sums without the index, if they have changed.
func (s *Storage) saveSums() error {
	s.mu.RLock()
	src, truncations := s.f, s.truncations.Load()
	s.mu.RUnlock()
	version := src.SumsVersion()
	if saved := src.savedSums.Load(); saved != nil && *saved == version {
		return nil
	}
	err := s.saver.SaveSums(src.WriteSums, func() error {
		s.mu.RLock()
		defer s.mu.RUnlock()
		if s.f != src || s.truncations.Load() != truncations {
			return errStaleSnapshot
		}
		return nil
	})
	if err == nil {
		src.savedSums.Store(&version)
	}
	return err
}

// trySaveSums is saveSums for a caller that succeeds without it.
func (s *Storage) trySaveSums() {
	if err := s.saveSums(); err != nil {
		s.log.Warn("failed to save the block checksums", "backend", s.path, "err", err)
	}
}

// markRewritten turns the outdated sums into the marker of a rewritten file, which is atomic and needs no space. After a
// rewrite in place, it first removes the index, because Open validates only a sample of an index. The caller has exclusive access.
func (s *Storage) markRewritten(inPlace bool) error {
	s.log.Info("another program has rewritten the data file; the next verification records new block checksums", "backend", s.path)
	s.rewritten.Store(true)
	if inPlace {
		if err := vfs.RemoveIfExists(s.data.FS, s.path+indexsaver.Suffix); err != nil {
			return err
		}
	}
	return s.data.FS.Rename(s.path+indexsaver.SumsSuffix, s.path+savedlog.RewrittenSuffix)
}

// unmarkRewritten removes the marker. If a crash brings it back, the file is compared again.
func (s *Storage) unmarkRewritten() error {
	if !s.rewritten.Swap(false) {
		return nil
	}
	return vfs.RemoveIfExists(s.data.FS, s.path+savedlog.RewrittenSuffix)
}
