package raidstorage

// Missing blob files are retried in the background (V9). A blob that was recorded as lost may
// arrive later on one backend, from an rsync that was still running or from a backup, and a
// read or a verification may find that one backend lacks a file. Each pass checks these blobs on
// every backend, copies them where they are missing, and updates the membership record and
// WarningBlobsMissing. A blob leaves the record only when every backend has it.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/backoff"
	"github.com/zeoraid/raidstorage/internal/deadline"
)

const (
	// blobRetryInterval is the shortest pause between two passes. The pause is at least
	// blobRetryFactor times as long as the last pass took.
	blobRetryInterval = 30 * time.Second
	blobRetryFactor   = 10
	// blobSettleTime is how long a file must be unchanged before it is copied: it may still
	// be arriving.
	blobSettleTime = 3 * time.Second
	// A scan of the log proceeds in batches of about this many blobs or record bytes, so
	// that an interruption loses little work.
	blobBatchCount = 1000
	blobBatchBytes = 64 << 20
)

// missingBlobs supplements Membership.LostBlobs in memory. It is guarded by Mirror.mu; the
// lists are replaced, never modified.
type missingBlobs struct {
	suspect *LostBlobs // reported since the last pass began, not yet checked
	partial *LostBlobs // present on some backends and missing on others

	watched []watchedBlob // used only by retryMissingBlobs, without the lock
}

// suspectBlob has the next pass check a blob that a backend did not find.
func (m *Mirror) suspectBlob(b LostBlob) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.missing.suspect = m.missing.suspect.and(&LostBlobs{Count: 1, First: []LostBlob{b}, Last: b.TID})
}

func (m *Mirror) setPartialBlobs(partial *LostBlobs) {
	m.mu.Lock()
	m.missing.partial = partial
	m.mu.Unlock()
	m.updateBlobWarning()
}

// updateBlobWarning raises, updates or clears WarningBlobsMissing.
func (m *Mirror) updateBlobWarning() {
	m.mu.Lock()
	defer m.mu.Unlock()
	all := m.ledger.current().LostBlobs.and(m.missing.partial)
	if all == nil || len(all.First) == 0 {
		m.clearWarningLocked(WarningBlobsMissing, "")
		return
	}
	what := "1 blob file is"
	if all.Count > 1 {
		what = fmt.Sprintf("%d blob files are", all.Count)
	}
	m.setWarningLocked(Warning{
		Kind:    WarningBlobsMissing,
		Message: fmt.Sprintf("%s missing on one or more backends (first: object %v, transaction %v)", what, all.First[0].OID, all.First[0].TID),
		Hint:    "zeoraid verify lists them; restore lost files from a backup into a backend's blob directory",
	})
}

// retryMissingBlobs runs a pass at once and then periodically, until the mirror closes.
func (m *Mirror) retryMissingBlobs() {
	for {
		began := time.Now()
		if err := errors.Join(m.checkWatchedBlobs(), m.runBlobPass()); err != nil && !m.closing() {
			m.cfg.Logger.Info("check of missing blobs failed; will retry", "err", err)
		}
		if backoff.Sleep(m.ctx, max(blobRetryInterval, blobRetryFactor*time.Since(began))) != nil {
			return
		}
	}
}

// blobPass is one pass over the missing blobs.
type blobPass struct {
	m        *Mirror
	recorded *LostBlobs // Membership.LostBlobs when the pass began
	todo     *LostBlobs
	next     TID // the first transaction that has not been checked

	lost       *LostBlobs // missing on every backend that was checked
	partial    *LostBlobs
	incomplete bool // a backend could not be checked
	copied     int
	failure    error // of the last copy that failed
}

func (m *Mirror) runBlobPass() error {
	m.mu.Lock()
	p := &blobPass{m: m, recorded: m.ledger.current().LostBlobs}
	suspect := m.missing.suspect
	m.missing.suspect = nil
	p.todo = p.recorded.and(m.missing.partial).and(suspect)
	m.mu.Unlock()
	if p.todo == nil || len(p.todo.First) == 0 {
		return nil
	}
	err := p.run()
	if err != nil {
		m.mu.Lock()
		m.missing.suspect = m.missing.suspect.and(suspect)
		m.mu.Unlock()
	}
	return err
}

func (p *blobPass) run() error {
	m := p.m
	for p.next = p.todo.First[0].TID; p.next <= p.todo.Last; {
		if err := p.batch(); err != nil {
			return err
		}
	}
	if p.copied > 0 {
		m.cfg.Logger.Info("copied missing blobs", "count", p.copied)
	}
	if p.failure != nil {
		m.cfg.Logger.Info("missing blob was not copied; will retry", "err", p.failure)
	}
	m.setPartialBlobs(p.partial)
	lost := p.lost
	switch {
	case p.incomplete:
		lost = lost.and(p.recorded)
	case p.recorded != nil: // a restart must not forget what has arrived and was not copied
		lost = lost.and(p.partial)
	}
	if sameLost(lost, p.recorded) {
		return nil
	}
	return m.ledger.setLost(m.ctx, func(now *LostBlobs) *LostBlobs {
		if sameLost(now, p.recorded) {
			return lost
		}
		return now.and(lost) // a recovery or a verification has changed it meanwhile
	})
}

// batch checks the next blobs. It yields to packs, recoveries and configuration changes, and
// then returns nil without advancing.
func (p *blobPass) batch() error {
	m := p.m
	ctx, cancel := context.WithCancel(m.ctx)
	defer cancel()
	shared, err := m.exclusion.yielding(ctx, "check of missing blobs", cancel, func(string) {})
	if err != nil {
		return err
	}
	defer m.exclusion.leave(shared)
	blobs, through, err := p.candidates(ctx)
	var checked []locatedBlob
	if err == nil {
		checked, err = p.check(ctx, blobs)
	}
	if ctx.Err() != nil {
		return m.ctx.Err()
	}
	if err != nil {
		return err
	}
	for _, c := range checked {
		list := &p.partial
		if len(c.holders) == 0 {
			list = &p.lost
		}
		if len(c.lacking) > 0 {
			*list = cmp.Or(*list, new(LostBlobs))
			(*list).add(c.LostBlob)
		}
	}
	p.next = through + 1
	return nil
}

// candidates returns the blobs to check from p.next up to through. If more are missing than a
// LostBlobs lists, these are all blobs in that part of the log.
func (p *blobPass) candidates(ctx context.Context) (blobs []LostBlob, through TID, err error) {
	if p.todo.Count <= int64(len(p.todo.First)) {
		return p.todo.First, p.todo.Last, nil
	}
	began, bytes := time.Now(), 0
	through = p.todo.Last
	for txn, err := range p.m.Iterate(ctx, p.next, p.todo.Last) {
		if err != nil {
			return nil, 0, err
		}
		for r, err := range txn.Records {
			if err != nil {
				return nil, 0, err
			}
			if bytes += len(r.Data); r.OpenBlob != nil {
				blobs = append(blobs, LostBlob{r.OID, r.TID})
			}
		}
		if len(blobs) >= blobBatchCount || bytes >= blobBatchBytes {
			through = txn.TID
			break
		}
	}
	slices.SortFunc(blobs, compareLost)
	return slices.Compact(blobs), through, backoff.Sleep(ctx, time.Since(began)) // leave the disk to clients half of the time
}

// check locates blobs, copies them where possible, and returns those that are still in the log.
func (p *blobPass) check(ctx context.Context, blobs []LostBlob) (checked []locatedBlob, err error) {
	m := p.m
	view := m.view.Load()
	if len(view.sessions) == 0 {
		return nil, &UnavailableError{Need: 1}
	}
	for _, b := range blobs {
		sessions, complete := m.blobSessions(view, b.TID)
		c, err := m.locateBlob(ctx, sessions, b)
		if err != nil {
			return nil, err
		}
		p.incomplete = p.incomplete || !complete
		if len(c.lacking) > 0 {
			r, err := recordAt(ctx, c.lacking[0], b.OID, b.TID)
			if err != nil {
				return nil, err
			}
			if r.TID != b.TID {
				continue // a pack has removed its record
			}
		}
		checked = append(checked, c)
	}
	// A full backend that is away may hold the right file, which two wrong ones would outvote.
	if m.cfg.AutoRecover != AutoRecoverOn || len(view.sessions) < m.fullMembers() || !slices.ContainsFunc(checked, locatedBlob.copyable) {
		return checked, nil
	}
	if err := backoff.Sleep(ctx, blobSettleTime); err != nil {
		return nil, err
	}
	for i := range checked {
		if c := &checked[i]; c.copyable() {
			c.lacking = slices.DeleteFunc(c.lacking, func(target *session) bool { return p.copyTo(ctx, *c, target) })
		}
	}
	return checked, nil
}

// copyTo copies a blob to target, and reports whether it succeeded.
func (p *blobPass) copyTo(ctx context.Context, c locatedBlob, target *session) bool {
	err := deadline.Do(ctx, p.m.blobPolicy(), func(ctx context.Context) error {
		return copyBlob(ctx, c.LostBlob, c.holders, blobHolder{session: target})
	})
	switch {
	case err == nil:
		p.copied++
		p.m.watchBlob(c.LostBlob, c.holders[0], target)
		target.b.repairs.Add(1)
	case !errors.Is(err, errors.ErrUnsupported):
		p.failure = fmt.Errorf("copy blob of object %v, transaction %v to backend %s: %w", c.OID, c.TID, target.b.cfg.Name, err)
	}
	return err == nil
}

// blobSessions returns the sessions that should hold the blobs of transaction tid, and whether
// these are all backends other than spares.
func (m *Mirror) blobSessions(v *view, tid TID) (sessions []*session, complete bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	sessions, complete = slices.Clone(v.sessions), true
	for _, b := range m.backends {
		switch {
		case b.role.Actual == RoleSpare || slices.Contains(v.sessions, b.session):
		case b.state == StateFollowing && b.session != nil && b.lastTID >= tid:
			sessions = append(sessions, b.session)
		default:
			complete = false
		}
	}
	return sessions, complete
}
