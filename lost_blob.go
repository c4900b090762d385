package raidstorage

// Blobs whose files are lost. Real sites have some: a disk was full, a directory was not
// copied with its database. Nothing stops because of them, and nothing hides them (V9):
//
//	a read, or a copy of the log, that does not find a blob on one backend takes it from
//	another one
//	what nobody has is copied as a record without its blob, which is what the source has,
//	too, and noted in the membership record
//	a comparison of logs takes a record whose blob is lost on one side for the same record
//	(compare.go); a recovery that compares everything puts back what the target has lost
//	a verification names those that nobody has, and corrects the record
//	a background task copies blobs that turn up later, and warns until then (missing_blobs.go)

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
)

// LostBlobs lists blobs whose records exist, but whose files are missing on every in-sync
// backend.
type LostBlobs struct {
	Count int64      `json:"count"`
	First []LostBlob `json:"first"` // the first 100 at most, in log order
	Last  TID        `json:"last"`  // the latest transaction with a lost blob
}

// LostBlob identifies one lost blob.
type LostBlob struct {
	OID OID `json:"oid"`
	TID TID `json:"tid"`
}

// maxLostListed bounds LostBlobs.First.
const maxLostListed = 100

// String describes the lost blobs in one line.
func (l *LostBlobs) String() string {
	s := fmt.Sprintf("%d blobs are lost: their records exist, but no backend has their files: object %v, transaction %v",
		l.Count, l.First[0].OID, l.First[0].TID)
	if l.Count == 1 {
		return fmt.Sprintf("a blob is lost: its record exists, but no backend has its file: object %v, transaction %v", l.First[0].OID, l.First[0].TID)
	}
	for _, b := range l.First[1:min(len(l.First), 3)] {
		s += fmt.Sprintf("; object %v, transaction %v", b.OID, b.TID)
	}
	if l.Count > 3 {
		s += "; ..."
	}
	return s
}

// add notes one that comes after all others.
func (l *LostBlobs) add(b LostBlob) {
	l.Count++
	l.Last = b.TID
	if len(l.First) < maxLostListed {
		l.First = append(l.First, b)
	}
}

// and returns the blobs of both, which may be the same ones; either may be nil.
func (l *LostBlobs) and(o *LostBlobs) *LostBlobs {
	switch {
	case l == nil || l.Count == 0:
		return o
	case o == nil || o.Count == 0:
		return l
	}
	all := slices.Concat(l.First, o.First)
	slices.SortStableFunc(all, compareLost)
	all = slices.Compact(all)
	both := &LostBlobs{Count: max(l.Count, o.Count, int64(len(all))), First: all[:min(len(all), maxLostListed)], Last: max(l.Last, o.Last)}
	if l.Last < o.First[0].TID || o.Last < l.First[0].TID {
		both.Count = l.Count + o.Count
	}
	return both
}

// compareLost orders blobs by transaction, then by object.
func compareLost(a, b LostBlob) int {
	return cmp.Or(cmp.Compare(a.TID, b.TID), cmp.Compare(a.OID, b.OID))
}

// anyBlob returns r, a record of s, with a blob that comes from another backend if s does not
// have it. lost, if not nil, is called when nobody has it: then opening it is a *NotFoundError.
func (s *session) anyBlob(r Record, lost func()) Record {
	open := r.OpenBlob
	if open == nil {
		return r
	}
	r.OpenBlob = func(ctx context.Context) (io.ReadCloser, error) {
		blob, err := open(ctx)
		if !isA[*NotFoundError](err) {
			return blob, err
		}
		s.m.suspectBlob(LostBlob{r.OID, r.TID})
		blob, all, other := s.m.blobElsewhere(ctx, s.m.view.Load(), s, r.OID, r.TID)
		switch {
		case blob != nil:
			return blob, nil
		case !all: // it may have it
			return nil, other
		case lost != nil:
			lost()
		}
		return nil, err
	}
	return r
}

// blobElsewhere opens a blob that s, which may be nil, does not have on another backend. all
// tells that none of them has it, else err says why one could not tell.
func (m *Mirror) blobElsewhere(ctx context.Context, v *view, s *session, oid OID, tid TID) (blob io.ReadCloser, all bool, err error) {
	for _, o := range v.sessions {
		if o == s {
			continue
		}
		loader, unsupported := Can[BlobLoader](o.storage)
		if unsupported != nil {
			continue
		}
		blob, failed := loader.OpenBlob(ctx, oid, tid)
		if failed == nil {
			return blob, true, nil
		}
		if !isA[*NotFoundError](failed) {
			err = &BackendError{Backend: o.b.cfg.Name, Op: "open blob", Err: failed}
		}
	}
	return nil, err == nil, err
}

// putBackBlobs gives the target the blobs that it has lost, as far as its storage can take
// them (Mender). Those of others stay lost there, and are read from other backends.
func (r *recovery) putBackBlobs(ctx context.Context) error {
	lacks := r.found.lacks
	mender, err := Can[Mender](r.target.storage)
	if len(lacks) == 0 || err != nil {
		if len(lacks) > 0 {
			for _, b := range lacks {
				r.m.suspectBlob(b)
			}
			r.found.lacks = nil
			r.m.cfg.Logger.Warn("backend is missing blobs and its storage cannot restore them; other backends may have them", "backend", r.b.cfg.Name, "count", len(lacks), "oid", lacks[0].OID, "tid", lacks[0].TID)
		}
		return nil
	}
	count := 0
	for _, b := range lacks {
		done, err := r.putBack(ctx, mender, b)
		if err != nil {
			return fmt.Errorf("restore blob of object %v, transaction %v: %w", b.OID, b.TID, err)
		}
		if done {
			count++
		}
	}
	r.found.lacks = nil
	r.m.cfg.Logger.Info("restored missing blobs", "backend", r.b.cfg.Name, "count", count, "lost_everywhere", len(lacks)-count)
	return nil
}

// putBack gives the target one blob; done is false if nobody has it.
func (r *recovery) putBack(ctx context.Context, mender Mender, b LostBlob) (done bool, err error) {
	read := func(use func(io.Reader) error) error {
		blob, _, err := r.m.blobElsewhere(ctx, r.m.view.Load(), nil, b.OID, b.TID)
		if blob == nil {
			return cmp.Or(err, error(&NotFoundError{OID: b.OID, Serial: b.TID}))
		}
		defer blob.Close()
		return use(blob)
	}
	var sum BlobSum
	err = read(func(blob io.Reader) (err error) {
		sum, err = SumBlob(ctx, blob)
		return err
	})
	if isA[*NotFoundError](err) {
		return false, nil // or a pack has dropped it
	}
	if err != nil {
		return false, err
	}
	return true, read(func(blob io.Reader) error {
		staged, err := mender.StageBlob(ctx, b.OID, b.TID, sum, blob)
		if err != nil {
			return err
		}
		defer staged.Discard()
		_, err = staged.Place(ctx, "")
		return err
	})
}

// addLost adds blobs to the record, when the commit slot is free.
func (l *ledger) addLost(lost *LostBlobs) {
	m := l.m
	if lost.Count == 0 {
		return
	}
	m.cfg.Logger.Warn("blobs are lost", "count", lost.Count, "reason", lost.String())
	m.run(func() {
		if err := l.setLost(m.ctx, func(old *LostBlobs) *LostBlobs { return old.and(lost) }); err != nil {
			m.cfg.Logger.Warn("cannot save lost blobs in the membership record", "err", err)
		}
	})
}

// setLost changes what the record says about lost blobs. It waits for a commit under way.
func (l *ledger) setLost(ctx context.Context, edit func(old *LostBlobs) *LostBlobs) error {
	m := l.m
	if err := m.pipeline.hold(ctx); err != nil {
		return err
	}
	defer m.pipeline.unlock()
	lost := edit(l.current().LostBlobs)
	if sameLost(lost, l.current().LostBlobs) {
		return nil
	}
	reason := "all lost blobs restored"
	if lost != nil {
		reason = lost.String()
	}
	next := l.current().next(m.now(), reason)
	next.LostBlobs = lost
	defer m.updateBlobWarning()
	return l.set(context.WithoutCancel(ctx), next)
}

func sameLost(a, b *LostBlobs) bool {
	if a == nil || b == nil {
		return a == b
	}
	return a.Count == b.Count && a.Last == b.Last && slices.Equal(a.First, b.First)
}

// Blobs that a verification does not find (V9). Whether a file is there is looked at for
// every record, even where blobs are not compared; who cannot tell without reading it is asked
// only when another one has lost it.

// lostEverywhere is what a finding says about a blob that is nowhere.
const lostEverywhere = "no in-sync backend has the blob: it can only be restored from a backup"

// askForBlob asks those who were not yet for a blob that another one has lost.
func (v *verification) askForBlob(ctx context.Context, sides []*side, sums []*digest, kinds map[*side]FindingKind, b LostBlob) {
	for i, x := range sides {
		if _, err := Can[Mender](x.storage); err == nil || sums[i] == nil || v.opts.Blobs {
			continue
		}
		lost, err := patient(ctx, v, x, func() (bool, error) { return lacksBlob(ctx, x.session, b) })
		if err != nil {
			v.lost(ctx, x, err)
		}
		if lost {
			sums[i], kinds[x] = nil, FindingBlob
		}
	}
}

// noteLost counts a blob that is missing on every backend, each of which has a finding. One
// that is missing on only some, and was not repaired, is left to retryMissingBlobs.
func (v *verification) noteLost(f Finding) {
	if f.Kind != FindingBlob || f.Repaired {
		return
	}
	if f.Detail != lostEverywhere {
		v.blobsLeft = true
		v.m.suspectBlob(LostBlob{f.OID, f.TID})
		return
	}
	all, b := &v.report.LostBlobs, LostBlob{f.OID, f.TID}
	if *all == nil {
		*all = new(LostBlobs)
	}
	if v.lastLost != b {
		v.lastLost = b
		(*all).add(b)
	}
}

// lacksBlob tells whether a backend that has a record with a blob does not have the blob.
func lacksBlob(ctx context.Context, s *session, b LostBlob) (bool, error) {
	loader, err := Can[BlobLoader](s.storage)
	if err != nil {
		return true, nil
	}
	blob, err := loader.OpenBlob(ctx, b.OID, b.TID)
	if isA[*NotFoundError](err) {
		return true, nil
	}
	if err != nil {
		return false, err
	}
	return false, blob.Close()
}

// staysLost tells whether a finding is about a blob that its backend cannot be given back: the
// others answer for it, so that it is no reason to do without this copy of all the rest.
func (v *verification) staysLost(f Finding) bool {
	if f.Kind != FindingBlob {
		return false
	}
	i := slices.IndexFunc(v.sides, func(x *side) bool { return x.b.cfg.Name == f.Backend })
	if i < 0 {
		return false
	}
	_, err := Can[Mender](v.sides[i].storage)
	return err != nil
}

// recordLost makes the membership record say what a verification that came to its end has
// found about lost blobs, provided that somebody could tell.
func (v *verification) recordLost(ctx context.Context) error {
	tells := v.opts.Blobs || slices.ContainsFunc(v.sides, func(x *side) bool {
		_, err := Can[Mender](x.storage)
		return err == nil
	})
	if !tells || len(v.alive()) == 0 {
		return nil
	}
	if v.blobsLeft || len(v.report.LeftOut) > 0 || len(v.report.Unread) > 0 {
		// A blob that has turned up is not on every backend yet, so it must stay on record.
		return v.m.ledger.setLost(ctx, func(old *LostBlobs) *LostBlobs { return old.and(v.report.LostBlobs) })
	}
	v.m.setPartialBlobs(nil)
	return v.m.ledger.setLost(ctx, func(*LostBlobs) *LostBlobs { return v.report.LostBlobs })
}
