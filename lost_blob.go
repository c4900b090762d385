package raidstorage

// Real sites have blobs whose files are lost: a disk was full, or a directory was not copied with
// its database. A lost blob neither stops an operation nor goes unreported (rule V9):
//
//   - A read or a log copy that does not find a blob on one backend takes it from another.
//   - If no backend has it, its record is copied without it, and the loss is stored in the
//     membership record.
//   - Log comparisons treat a record whose blob is lost on one side as equal. A recovery with a
//     full comparison restores the blobs that its target has lost.
//   - A verification lists the blobs that no backend has, and corrects the membership record.
//   - A background task in package verify copies blobs that appear later. WarningBlobsMissing is
//     active until then.

import (
	"cmp"
	"context"
	"fmt"
	"io"

	"github.com/zeoraid/raidstorage/internal/compare"
	"github.com/zeoraid/raidstorage/internal/verify"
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

// String describes the lost blobs in one line.
func (l *LostBlobs) String() string { return l.internal().String() }

func (l *LostBlobs) internal() *verify.BlobList {
	if l == nil {
		return nil
	}
	return &verify.BlobList{Count: l.Count, Last: l.Last, First: convertAll(l.First, func(b LostBlob) compare.BlobID { return compare.BlobID(b) })}
}

func publicLostBlobs(l *verify.BlobList) *LostBlobs {
	if l == nil {
		return nil
	}
	return &LostBlobs{Count: l.Count, Last: l.Last, First: convertAll(l.First, func(b compare.BlobID) LostBlob { return LostBlob(b) })}
}

// anyBlob returns r, a record of s, with a blob that is opened on another backend if s lacks it. If
// no backend has it, opening calls lost, unless that is nil, and returns a *NotFoundError.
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
		s.m.verifier.SuspectBlob(compare.BlobID{OID: r.OID, TID: r.TID})
		blob, conclusive, otherErr := s.m.blobElsewhere(ctx, s.m.view.Load(), s, r.OID, r.TID)
		switch {
		case blob != nil:
			return blob, nil
		case !conclusive: // the backend that failed may have it
			return nil, otherErr
		case lost != nil:
			lost()
		}
		return nil, err
	}
	return r
}

// blobElsewhere opens a blob on any session of v other than s, which may be nil. If it returns no
// blob, conclusive reports that no session has it; otherwise err is the failure of one that may.
func (m *Mirror) blobElsewhere(ctx context.Context, v *view, s *session, oid OID, tid TID) (blob io.ReadCloser, conclusive bool, err error) {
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

// putBackBlobs restores the blobs that the target has lost, if its storage is a Mender. Otherwise
// they stay missing there, and are read from the other backends.
func (r *recovery) putBackBlobs(ctx context.Context) error {
	m, lost := r.m, r.found.LostBlobs
	if len(lost) == 0 {
		return nil
	}
	repairer, err := Can[Mender](r.target.storage)
	if err != nil {
		for _, b := range lost {
			m.verifier.SuspectBlob(b)
		}
		r.found.LostBlobs = nil
		m.cfg.Logger.Warn("backend is missing blobs and its storage cannot restore them; other backends may have them",
			"backend", r.b.cfg.Name, "count", len(lost), "oid", lost[0].OID, "tid", lost[0].TID)
		return nil
	}
	count := 0
	for _, b := range lost {
		restored, err := verify.RestoreBlob(ctx, repairer, b, func() (io.ReadCloser, error) {
			blob, _, err := m.blobElsewhere(ctx, m.view.Load(), nil, b.OID, b.TID)
			if blob == nil {
				return nil, cmp.Or(err, error(&NotFoundError{OID: b.OID, Serial: b.TID}))
			}
			return blob, nil
		})
		if err != nil {
			return fmt.Errorf("restore blob of object %v, transaction %v: %w", b.OID, b.TID, err)
		}
		if restored {
			count++
		}
	}
	r.found.LostBlobs = nil
	m.cfg.Logger.Info("restored missing blobs", "backend", r.b.cfg.Name, "count", count, "lost_everywhere", len(lost)-count)
	return nil
}

// addLost adds blobs to the membership record in the background, because the caller may hold the
// commit slot.
func (l *ledger) addLost(lost *verify.BlobList) {
	m := l.m
	if lost.Count == 0 {
		return
	}
	m.cfg.Logger.Warn("blobs are lost", "count", lost.Count, "reason", lost.String())
	m.run(func() {
		if err := l.setLost(m.ctx, func(old *verify.BlobList) *verify.BlobList { return old.Union(lost) }); err != nil {
			m.cfg.Logger.Warn("cannot save lost blobs in the membership record", "err", err)
		}
	})
}

// setLost replaces the lost blobs in the membership record with the result of edit. It acquires the
// commit slot.
func (l *ledger) setLost(ctx context.Context, edit func(old *verify.BlobList) *verify.BlobList) error {
	m := l.m
	if err := m.pipeline.hold(ctx); err != nil {
		return err
	}
	defer m.pipeline.unlock()
	old := l.current().LostBlobs.internal()
	lost := edit(old)
	if lost.Equal(old) {
		return nil
	}
	reason := "all lost blobs restored"
	if lost != nil {
		reason = lost.String()
	}
	next := l.current().next(m.now(), reason)
	next.LostBlobs = publicLostBlobs(lost)
	defer m.updateBlobWarning()
	return l.set(context.WithoutCancel(ctx), next)
}

// updateBlobWarning raises, updates or clears WarningBlobsMissing.
func (m *Mirror) updateBlobWarning() {
	m.blobWarningMu.Lock()
	defer m.blobWarningMu.Unlock()
	all := m.ledger.current().LostBlobs.internal().Union(m.verifier.PartialBlobs())
	if all == nil || len(all.First) == 0 {
		m.ClearWarning(WarningBlobsMissing, "")
		return
	}
	what := "1 blob file is"
	if all.Count > 1 {
		what = fmt.Sprintf("%d blob files are", all.Count)
	}
	m.SetWarning(Warning{
		Kind:    WarningBlobsMissing,
		Message: fmt.Sprintf("%s missing on one or more backends (first: object %v, transaction %v)", what, all.First[0].OID, all.First[0].TID),
		Hint:    "zeoraid verify lists them; restore lost files from a backup into a backend's blob directory",
	})
}
