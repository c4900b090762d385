package raidstorage

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/mirror/roster"
	"github.com/zeoraid/raidstorage/internal/mirror/verify"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
	"github.com/zeoraid/raidstorage/internal/state/damage"
)

// If the source's file has no sums, a byte copy depends on a single, unchecked read. The target's sums describe that read,
// so source and target count as uncompared until a second read confirms the first (rules Q5 and V19):
//
//  1. The source reads its log past the page cache, and adopts the sums if they equal the target's sums.
//  2. The source does the same for each blob.
//  3. If that leaves nothing without sums, and no other backend serves, the targets and then the source count as compared.
//
// The progress is not stored. After a difference, a failure, a pack or a restart, the marks make the scrub compare the backends.
// The membership record lists the targets until their bytes are confirmed, so that they cannot outvote the source.

// confirmedBlobs is the number of blobs that one call offers to the source.
const confirmedBlobs = 256

// unconfirmedCopy is a byte copy that awaits the second read.
type unconfirmedCopy struct {
	source, target *session
	prefix         sumkeeper.Copy // of the target, after the copy
	whole          bool           // the byte copy has reached the end of the log

	// The progress, which outlasts an interruption:
	logAgrees bool
	lastBlob  sumkeeper.BlobDigest
}

// confirmations holds the unconfirmed copies whose targets have joined.
type confirmations struct {
	mu      sync.Mutex
	pending []*unconfirmedCopy
	added   chan struct{} // capacity 1
}

func (q *confirmations) add(c *unconfirmedCopy) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.pending = append(q.pending, c)
	signal(q.added)
}

func (q *confirmations) all() []*unconfirmedCopy {
	q.mu.Lock()
	defer q.mu.Unlock()
	return slices.Clone(q.pending)
}

func (q *confirmations) removeFirst(n int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.pending = slices.Delete(q.pending, 0, n)
}

// confirmerOf returns the backend whose second read must confirm a byte copy from source, or nil if none is needed.
func (m *Mirror) confirmerOf(ctx context.Context, source *session) *session {
	for _, c := range m.confirmations.all() {
		if c.source == source || c.target == source {
			return c.source
		}
	}
	if c, err := source.storage.Coverage(ctx); err != nil || c.UncomparedImport || source.b.entry().UnconfirmedCopy {
		return source
	}
	return nil
}

// differsAfter reports whether backends are known to differ in a transaction after tid. A backup that differs from
// them does not count.
func (m *Mirror) differsAfter(tid TID) bool {
	return slices.ContainsFunc(m.damage.Entries(damage.Record, damage.Contents), func(e damage.Entry) bool {
		return e.TID > tid && !e.Archive
	})
}

// markIfDisputed marks the target, which ends at last, as unconfirmed if it will receive data in which the backends differ.
// The target would otherwise give the version of its source a majority in a verification.
func (r *recovery) markIfDisputed(ctx context.Context, last TID) error {
	if r.as.promotes { // verifications omit followers, so it may have received the data before the difference was found
		last = 0
	}
	if r.isSuccessor() || r.b.entry().UnconfirmedCopy || !r.m.differsAfter(last) {
		return nil
	}
	if err := r.m.checkStoreWritable(ctx); err != nil {
		return err
	}
	return r.b.updateEntry(ctx, "copying disputed data to "+r.b.cfg.Name, func(e *roster.Entry) { e.UnconfirmedCopy = true })
}

// recordConfirmed clears UnconfirmedCopy, so that b counts in the votes of a verification again. It does nothing if b
// may hold a copy of disputed data.
func (b *backend) recordConfirmed(ctx context.Context) error {
	if !b.entry().UnconfirmedCopy || b.m.differsAfter(0) {
		return nil
	}
	if err := b.m.checkStoreWritable(ctx); err != nil {
		return err
	}
	return b.updateEntry(ctx, "confirmed the copy on "+b.cfg.Name, func(e *roster.Entry) { e.UnconfirmedCopy = false })
}

// confirmVerified confirms the copies if a verification has found all full backends equal.
func (m *Mirror) confirmVerified(ctx context.Context, opts verify.Options, report VerifyReport) {
	compared := withoutNames(slices.Clone(report.Backends), opts.Missed...)
	isComplete := opts.Blobs && len(report.Unread) == 0 && len(compared) >= m.env().Membership().FullBackends
	if !isComplete || report.internal().HasDisputes() {
		return
	}
	for _, name := range compared {
		if b := m.backendNamed(name); b != nil {
			_ = b.recordConfirmed(ctx) // after a failure, the next verification confirms b
		}
	}
}

// markTarget makes the target count as uncompared and unconfirmed. It also sets ExpectedImport, so that a
// forced start does not take the mirror's own mark for a sign of foreign files.
func (r *recovery) markTarget(ctx context.Context) error {
	if !r.isSuccessor() {
		if err := r.m.checkStoreWritable(ctx); err != nil {
			return err
		}
		mark := func(e *roster.Entry) { e.UnconfirmedCopy, e.ExpectedImport = true, true }
		if err := r.b.updateEntry(ctx, "copying unchecked data to "+r.b.cfg.Name, mark); err != nil {
			return err
		}
	}
	r.unproven.marked, r.unproven.reread = true, false
	return r.target.storage.MarkTarget(ctx)
}

// noteUnconfirmed records that the target has received bytes that source must confirm.
func (c *copier) noteUnconfirmed(ctx context.Context, source *session, whole bool) error {
	prefix, err := c.target.storage.Prefix(ctx)
	if err != nil {
		return err
	}
	c.unconfirmed = &unconfirmedCopy{source: source, target: c.target, prefix: sumkeeper.Copy(prefix), whole: whole}
	return nil
}

// confirmSuccessor makes the second read before a replacement, which may retire the source. It returns false if
// that read does not confirm the copy, or if an earlier attempt has made the copy. A full comparison must then decide.
func (c *copier) confirmSuccessor(ctx context.Context) bool {
	if !c.isSuccessor() || !c.unproven.marked || c.unproven.reread {
		return true
	}
	c.m.throttle.Stops(c.b.cfg.Name)
	if copied := c.unconfirmed; copied != nil {
		c.unconfirmed = nil
		run := &confirmation{m: c.m, source: copied.source, copies: []*unconfirmedCopy{copied}}
		c.unproven.reread = run.reread(ctx, copied) == nil
		if c.unproven.reread {
			_ = run.settle(ctx) // after a failure, a scrub clears the marks
		}
	}
	return c.unproven.reread
}

// confirmCopies runs until the mirror closes.
func (m *Mirror) confirmCopies() {
	for {
		select {
		case <-m.confirmations.added:
		case <-m.ctx.Done():
			return
		}
		for len(m.confirmations.all()) > 0 && m.ctx.Err() == nil {
			m.confirmPending()
		}
		m.scrubbing.wake()
	}
}

// confirmPending continues the confirmations until they end, or must yield to a pack or a recovery.
func (m *Mirror) confirmPending() {
	ctx, cancel := context.WithCancel(loadhint.Background(heal.Direct(m.ctx)))
	defer cancel()
	done, err := m.env().Background(ctx, "recording of checksums", cancel)
	if err != nil {
		return
	}
	defer done()
	pending := m.confirmations.all()
	run := &confirmation{m: m}
	run.copies = slices.DeleteFunc(slices.Clone(pending), func(c *unconfirmedCopy) bool { return !c.source.serves() || !c.target.serves() })
	if len(run.copies) > 0 {
		run.source = run.copies[0].source
		m.cfg.Logger.Info("reading the source of a copy again to confirm its checksums", "backend", run.source.Name())
		switch err := run.run(ctx); {
		case err == nil:
			m.cfg.Logger.Info("second read has confirmed the checksums", "backend", run.source.Name())
		case ctx.Err() != nil:
			return
		case len(m.uncomparedBackends()) > 0: // otherwise a verification has compared them meanwhile
			m.cfg.Logger.Info("second read is not enough; the backends need a verification", "backend", run.source.Name(), "reason", err)
		}
	}
	for _, s := range m.view.Load().sessions {
		s.refreshCoverage(ctx)
	}
	m.confirmations.removeFirst(len(pending))
}

// confirmation is one attempt to confirm the copies of a source.
type confirmation struct {
	m      *Mirror
	source *session
	copies []*unconfirmedCopy
}

func (r *confirmation) run(ctx context.Context) error {
	for _, c := range r.copies {
		err := r.reread(ctx, c)
		if err == nil {
			err = c.target.b.recordConfirmed(ctx)
		}
		if err != nil {
			return err
		}
	}
	return r.settle(ctx)
}

func (r *confirmation) reread(ctx context.Context, c *unconfirmedCopy) error {
	if err := r.rereadLog(ctx, c); err != nil {
		return err
	}
	return r.rereadBlobs(ctx, c)
}

// settle makes the targets and then the source count as compared, after the second read has agreed with all copies.
func (r *confirmation) settle(ctx context.Context) error {
	for _, s := range r.m.view.Load().sessions {
		isWholeCopyTo := func(c *unconfirmedCopy) bool { return c.target == s && c.whole }
		if s != r.source && !slices.ContainsFunc(r.copies, isWholeCopyTo) {
			return fmt.Errorf("backend %s is not a complete byte copy", s.Name())
		}
	}
	// This covers the block in which later commits begin, counts the blobs, and saves the sums.
	if err := r.adoptRest(ctx, r.copies[0].prefix.End); err != nil {
		return err
	}
	r.source.refreshCoverage(ctx)
	if r.source.gap().blobs > 0 {
		return errors.New("some blobs have no equal copy")
	}
	for _, c := range r.copies {
		if _, err := c.target.storage.SettleTarget(ctx, c.prefix); err != nil { // a target that refuses stays uncompared
			return err
		}
	}
	settled, err := r.source.storage.SettleSource(ctx, r.copies[0].prefix)
	if err == nil && !settled {
		return errors.New("the copy has not confirmed the index, or all of the data file")
	}
	return err
}

func (r *confirmation) rereadLog(ctx context.Context, c *unconfirmedCopy) (err error) {
	if c.logAgrees {
		return nil
	}
	var result sumkeeper.LogReread
	for !result.Done && err == nil {
		result, err = r.source.storage.RereadLog(ctx, c.prefix)
	}
	c.logAgrees = result.Equal
	if err == nil && !result.Equal {
		return fmt.Errorf("the data file does not match the checksums of its copy on %s", c.target.Name())
	}
	return err
}

func (r *confirmation) rereadBlobs(ctx context.Context, c *unconfirmedCopy) error {
	for {
		page, err := c.target.storage.ListBlobs(ctx, sumkeeper.BlobRange{After: c.lastBlob, Through: c.prefix.Last})
		switch {
		case err != nil:
			return err
		case page == nil:
			return fmt.Errorf("backend %s cannot list the checksums of its blobs", c.target.Name())
		case len(page.Blobs) == 0:
			return nil
		}
		for blobs := page.Blobs; len(blobs) > 0; {
			result, err := r.source.storage.RereadBlobs(ctx, c.prefix, blobs[:min(len(blobs), confirmedBlobs)])
			if err != nil {
				return err
			}
			if !result.Equal || result.Count <= 0 || result.Count > int64(len(blobs)) {
				return fmt.Errorf("a blob does not match the checksums of its copy on %s", c.target.Name())
			}
			c.lastBlob, blobs = blobs[result.Count-1], blobs[result.Count:]
		}
	}
}

// adoptRest makes the source record sums for the rest of its data, from the cursor on.
func (r *confirmation) adoptRest(ctx context.Context, cursor int64) (err error) {
	for step := (sumkeeper.Progress{Cursor: cursor}); !step.Done && err == nil; {
		step, err = r.source.storage.AdoptMatching(ctx, step.Cursor)
	}
	return err
}
