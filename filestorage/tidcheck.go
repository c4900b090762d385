package filestorage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sort"
	"sync"
	"syscall"
	"time"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/indexsaver"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/storage"
)

// Python's index does not record whether the tids are in order (see tidOrder), and finding out takes
// every transaction header. A writable Open reads only both ends of the log and a sample (rule N2).
// If these are in order, the storage assumes that the rest is, and checks it later:
//
//   - Each transaction that a search or an iteration reads is compared with all that were read before.
//     On a contradiction, the reader scans the whole log before it continues. A copy that resumes after
//     a transaction that it has received from this Storage therefore never skips one.
//   - Whatever removes data from the unchecked part, or appends an out-of-order tid, first completes
//     the check.
//   - A background goroutine reads what no one else does. The index file records its progress.
//
// Until then, a search may miss an out-of-order transaction that no reader has seen, as in Python.
//
// If the check finds a tid beyond the last one, loads and commits continue, but copies, backups and packs
// fail until the next Open appends a covering transaction. Another backend may then need a rollback.
// Without an index, Open reads the whole log, so this cannot happen.

const (
	// openCheckBytes is about the number of bytes that Open reads at each end of the log.
	openCheckBytes = 512 << 10
	// checkDelay leaves the disk to the clients after a start, and to a copy that reads the log anyway.
	checkDelay = time.Minute
	// checkBytes is about the number of bytes that the background check reads with one reader.
	checkBytes = 8 << 20
	// wholeCheck is the budget that completes the check.
	wholeCheck = math.MaxInt64
	// maxTIDRuns bounds an orderCheck to 4 MiB. A reader that would exceed it scans the log.
	maxTIDRuns = 128 << 10
)

// errOrderLearned restarts a search that assumed ascending tids, once their true order is known.
var errOrderLearned = errors.New("the order of the transaction ids is now known")

// orderCheck is the state of an incomplete check of the tids before end.
type orderCheck struct {
	end  int64
	late bool // whether Open has returned

	mu sync.Mutex
	// runs are the parts that have been read, in the order of both positions and tids. The first starts
	// at the beginning of the file, and the last covers everything from end on.
	runs    []tidRun
	refusal error // set if the file has a renumbered transaction
}

// tidRun is a series of adjacent transactions whose tids increase.
type tidRun struct {
	pos, next   int64
	first, last storage.TID
}

// add records the transaction h, and returns false if it contradicts those that were added before.
func (c *orderCheck) add(h datafs.TxnHeader) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	i := sort.Search(len(c.runs), func(i int) bool { return c.runs[i].next > h.Pos })
	if c.runs[i].pos <= h.Pos {
		return true
	}
	before, after := &c.runs[i-1], &c.runs[i]
	switch {
	case h.TID <= before.last || h.TID >= after.first || h.Next() > after.pos:
		return false
	case before.next == h.Pos && h.Next() == after.pos:
		before.next, before.last = after.next, after.last
		c.runs = slices.Delete(c.runs, i, i+1)
	case before.next == h.Pos:
		before.next, before.last = h.Next(), h.TID
	case h.Next() == after.pos:
		after.pos, after.first = h.Pos, h.TID
	case len(c.runs) == maxTIDRuns:
		return false
	default:
		c.runs = slices.Insert(c.runs, i, tidRun{h.Pos, h.Next(), h.TID, h.TID})
	}
	return true
}

// prefix returns the checked part at the beginning of the file.
func (c *orderCheck) prefix() tidRun {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.runs[0]
}

// refuse records err unless it is nil, and returns the recorded error.
func (c *orderCheck) refuse(err error) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.refusal = cmp.Or(c.refusal, err)
	return c.refusal
}

// checkTID adds h, which was read through w, to the check. It returns errOrderLearned if it had to
// scan the log.
func (r *logReader) checkTID(h datafs.TxnHeader, w *datafs.Window) error {
	c := r.check
	if c == nil || h.Pos >= c.end {
		return nil
	}
	renumbered, err := r.renumbered(h, w)
	if !c.late { // Open reads the file directly, which reports nothing
		storage.StillOpening(r.ctx)
	}
	switch {
	case err != nil:
		return err
	case renumbered || !c.add(h):
		return cmp.Or(r.scanOrder(), errOrderLearned)
	case c.prefix().next >= c.end:
		return r.endCheck(tidOrder{})
	}
	return nil
}

// scanOrder ends the check by reading all transaction headers.
func (r *logReader) scanOrder() error {
	c := r.check
	if r.src.check.Load() == nil { // another reader has ended it
		r.check = nil
		return nil
	}
	if err := c.refuse(nil); err != nil {
		return err
	}
	if r.end > indexsaver.DefaultAfter {
		r.s.log.Info("scanning all transaction ids: the index does not record whether they are in order",
			"backend", r.s.path, "bytes", r.end)
	}
	st, renumbered, err := r.readOrder(r.end)
	switch {
	case renumbered != nil:
		return c.refuse(r.s.corrupt(renumbered))
	case isCorrupt(err), !c.late && errors.Is(err, syscall.EIO): // the log cannot be iterated past the damage
	case err != nil:
		return err
	}
	return r.endCheck(st)
}

// endCheck publishes the result of the check.
func (r *logReader) endCheck(st tidOrder) error {
	s, c := r.s, r.check
	s.mu.Lock()
	if s.truncations.Load() != r.truncations {
		defer s.mu.Unlock()
		return &storage.TIDOrderError{TID: r.last, Last: s.last}
	}
	first, last := r.src.check.Load() == c, s.last
	if first {
		st.late = c.late
		r.src.setOrder(st)
		r.src.check.Store(nil) // only now, because readers load it first
	}
	if first && c.late { // record the result in the index file
		s.saver.Outdate()
	}
	s.mu.Unlock()
	r.check = nil
	switch {
	case !first || !c.late:
	case st.least == 0:
		s.log.Info("found no transaction ids out of order", "backend", s.path)
	case st.greatest <= last:
		s.log.Warn("transaction ids are out of order", "backend", s.path, "least", st.least, "peak", st.peak)
	default:
		s.log.Error("the last transaction id is not the greatest; copies and packs fail until a restart", "backend", s.path,
			"last", last, "greatest", st.greatest, "hint", "restart the server")
	}
	return nil
}

// continueCheck extends the checked prefix until the check ends, or about budget bytes are read.
func (r *logReader) continueCheck(budget int64) error {
	for r.check != nil && budget > 0 {
		pos := r.check.prefix().next
		if pos >= r.check.end {
			return r.endCheck(tidOrder{})
		}
		late := r.check.late
		h, err := r.header(pos)
		if isCorrupt(err) { // the log cannot be iterated past the damage
			return r.endCheck(tidOrder{})
		}
		if err == nil {
			err = r.checkTID(h, &r.w)
		}
		if err != nil && !errors.Is(err, errOrderLearned) {
			return err
		}
		if late { // Open may still truncate the file
			r.addSeekPoint(h)
		}
		budget -= min(h.Length, datafs.MaxWindowGap)
	}
	return nil
}

// checkOrder is continueCheck with a reader of its own.
func (s *Storage) checkOrder(ctx context.Context, budget int64) error {
	if s.orderCheck() == nil {
		return nil
	}
	r, err := s.newLogReader(ctx)
	if err != nil {
		return err
	}
	defer r.close()
	return r.continueCheck(budget)
}

// orderCheck returns the incomplete check of the current file, or nil.
func (s *Storage) orderCheck() *orderCheck {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.f.check.Load()
}

// requireOrder completes the check for an operation that removes revisions. It fails if the log
// needs a covering transaction, because some objects then seem to be missing.
func (s *Storage) requireOrder(ctx context.Context) error {
	if err := s.checkOrder(ctx, wholeCheck); err != nil {
		return err
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	if st := s.f.order.Load(); st != nil && st.late && st.greatest > s.last {
		return s.uncovered("pack", st.greatest)
	}
	return nil
}

// uncovered returns the error for an operation that meets tid, which is later than the last one.
func (s *Storage) uncovered(op string, tid storage.TID) error {
	return &storage.InvalidError{Op: op, Reason: fmt.Sprintf("transaction %v of %s is later than the last one; restart the server", tid, s.path)}
}

// startOrderCheck completes the check in the background.
func (s *Storage) startOrderCheck() {
	c := s.f.check.Load()
	if c == nil {
		return
	}
	c.late = true
	reached := c.prefix()
	s.log.Info("the order of the transaction ids will be checked in the background", "backend", s.path, "bytes", c.end-reached.next)
	s.calls.Go(func() {
		for pause := checkDelay; s.orderCheck() != nil; reached = c.prefix() {
			select {
			case <-s.closing:
				return
			case <-time.After(pause):
			}
			pause = checkDelay
			if c.prefix() != reached {
				continue // another reader is at work
			}
			switch err := s.checkOrder(loadhint.Background(context.Background()), checkBytes); {
			case err == nil:
				pause = 0
			case c.refuse(nil) != nil:
				s.log.Error("the data file cannot be copied or packed", "backend", s.path, "err", err)
				return
			case !errors.Is(err, storage.ErrClosed):
				s.log.Warn("failed to check the order of the transaction ids; will retry", "backend", s.path, "err", err)
			}
		}
	})
}

// openReader returns a reader of the log up to end, for Open.
func (s *Storage) openReader(ctx context.Context, end int64) *logReader {
	return &logReader{
		view: view{s: s, src: s.f, end: end, ctx: ctx}, check: s.f.check.Load(),
		w: datafs.Window{File: s.f, End: end, Grows: true}, tail: datafs.Window{File: s.f, End: end, Grows: true, Backward: true},
	}
}

// beginCheck starts the check of the log up to unchecked, given the part at its beginning that is
// known to be in order. x is the index of the log up to end.
func (s *Storage) beginCheck(ctx context.Context, x *oidindex.Index, known tidRun, unchecked, end int64) error {
	r := s.openReader(ctx, end)
	h, err := r.before(unchecked)
	if err != nil {
		return fmt.Errorf("%w: no transaction ends at %d: %w", oidindex.ErrInvalid, unchecked, err)
	}
	r.check = &orderCheck{end: unchecked, runs: []tidRun{known, {unchecked, math.MaxInt64, h.TID + 1, math.MaxUint64}}}
	s.f.check.Store(r.check)
	switch {
	case s.readOnly: // it reports the greatest tid as its last
		return r.scanOrder()
	case known.next > datafs.MagicLen: // an earlier Open has accepted the file
		return nil
	case !r.sampleInOrder(x):
		return r.scanOrder()
	}
	err = r.continueCheck(openCheckBytes)
	for budget := int64(openCheckBytes); err == nil && r.check != nil && budget > 0; budget -= min(h.Length, datafs.MaxWindowGap) {
		if err = r.checkTID(h, &r.tail); err == nil && h.Pos > datafs.MagicLen {
			h, err = r.before(h.Pos)
		}
	}
	if r.check != nil && r.check.refuse(nil) != nil {
		return err
	}
	return ctx.Err() // after any other failure, the rest of the check is left for later
}

// checkBeforeTail ends the check if sc has found an out-of-order tid after the indexed part, and adds
// the result to sc.order.
func (s *Storage) checkBeforeTail(ctx context.Context, sc *scanner) error {
	r := s.openReader(ctx, s.end)
	if r.check == nil || sc.order.least == 0 {
		return nil
	}
	if err := r.scanOrder(); err != nil {
		return err
	}
	if st := s.f.order.Load(); st != nil { // damage may have kept it from reaching the tail
		sc.order = tidOrder{
			least:    min(st.least, sc.order.least),
			peak:     max(st.peak, sc.order.peak),
			greatest: max(st.greatest, sc.order.greatest),
		}
	}
	s.saver.SetSaved(0)
	return nil
}

// sampleInOrder reports whether the tids of a sample of the current records increase with their
// positions. It leaves invalid entries to validateSample.
func (r *logReader) sampleInOrder(x *oidindex.Index) bool {
	sample := slices.SortedFunc(x.Sample(validateObjects), func(a, b oidindex.Entry) int { return cmp.Compare(a.Pos, b.Pos) })
	v, buf := r.s.committerView(r.ctx, r.end), make([]byte, datafs.MaxRecordHeaderLen)
	var last storage.TID
	for _, e := range sample {
		storage.StillOpening(r.ctx)
		if h, _, err := v.recordAt(e.Pos, r.end, e.OID, buf); err == nil {
			if h.TID < last {
				return false
			}
			last = h.TID
		}
	}
	return true
}
