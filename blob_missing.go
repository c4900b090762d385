package raidstorage

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"reflect"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/mirror/guard"
	"github.com/zeoraid/raidstorage/internal/mirror/roster"
	"github.com/zeoraid/raidstorage/internal/mirror/verify"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// Real sites have blobs whose files are lost: a disk was full, or a directory was not copied with
// its database. A lost blob neither stops an operation nor goes unreported (rule V9):
//
//   - A read or a log copy that does not find a blob on one backend takes it from another.
//   - A client's read takes it from an archive if no backend has it.
//   - If no backend has it, its record is copied without it, and the loss is stored in the
//     membership record.
//   - Log comparisons treat a record whose blob is lost on one side as equal. A recovery with a
//     full comparison restores the blobs that its target has lost.
//   - The blobs that a recovery cannot restore also go on record, until every backend has them.
//   - A verification lists the blobs that no backend has, and corrects the membership record.
//   - Background tasks in package verify sample the blobs of each backend, and copy those that are missing
//     or appear later. WarningBlobsMissing is active until then.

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
	return &verify.BlobList{
		Count: l.Count,
		Last:  l.Last,
		First: convertAll(l.First, func(b LostBlob) compare.BlobID { return compare.BlobID(b) }),
	}
}

func publicLostBlobs(l *verify.BlobList) *LostBlobs {
	if l == nil {
		return nil
	}
	return &LostBlobs{Count: l.Count, Last: l.Last, First: convertAll(l.First, func(b compare.BlobID) LostBlob { return LostBlob(b) })}
}

// anyBlob returns r, a record of s, with a blob that is read from another backend if s lacks it or fails. If
// no backend has it, opening calls lost, unless that is nil, and returns a *NotFoundError.
func (s *session) anyBlob(ctx context.Context, purpose guard.Purpose, r Record, lost func(compare.BlobID)) Record {
	if class := s.m.hiddenBlobs.Class(r.Data); class != nil && !loadhint.IgnoresBlobs(ctx) {
		if r.OpenBlob == nil && s.othersHaveBlob(ctx, purpose, r, class) {
			r.OpenBlob = missingBlob(r.OID, r.TID)
		}
		if r.OpenBlob != nil {
			class.Found()
		}
	}
	return s.withBlobFallback(purpose, r, lost)
}

// blobToReplicate is anyBlob for a resync or a follower. A blob that no backend can read counts as lost, because one
// file must not keep the whole database from being mirrored.
func (s *session) blobToReplicate(ctx context.Context, r Record, lost func(compare.BlobID)) Record {
	r = s.anyBlob(ctx, guard.Serve, r, lost)
	open, id := r.OpenBlob, compare.BlobID{OID: r.OID, TID: r.TID}
	if open == nil {
		return r
	}
	omit := func(err error) error {
		if !heal.IsUnreadable(err) {
			return err
		}
		s.m.verifier.SuspectBlob(id)
		if lost != nil {
			lost(id)
		}
		return &NotFoundError{OID: id.OID, Serial: id.TID}
	}
	r.OpenBlob = func(ctx context.Context) (io.ReadCloser, error) {
		blob, err := heal.OpenAsItIs(ctx, open) // the target may keep no sums
		if err != nil {
			return nil, omit(err)
		}
		return omittableBlob{blob, omit}, nil
	}
	return r
}

type omittableBlob struct {
	io.ReadCloser
	omit func(error) error
}

func (b omittableBlob) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	return n, b.omit(err)
}

// missingBlob returns the OpenBlob of a record whose blob is on another backend.
func missingBlob(oid OID, tid TID) func(context.Context) (io.ReadCloser, error) {
	return func(context.Context) (io.ReadCloser, error) { return nil, &NotFoundError{OID: oid, Serial: tid} }
}

// withOwnBlob prepares r for anyBlob if s has lost its blob, and r is not a ZODB Blob (rule E9). It asks the
// other backends only if r is no pickle, or s has doubted it, which excludes the records of a ZODB site.
func (s *session) withOwnBlob(ctx context.Context, r Record, doubted bool) Record {
	class := s.m.hiddenBlobs.Own(r.Data, doubted)
	if class == nil || r.OpenBlob == nil && !s.replica.Supports(reflect.TypeFor[BlobLoader]()) {
		return r
	}
	if r.OpenBlob != nil || doubted {
		class.Found()
	}
	if r.OpenBlob == nil && s.othersHaveBlob(ctx, guard.Serve, r, class) {
		class.Found()
		r.OpenBlob = missingBlob(r.OID, r.TID)
	}
	return r
}

// checkBlobRecord returns an error if a backend would not keep a blob with the given record.
func (m *Mirror) checkBlobRecord(record []byte) error {
	for _, s := range m.view.Load().sessions {
		if err := s.replica.CheckBlobRecord(record); err != nil {
			return err
		}
	}
	return nil
}

// othersHaveBlob reports whether another backend has a blob for r, which is not a Blob pickle. If s has
// lost that blob, nothing in r shows it. A backend that fails is ignored, because s is in sync.
func (s *session) othersHaveBlob(ctx context.Context, purpose guard.Purpose, r Record, class *compare.LengthClass) bool {
	for _, o := range s.m.view.Load().sessions {
		if o == s || o.replica.Hangs(guard.OpBlob) || o.remote != nil && !class.WorthARoundTrip() {
			continue
		}
		if blob, err := o.replica.For(purpose).OpenBlob(ctx, r.OID, r.TID); err == nil {
			_ = blob.Close() // it was not read
			return true
		}
	}
	return false
}

// restoreBlobs restores the blobs that the target has lost, if its storage is a Mender. Otherwise
// they stay missing there, and are read from the other backends. In both cases it clears fork.LostBlobs.
func (r *recovery) restoreBlobs(ctx context.Context, fork *compare.Fork) error {
	m, lost := r.m, fork.LostBlobs
	if len(lost) == 0 {
		return nil
	}
	giveUp := func(rest []compare.BlobID, cause error) error {
		if err := r.recordUncopied(ctx, rest); err != nil {
			return err
		}
		fork.LostBlobs = nil
		m.cfg.Logger.Warn("backend is missing blobs and its storage cannot restore them; other backends may have them",
			"backend", r.b.cfg.Name, "count", len(rest), "oid", rest[0].OID, "tid", rest[0].TID, "err", cause)
		return nil
	}
	repairer, err := Can[storage.Mender](r.target.storage)
	if err != nil {
		return giveUp(lost, err)
	}
	count := 0
	for i, b := range lost {
		restored, err := verify.RestoreBlob(ctx, repairer, b, func() (io.ReadCloser, error) {
			search := blobSearch{m: m, purpose: guard.Serve, id: b, expected: true}
			blob, err := search.open(heal.ForCopy(ctx))
			if err != nil {
				return nil, err
			}
			return deadline.ProgressReader(ctx, blob), nil
		})
		switch {
		case heal.IsUnreadable(err):
			m.verifier.SuspectBlob(b)
		case errors.Is(err, errors.ErrUnsupported): // the repair would bypass a wrapper (rule V22)
			return giveUp(lost[i:], err)
		case err != nil:
			return fmt.Errorf("restore blob of object %v, transaction %v: %w", b.OID, b.TID, err)
		}
		if restored {
			count++
		}
	}
	fork.LostBlobs = nil
	m.cfg.Logger.Info("restored missing blobs", "backend", r.b.cfg.Name, "count", count, "lost_everywhere", len(lost)-count)
	return nil
}

// recordUncopied reports blobs that the target lacks, and cannot receive. Those that another backend has go on
// record before the target joins, so that not even a restart hides them from checkLastCopies.
func (r *recovery) recordUncopied(ctx context.Context, lacking []compare.BlobID) error {
	m := r.m
	var elsewhere *verify.BlobList
	for _, b := range lacking {
		deadline.Report(ctx)
		if m.verifier.MayHaveBlob(ctx, b) {
			elsewhere = elsewhere.Append(b)
		} else {
			m.verifier.SuspectBlob(b)
		}
	}
	if elsewhere == nil || ctx.Err() != nil {
		return ctx.Err()
	}
	r.hasUncopiedBlobs = true
	m.verifier.AddPartialBlobs(elsewhere)
	return m.ledger.setLost(ctx, func(old *verify.BlobList) *verify.BlobList { return old.Union(elsewhere) })
}

// noteUnreadBlob reports a blob that a read has found on no backend, although its record needs one. The
// first loss is recorded at once. Others are left to the background check, so that reads cannot flood the
// membership store.
func (m *Mirror) noteUnreadBlob(id compare.BlobID) {
	m.verifier.SuspectBlob(id)
	if m.membership().LostBlobs != nil || m.packing.Load() || !m.losingBlob.CompareAndSwap(false, true) {
		return
	}
	m.run(func() {
		defer m.losingBlob.Store(false)
		if m.checkStoreWritable(m.ctx) == nil {
			m.ledger.saveLost(new(verify.BlobList).Append(id))
		}
	})
}

// addLost adds blobs to the membership record in the background, because the caller may hold the
// commit slot.
func (l *ledger) addLost(lost *verify.BlobList) {
	if lost.Count > 0 {
		l.m.run(func() { l.saveLost(lost) })
	}
}

func (l *ledger) saveLost(lost *verify.BlobList) {
	m := l.m
	m.cfg.Logger.Warn("blobs are lost", "count", lost.Count, "reason", lost.String())
	if err := l.setLost(m.ctx, func(old *verify.BlobList) *verify.BlobList { return old.Union(lost) }); err != nil {
		m.cfg.Logger.Warn("cannot save lost blobs in the membership record", "err", err)
	}
}

// setLost replaces the lost blobs in the membership record with the result of edit. It acquires the
// commit slot.
func (l *ledger) setLost(ctx context.Context, edit func(old *verify.BlobList) *verify.BlobList) error {
	m := l.m
	if err := m.pipeline.lockResolved(ctx); err != nil {
		return err
	}
	defer m.pipeline.unlock()
	old := m.membership().LostBlobs.internal()
	lost := edit(old)
	if lost.Equal(old) {
		return nil
	}
	var reason string
	switch {
	case lost == nil:
		reason = "all lost blobs restored"
	case m.verifier.AreAllPartial(lost):
		reason = "blob files are missing on some backends"
	default:
		reason = lost.String()
	}
	defer m.updateBlobWarning()
	return l.update(ctx, reason, func(next *membership) { next.LostBlobs = publicLostBlobs(lost) })
}

// updateBlobWarning raises, updates or clears WarningBlobsMissing.
func (m *Mirror) updateBlobWarning() {
	m.blobWarningMu.Lock()
	defer m.blobWarningMu.Unlock()
	all := m.membership().LostBlobs.internal().Union(m.verifier.PartialBlobs())
	if all == nil || len(all.First) == 0 {
		m.ClearWarning(WarningBlobsMissing, "")
		return
	}
	what := "1 blob file is"
	if all.Count > 1 {
		what = fmt.Sprintf("%d blob files are", all.Count)
	}
	m.SetWarning(Warning{
		Kind: WarningBlobsMissing,
		Message: fmt.Sprintf("%s missing on one or more backends (first: object %v, transaction %v)",
			what, all.First[0].OID, all.First[0].TID),
		Hint: "zeoraid verify lists them; with -repair it restores those that a configured backup has; copy others into a backend's blob directory",
	})
}

// Blobs may be on a separate disk (rule S12). If that is unmounted or replaced, a backend has a
// complete log but no blobs. The record therefore holds the location in which each backend last had
// all its blobs. A backend with a different location leaves the in-sync set if another backend can
// serve. It is then compared in full, and its blobs are restored.

// blobDirReplaced is the reason for excluding a backend whose log is complete.
const blobDirReplaced = "blob directory is new or was replaced; check that its disk is mounted"

// lacksBlobsOf reports whether the formerly in-sync backend b lacks blobs that one of others has. A
// lack that was already recorded does not count.
func (b *backend) lacksBlobsOf(others []tail) bool {
	return b.entry().BlobPlace != roster.PartialBlobs && b.lacksBlobs() && slices.ContainsFunc(others, func(t tail) bool {
		return t.voter.session.b != b && !t.voter.session.b.lacksBlobs()
	})
}

// hasBackendWithAllBlobs reports whether an in-sync backend is recorded with all its blobs.
func (m *Mirror) hasBackendWithAllBlobs() bool {
	return slices.ContainsFunc(m.membership().Backends, func(e roster.Entry) bool {
		return e.InSync && e.BlobPlace != "" && e.BlobPlace != roster.PartialBlobs
	})
}

// backendsMissingBlobs returns the in-sync backends that are recorded with partial blobs, with their current
// locations, provided that a scrub can show them to be complete. It cannot while only an absent backend may
// have all blobs, because some records do not show that they have one (rule E9).
func (m *Mirror) backendsMissingBlobs() map[string]string {
	noneIsAbsent := len(m.view.Load().sessions) == m.env().Membership().FullBackends
	if !noneIsAbsent && !m.hasBackendWithAllBlobs() {
		return nil
	}
	backends := m.membership().Backends
	lacking := make(map[string]string)
	for _, s := range m.snapshots() {
		if e := backends.Get(s.name); e.InSync && e.BlobPlace == roster.PartialBlobs {
			lacking[s.name] = s.blobs.ID
		}
	}
	return lacking
}

// recordBlobsRestored records that backends are complete again after a full verification. lacked is
// the result of backendsMissingBlobs at its start. A backend qualifies if it was compared and its
// location has not changed.
func (m *Mirror) recordBlobsRestored(compared []string, lacked map[string]string) {
	if len(lacked) == 0 || m.pipeline.lockResolved(m.ctx) != nil {
		return
	}
	defer m.pipeline.unlock()
	restored := m.backendsMissingBlobs()
	maps.DeleteFunc(restored, func(name, place string) bool { return lacked[name] != place || !slices.Contains(compared, name) })
	if len(restored) == 0 {
		return
	}
	_ = m.ledger.update(m.ctx, "missing blobs restored", func(next *membership) { // resolve handles a failure
		for name, place := range restored {
			next.Backends.Edit(name).BlobPlace = place
			next.Reason += " on " + name
		}
	})
}
