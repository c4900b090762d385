package raidstorage

import (
	"context"
	"fmt"
	"io"
	"maps"
	"reflect"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/deadline"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/mirror/compare"
	"github.com/zeoraid/raidstorage/internal/mirror/guard"
	"github.com/zeoraid/raidstorage/internal/mirror/heal"
	"github.com/zeoraid/raidstorage/internal/mirror/verify"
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
	return &verify.BlobList{Count: l.Count, Last: l.Last, First: convertAll(l.First, func(b LostBlob) compare.BlobID { return compare.BlobID(b) })}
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
		if s.m.verifier.SuspectBlob(id); lost != nil {
			lost(id)
		}
		return &NotFoundError{OID: id.OID, Serial: id.TID}
	}
	r.OpenBlob = func(ctx context.Context) (io.ReadCloser, error) {
		blob, err := open(ctx)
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
// they stay missing there, and are read from the other backends.
func (r *recovery) restoreBlobs(ctx context.Context) error {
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
			search := blobSearch{m: m, purpose: guard.Serve, id: b, expected: true}
			blob, err := search.open(heal.ForCopy(ctx))
			if err != nil {
				return nil, err
			}
			return deadline.ProgressReader(ctx, blob), nil
		})
		if heal.IsUnreadable(err) {
			m.verifier.SuspectBlob(b)
		} else if err != nil {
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

// noteUnreadBlob reports a blob that a read has found on no backend, although its record needs one. The
// first loss is recorded at once. Others are left to the background check, so that reads cannot flood the
// membership store.
func (m *Mirror) noteUnreadBlob(id compare.BlobID) {
	m.verifier.SuspectBlob(id)
	if m.ledger.current().LostBlobs != nil || m.packing.Load() || !m.losingBlob.CompareAndSwap(false, true) {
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
		Hint:    "zeoraid verify lists them; with -repair it restores those that a configured backup has; copy others into a backend's blob directory",
	})
}

// Blobs may be on a separate disk (rule S12). If that is unmounted or replaced, a backend has a
// complete log but no blobs. The record therefore holds the location in which each backend last had
// all its blobs. A backend with a different location leaves the in-sync set if another backend can
// serve. It is then compared in full, and its blobs are restored.

// blobDirReplaced is the reason for excluding a backend whose log is complete.
const blobDirReplaced = "blob directory is new or was replaced; check that its disk is mounted"

// partialBlobs is the recorded location of a backend that is in sync although it lacks blobs,
// because it was forced or there was no better one. No directory has this id, so its blobs are
// restored once another backend has them, even if the old disk returns.
const partialBlobs = "some blobs are elsewhere"

// lacksBlobs reports whether the blob location of b differs from the one in record. If none is
// recorded, a location that is already in use is trusted.
func (b *backend) lacksBlobs(record *Membership) bool {
	return b.snapshot().lacksBlobs(record)
}

func (s snapshot) lacksBlobs(record *Membership) bool {
	known := record.BlobPlaces[s.name]
	missedBlobs := known == "" && s.blobs.Missed
	hasMoved := known != "" && known != s.blobs.ID
	return s.blobs.ID != "" && (missedBlobs || hasMoved)
}

// lacksBlobsOf reports whether the formerly in-sync backend b lacks blobs that one of others has. A
// lack that was already recorded does not count.
func (b *backend) lacksBlobsOf(others []tail) bool {
	return b.m.ledger.current().BlobPlaces[b.cfg.Name] != partialBlobs && b.lacksBlobs(b.m.ledger.current()) && slices.ContainsFunc(others, func(t tail) bool {
		return t.voter.session.b != b && !t.voter.session.b.lacksBlobs(b.m.ledger.current())
	})
}

// needsFullComparison reports whether the backend's entire log must be compared before it is used.
func (s snapshot) needsFullComparison() bool {
	record := s.record
	// Up to version 0.6.0, other hosts reported no location, and their upgrade must not cost a comparison. A fill
	// marks such a backend instead; see unannounced.
	isRemote := s.session != nil && s.session.remote != nil
	unknown := s.blobs.ID != "" && record.BlobPlaces[s.name] == "" && !isRemote // an earlier open may have made the place look used
	return slices.Contains(record.Damaged, s.name) || slices.Contains(record.New, s.name) || unknown || s.lacksBlobs(record)
}

// keepBlobPlace records the current blob location of b as complete.
func (b *backend) keepBlobPlace(next *Membership) {
	next.setBlobPlace(b.cfg.Name, b.snapshot().blobs.ID)
}

// recordBlobPlaces records the blob locations of the open in-sync backends, except those already
// changed in next.
func (l *ledger) recordBlobPlaces(next *Membership) {
	all := l.m.snapshots()
	used := slices.ContainsFunc(all, func(s snapshot) bool { return s.blobs.Used })
	for _, s := range all {
		known := s.record.BlobPlaces[s.name]
		switch {
		case s.session == nil || !slices.Contains(next.InSync, s.name) || next.BlobPlaces[s.name] != known:
		case s.lacksBlobs(next) && (known != "" || used): // otherwise there may never have been blobs
			next.setBlobPlace(s.name, partialBlobs)
		default:
			next.setBlobPlace(s.name, s.blobs.ID)
		}
	}
}

// setBlobPlace sets or, if id is empty, deletes a location. Records share the map, so it is copied
// on write.
func (m *Membership) setBlobPlace(name, id string) {
	if m.BlobPlaces[name] == id {
		return
	}
	places := maps.Clone(m.BlobPlaces)
	if places == nil {
		places = make(map[string]string)
	}
	if places[name] = id; id == "" {
		delete(places, name)
	}
	m.BlobPlaces = places
}

// backendsMissingBlobs returns the in-sync backends marked partialBlobs, with their current
// locations, provided that another in-sync backend has all blobs.
func (m *Mirror) backendsMissingBlobs() map[string]string {
	record := m.ledger.current()
	if !slices.ContainsFunc(record.InSync, func(name string) bool { place := record.BlobPlaces[name]; return place != "" && place != partialBlobs }) {
		return nil
	}
	lacking := make(map[string]string)
	for _, s := range m.snapshots() {
		if record.BlobPlaces[s.name] == partialBlobs && slices.Contains(record.InSync, s.name) {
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
	next := m.ledger.current().next(m.now(), "missing blobs restored")
	changes := false
	for name, place := range m.backendsMissingBlobs() {
		if lacked[name] == place && slices.Contains(compared, name) {
			next.setBlobPlace(name, place)
			next.Reason += " on " + name
			changes = true
		}
	}
	if changes {
		_ = m.ledger.set(m.ctx, next) // resolve handles a failure
	}
}
