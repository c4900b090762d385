package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
)

// maxStalls is how many attempts in a row may store nothing before a routine base is given up.
const maxStalls = 10

// draft is a base that is being written.
type draft struct {
	manifest
	prefix string
	// limit is the latest horizon with which the base belongs to the history. It matters for a base
	// that an earlier run has started.
	limit storage.TID
	known *Blobs // the blobs that are not read again (rule B10)
	// replaces describes what a restore reads without this base. It is nil if that is incomplete.
	replaces    *findings
	predecessor *Point // may be nil
}

// after returns the last transaction in the stored parts, or 0.
func (d *draft) after() storage.TID {
	if n := len(d.Parts); n > 0 {
		return d.Parts[n-1].Through.tid()
	}
	return 0
}

// note adds a transaction to the manifest.
func (d *draft) note(m storage.Meta) {
	d.First = cmp.Or(d.First, hexTID(m.TID))
	if m.Status == storage.StatusPacked {
		d.Horizon = max(d.Horizon, hexTID(m.TID))
	}
}

// addPart adds a stored part to the manifest.
func (d *draft) addPart(o Object, c *contents) {
	name := path.Base(o.Key)
	for i := range c.entries {
		d.note(c.entries[i].meta())
	}
	if n, ok := parsePartName(name); ok {
		d.Horizon = max(d.Horizon, hexTID(n.horizon))
	}
	d.Parts, d.Bytes = append(d.Parts, part{name, c.entries[len(c.entries)-1].TID, o.Size}), d.Bytes+c.size
}

// writeBase copies the source's log up to the end of h, or completes an interrupted base, while the
// log of the run continues. Packs continue too: the base is valid from the pack horizon at its
// completion. audit is the result of an audit that followed sv.
func (s *session) writeBase(ctx context.Context, sv *survey, h *history, audit *findings) error {
	s.state.update(func(st *state) { st.BaseRunning = true })
	defer s.state.update(func(st *state) { st.BaseRunning = false })
	d, err := s.newDraft(ctx, h)
	if err == nil {
		d.known, err = s.a.indexBlobs(ctx, sv, h, audit.stored)
	}
	if err != nil {
		return fmt.Errorf("write base: %w", err)
	}
	maps.Copy(d.known.accepted, s.upkeep.accepted)
	d.known.markDamaged(s.upkeep.differing)
	d.predecessor = s.predecessor(sv, h)
	if h.newestBase() != nil && audit.damage == nil {
		d.replaces = audit
	}
	s.log.Info("backup base started", "run", s.run.id, "tid", d.Through.tid(), "resumed_parts", len(d.Parts))
	s.removeInterrupted(ctx, sv, d)
	defer s.logReplaced(d) // after a failure too, because the next attempt skips the stored parts
	resumed := len(d.Parts)
	if err := s.writeParts(ctx, d); err != nil {
		err = fmt.Errorf("write base: %w", err)
		s.interrupted(ctx, d, len(d.Parts) > resumed, h.newestBase() != nil, err)
		return err
	}
	d.Accepted = d.known.listAccepted()
	for _, b := range h.bases {
		d.Sequence = max(d.Sequence, b.Sequence+1)
	}
	err = s.a.putDocument(ctx, d.prefix+manifestName, d.manifest)
	// Even after an error the manifest may exist. Blobs that only earlier bases name can then
	// expire, so no segment may start to name them (rule B6).
	unlock, lockErr := s.lockLog(ctx)
	if lockErr != nil {
		return lockErr
	}
	s.blobs.replace(nil)
	unlock()
	s.upkeep.audited, s.upkeep.stalls = time.Time{}, 0
	if err == nil {
		s.setDiffering(ctx, slices.DeleteFunc(s.upkeep.differing, blobUse.isProvisional)) // the audit finds those that are left
		s.log.Info("backup base complete", "run", s.run.id, "tid", d.Through.tid(), "bytes", d.Bytes)
	}
	return err
}

// logReplaced warns that d has other blobs than earlier timelines, which a restore of an earlier time then gets too.
func (s *session) logReplaced(d *draft) {
	for _, t := range d.known.timelines {
		if t.replaced > 0 {
			s.log.Warn("backup base replaces archived blobs with those of the database", "blobs", t.replaced, "earlier_run", t.run,
				"first_oid", t.first.id().OID, "first_tid", t.first.id().TID,
				"hint", "if the blobs were not meant to change, restore the backup with -run "+t.run+" before that run expires")
		}
	}
}

// interrupted handles a failed attempt. The parts stay for the next one, unless the archive is
// restorable without them and the store seems to be full: the log then needs their space.
func (s *session) interrupted(ctx context.Context, d *draft, progress, optional bool, cause error) {
	u := &s.upkeep
	u.stalls++
	if progress {
		u.stalls, u.progress = 0, true
	}
	seemsFull := osfile.IsFull(cause) || u.stalls >= maxStalls
	if !optional || s.cfg.NoExpire || !seemsFull {
		return
	}
	objects, err := s.a.list(ctx, d.prefix) // also a part whose upload seemed to fail
	if err == nil && s.isNewestRun(ctx) && s.a.deleteAll(ctx, keysOf(objects)) == nil {
		u.stalls = 0
		u.progress = false
		u.postponed = cause
		u.nextBase = time.Now().Add(s.scaled(day))
	}
}

// isNewestRun reports whether no successor has started, which may be writing or completing any base.
func (s *session) isNewestRun(ctx context.Context) bool {
	runs, err := s.a.loadRuns(ctx)
	return err == nil && len(runs) > 0 && runs[len(runs)-1].id == s.run.id
}

// newDraft returns the interrupted base of h with its usable parts, or else a new base.
func (s *session) newDraft(ctx context.Context, h *history) (*draft, error) {
	if b, limit := h.resumable(); b != nil && b.through >= s.upkeep.accepted.last() {
		if d, err := s.resume(ctx, b, limit); d != nil || err != nil {
			return d, err
		}
	}
	return &draft{manifest: manifest{Through: hexTID(h.head.last)}, limit: storage.MaxTID,
		prefix: fmt.Sprintf("base/%s-%v-%s/", s.run.id, h.head.last, randomName()[:8])}, nil
}

// resume returns b as a draft, or nil if a pack or an acceptance has made it useless.
func (s *session) resume(ctx context.Context, b *base, limit storage.TID) (*draft, error) {
	inLog := func(tid storage.TID) (bool, error) {
		found, _, err := compare.FirstFrom(ctx, s.source.Storage, tid, tid)
		return found == tid, err
	}
	if ok, err := inLog(b.through); !ok || err != nil {
		return nil, err
	}
	if limit != storage.MaxTID {
		if _, packed, err := compare.FirstFrom(ctx, s.source.Storage, limit+1, storage.MaxTID); packed || err != nil {
			return nil, err
		}
	}
	parts := b.storedParts()
	for ; len(parts) > 0; parts = parts[:len(parts)-1] { // writeParts must meet the last transaction
		if ok, err := inLog(parts[len(parts)-1].through); err != nil {
			return nil, err
		} else if ok {
			break
		}
	}
	d := &draft{manifest: manifest{Through: hexTID(b.through)}, prefix: b.prefix, limit: limit}
	outdated := false
	_, err := s.a.readAhead(ctx, parts, false, func(p piece, c *contents) bool {
		d.addPart(p.segment.Object, c)
		outdated = s.upkeep.accepted.rejectsAny(c)
		return !outdated
	})
	if outdated || errors.Is(err, ErrDamaged) || d.Horizon.tid() > limit { // a part with the same contents would get the same key
		return nil, nil
	}
	return d, err
}

// removeInterrupted deletes the parts of all interrupted bases, except those that d has taken over.
// Expiry deletes what it leaves, such as the parts of release 0.3.0, which may only lack their manifest.
func (s *session) removeInterrupted(ctx context.Context, sv *survey, d *draft) {
	var keys []string
	for _, r := range sv.runs {
		for _, b := range r.bases {
			for name, o := range b.objects {
				if _, isPart := parsePartName(name); isPart && b.interrupted() && !d.reuses(b, name) {
					keys = append(keys, o.Key)
				}
			}
		}
	}
	if len(keys) == 0 || s.cfg.NoExpire {
		return
	}
	if isOnlyWriter := s.clones(sv) == nil && s.isNewestRun(ctx); isOnlyWriter {
		_ = s.a.deleteAll(ctx, keys)
	}
}

// reuses reports whether d has taken over the named part of b.
func (d *draft) reuses(b *base, name string) bool {
	return b.prefix == d.prefix && slices.ContainsFunc(d.Parts, func(p part) bool { return p.Name == name })
}

// writeParts stores the parts that d lacks, and completes its manifest.
func (s *session) writeParts(ctx context.Context, d *draft) error {
	if d.after() != d.Through.tid() {
		if err := s.copyParts(ctx, d); err != nil {
			return err
		}
	}
	if d.Horizon.tid() > d.limit {
		return fmt.Errorf("the source was packed beyond the run that started %s", d.prefix)
	}
	return nil
}

func (s *session) copyParts(ctx context.Context, d *draft) error {
	var c *copier
	defer func() { c.close() }()
	horizon := &packHorizon{source: s.source.Storage}
	skip, through := d.after(), d.Through.tid()
	parts := &partQueue{draft: d}
	defer parts.wait(0)
	check := s.newBaseCheck(ctx, d)
	defer check.close()
	// A transaction whose tid steps back can follow later ones, so both ends are found here.
	for txn, err := range verifiedLog(ctx, s.source.Storage, 0, storage.MaxTID) {
		if err == nil && c == nil {
			c, err = s.newCopier(ctx, horizon.packedAway)
		}
		if err != nil {
			return err
		}
		if txn.TID > through && !txn.StepsBack {
			break
		}
		if skip != 0 {
			if txn.TID == skip {
				skip = 0
			}
			continue
		}
		if err := s.checkNotWorse(d, txn); err != nil {
			return err
		}
		if txn, err = check.checked(ctx, txn); err != nil {
			return err
		}
		d.note(txn.Meta)
		c.earlier, c.known = parts, d.known
		if err := c.add(ctx, txn); err != nil {
			return err
		}
		if !c.full() && txn.TID != through {
			continue
		}
		if err := cmp.Or(horizon.update(ctx), parts.wait(pipelinedParts-1)); err != nil {
			return err
		}
		d.Horizon = max(d.Horizon, hexTID(horizon.tid))
		parts.add(ctx, c, d.Horizon.tid())
		c = nil
		if !s.a.pipelined || txn.TID == through {
			if err := parts.wait(0); err != nil || txn.TID == through {
				return err
			}
		}
	}
	if skip != 0 || through != s.position() { // a pack has dropped it, which the next attempt finds
		return fmt.Errorf("transaction %v is no longer in the log", cmp.Or(skip, through))
	}
	return fmt.Errorf("%w: transaction %v is no longer in the log", errDiverged, through)
}
