package archive

// Expiry keeps the anchor: the newest verified base of the current timeline whose confirmed
// age has reached the retention period. It deletes only data that is older than the anchor, and
// that no restore from the anchor on needs. The parts of abandoned bases (rule B8), stale claims
// and clock objects are deleted regardless of the anchor.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/text/present"
	"github.com/zeoraid/raidstorage/storage"
)

// ExpireOptions configures [Archive.Expire].
type ExpireOptions struct {
	Retention time.Duration // how far back the archive must stay restorable; must be positive
	DryRun    bool          // only report what would be deleted
}

// ExpireReport describes what was deleted.
type ExpireReport struct {
	Objects int64 `json:"objects"` // including blobs
	Blobs   int64 `json:"blobs"`
	Bytes   int64 `json:"bytes"`
	// Merged counts the small segments that were copied into large ones, and Replaced those that
	// were deleted after an earlier merge. Objects and Bytes include neither.
	Merged   int64 `json:"merged"`
	Replaced int64 `json:"replaced"`
	// Postponed explains why bases were kept that are old enough by the clock alone. It is usually empty.
	Postponed string `json:"postponed,omitempty"`
}

// Expire deletes what is not needed to restore the times within the retention period. It keeps the
// newest verified base that was completed before that period and everything after it, or
// everything if there is no such base. It also keeps each [Timeline.Undecided]. It may run while an
// archiver is writing. It returns [ErrClones] while several servers share the archive.
//
// More than two days without a running archiver or a call of Expire look like a wrong clock, and do
// not count in full toward the retention.
//
// Except in a dry run, it then merges the small segments of past hours, as [Archiver.Run] does. A
// call at least an hour later deletes the originals.
func (a *Archive) Expire(ctx context.Context, opts ExpireOptions) (ExpireReport, error) {
	if opts.Retention <= 0 {
		return ExpireReport{}, &storage.InvalidError{Op: "expire", Reason: "the retention must be positive"}
	}
	report, err := a.expire(ctx, opts, true)
	if err != nil || opts.DryRun {
		return report, err
	}
	m := merger{a: a, uploaded: func(int64) {}}
	sv, err := a.survey(ctx)
	if err == nil && len(sv.timelines) > 0 {
		err = errors.Join(m.merge(ctx, sv.timelines[0]), a.repairDamaged(ctx, sv.timelines[0]))
	}
	report.Merged, report.Replaced = m.merged, m.replaced
	if err != nil {
		return report, fmt.Errorf("expire archive %s: %w", a.Name(), err)
	}
	return report, nil
}

// repairDamaged replaces the corrupt documents and copies that an archiver may not delete.
func (a *Archive) repairDamaged(ctx context.Context, h *history) error {
	return parallel(ctx, a.documentsOf(h), func(ctx context.Context, d *document) error {
		if d.data == nil {
			return nil
		}
		_, corrupt, err := a.inspect(ctx, d)
		if err == nil && (len(corrupt) > 0 || d.damage != nil) {
			_, err = a.repairDocument(ctx, d, true)
		}
		return err
	})
}

// expire looks for unused blobs only if it deletes segments, or if collect is set.
func (a *Archive) expire(ctx context.Context, opts ExpireOptions, collect bool) (report ExpireReport, err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("expire archive %s: %w", a.Name(), err)
		}
	}()
	sv, err := a.survey(ctx)
	if err != nil || len(sv.timelines) == 0 {
		return report, err
	}
	if err := sv.cloned(storage.MaxTID); err != nil {
		return report, err
	}
	if !opts.DryRun {
		a.recordClock(ctx, sv.timelines[0])
	}
	report.Postponed = a.whyPostponed(sv, opts.Retention)
	anchor, err := a.chooseAnchor(ctx, sv, opts, collect)
	if err != nil {
		return report, err
	}
	plan := sv.planExpiry(anchor)
	if len(plan.manifests) > 0 && !opts.DryRun {
		if err := a.daily("check "+anchor.prefix, func() error { return a.checkAnchor(ctx, anchor) }); err != nil {
			return report, err
		}
		if err := a.checkLostBlobs(ctx, sv); err != nil {
			return report, err
		}
	}
	if err := a.checkIntactKept(ctx, plan); err != nil {
		return report, err
	}
	var blobs []Object
	mayFreeBlobs := collect || len(plan.manifests)+len(plan.segments) > 0
	if cutoff, ok := sv.timelines[0].blobCutoff(anchor); ok && mayFreeBlobs {
		if blobs, err = a.unusedBlobs(ctx, plan.kept, cutoff); err != nil {
			return report, err
		}
	}
	var claims []Object
	if collect {
		if claims, err = a.staleClaims(ctx, sv); err != nil {
			return report, err
		}
	}
	remove := func(groups ...[]Object) error {
		for _, objects := range groups {
			if !opts.DryRun {
				if err := a.deleteAll(ctx, keysOf(objects)); err != nil {
					return err
				}
			}
			for _, o := range objects {
				report.Objects++
				report.Bytes += o.Size
			}
		}
		return nil
	}
	// In this order, an interruption leaves no base that looks complete and is not.
	if err = remove(plan.manifests, plan.segments); err == nil {
		blobs, err = a.unlessNewRun(ctx, sv, blobs)
	}
	if err == nil {
		err = remove(blobs, plan.runs, claims)
	}
	if err == nil {
		report.Blobs = int64(len(blobs))
	}
	return report, err
}

// unlessNewRun returns unused, or nothing if a run has started since sv. Its base may reuse the blobs of every
// segment that it can read (rule B6). One that starts later no longer finds the expired segments.
func (a *Archive) unlessNewRun(ctx context.Context, sv *survey, unused []Object) ([]Object, error) {
	if len(unused) == 0 {
		return nil, nil
	}
	runs, err := a.loadRuns(ctx)
	if err != nil || slices.ContainsFunc(runs, func(r *run) bool { return sv.byID[r.id] == nil }) {
		return nil, err
	}
	return unused, nil
}

// blobCutoff returns the time before which an unused blob may be deleted. ok is false if all blobs stay.
func (h *history) blobCutoff(anchor *base) (cutoff time.Time, ok bool) {
	if anchor == nil {
		return cutoff, false
	}
	if h.awaitsBase() { // that base reuses the blobs of all earlier ones
		return cutoff, false
	}
	newest := h.bases[len(h.bases)-1]
	if newest.lacksParts() { // a missing part may name any blob, and the base that replaces it reuses them
		return cutoff, false
	}
	// Writers reuse the blobs since the newest base, which a wrong clock can date before the anchor (rule B6).
	return slices.MinFunc([]time.Time{anchor.completed, newest.completed}, time.Time.Compare), true
}

// whyPostponed returns [ExpireReport.Postponed].
func (a *Archive) whyPostponed(sv *survey, retention time.Duration) string {
	h, now := sv.timelines[0], time.Now()
	b := h.anchor(func(b *base) bool { return now.Sub(b.completed) > retention }, false)
	if b == nil {
		return ""
	}
	left := retention - a.age(h, b, now)
	if left <= 0 || len(sv.planExpiry(b).manifests) == 0 {
		return ""
	}
	return "old data stays for another " + present.Duration(left) + ", because the clock has jumped or the archive was not in use for days"
}

// anchor returns the newest intact base that is old enough. If unchecked is set, it need not have been
// verified.
func (h *history) anchor(isOld func(*base) bool, unchecked bool) *base {
	for _, b := range slices.Backward(h.bases) {
		_, reach, _ := h.chain(b)
		isRestorable := reach >= max(b.from(), b.Through.tid())
		isTrusted := b.verified || (unchecked && b.checked == 0)
		if isRestorable && isTrusted && isOld(b) {
			return b
		}
	}
	return nil
}

// objects returns the document, the segments and the objects of the bases of r.
func (r *run) objects() []Object {
	objects := slices.Clone(r.document.objects())
	for _, s := range r.segments {
		objects = append(objects, s.Object)
	}
	for _, b := range r.bases {
		objects = slices.AppendSeq(objects, maps.Values(b.objects))
	}
	return objects
}

func (c *catalog) newestObject() (at time.Time) {
	for _, r := range c.runs {
		for _, o := range r.objects() {
			if o.Modified.After(at) {
				at = o.Modified
			}
		}
	}
	return at
}

// chooseAnchor returns the anchor, or nil. Age is judged by the store's clock as well, so that one
// wrong clock deletes nothing. A store that is full cannot show its time, and must expire without it.
func (a *Archive) chooseAnchor(ctx context.Context, sv *survey, opts ExpireOptions, collect bool) (*base, error) {
	h := sv.timelines[0]
	oldAt := func(now time.Time) func(*base) bool {
		return func(b *base) bool { return now.Sub(b.completed) > opts.Retention && a.age(h, b, now) >= opts.Retention }
	}
	isOld := oldAt(time.Now())
	anchor, candidate := h.anchor(isOld, false), h.anchor(isOld, true)
	if candidate != anchor && len(sv.planExpiry(candidate).manifests) == 0 {
		candidate = anchor
	}
	if opts.DryRun || candidate == nil {
		return anchor, nil
	}
	if candidate == anchor && sv.newestObject().After(anchor.completed.Add(opts.Retention)) {
		return anchor, nil
	}
	if plan := sv.planExpiry(candidate); !collect && len(plan.manifests)+len(plan.segments)+len(plan.runs) == 0 {
		return nil, nil
	}
	now, writable, err := a.storeTime(ctx)
	switch {
	case err != nil:
		return nil, err
	case writable && now.Before(time.Now()):
		return h.anchor(oldAt(now), false), nil
	case writable || candidate == anchor:
		return anchor, nil
	}
	// Nor could a full store record a verification, so one is made now.
	err = a.daily("verify "+candidate.prefix, func() error {
		v := a.newVerifier(VerifyOptions{})
		v.choose(h, candidate)
		if err := v.restore(ctx); err != nil || v.problems == 0 {
			return err
		}
		return newError(ErrDamaged, "", "%s", v.report.Problems[0])
	})
	if err == nil {
		return candidate, nil
	}
	return anchor, onlyIf(anchor == nil, err)
}

// daily runs a check that downloads much, and repeats its result for a day unless the store has failed.
// An expiry that cannot delete is retried often.
func (a *Archive) daily(name string, check func() error) error {
	type outcome struct {
		at  time.Time
		err error
	}
	if cached, ok := a.documents.Load(name); ok && time.Since(cached.(outcome).at) < day {
		return cached.(outcome).err
	}
	err := check()
	if err == nil || errors.Is(err, ErrDamaged) {
		a.documents.Store(name, outcome{time.Now(), err})
	}
	return err
}

// checkLostBlobs fails if only an earlier base has a blob of the latest state, as release 0.3.0 may have
// left it (rule B10).
func (a *Archive) checkLostBlobs(ctx context.Context, sv *survey) error {
	stored, err := a.listBlobs(ctx, blobPrefix, time.Time{})
	if err != nil {
		return err
	}
	known, err := a.indexBlobs(ctx, sv, sv.timelines[0], stored)
	if err == nil && known.recovered {
		err = newError(nil, "the server writes a new base with it within a day",
			"the earlier bases are kept: only they have a blob that is still in use")
	}
	return err
}

// storeTime reads the store's clock by writing an object. writable is false if the store responds,
// but keeps refusing the object.
func (a *Archive) storeTime(ctx context.Context) (now time.Time, writable bool, err error) {
	key := "clock/" + randomName()
	for range 3 {
		putErr := a.putBytes(ctx, key, []byte("\n"))
		objects, err := a.list(ctx, "clock/")
		if err != nil {
			return now, false, errors.Join(putErr, err)
		}
		if i := slices.IndexFunc(objects, func(o Object) bool { return o.Key == key }); i >= 0 {
			now = objects[i].Modified
			for _, o := range objects {
				if o.Key == key || now.Sub(o.Modified) > day {
					_ = a.store.Delete(ctx, o.Key) // a retention lock refuses it until a later call
				}
			}
			return now, true, nil
		} else if putErr == nil {
			return now, false, fmt.Errorf("the store does not list the new object %s", key)
		}
	}
	return now, false, nil
}

// checkAnchor reads the parts of the anchor before earlier bases are deleted, because its verification
// may be weeks old.
func (a *Archive) checkAnchor(ctx context.Context, anchor *base) error {
	var damage error
	err := a.scan(ctx, anchor.segments(), true, func(err error) { damage = cmp.Or(damage, err) }, func(*entry) error { return nil })
	if key := damagedKey(damage); key != "" {
		err = a.recordResult(ctx, anchor, result{TID: anchor.Through, Damaged: []string{key}}, damage)
	}
	if damage != nil {
		return errors.Join(fmt.Errorf("the earlier bases are kept: %w", damage), err)
	}
	return err
}

// segments returns the parts of a complete base that are present.
func (b *base) segments() (segments []segment) {
	if b.manifest != nil {
		for _, p := range b.Parts {
			if o, ok := b.objects[p.Name]; ok {
				segments = append(segments, segment{Object: o, through: p.Through.tid()})
			}
		}
	}
	return segments
}

// lacksParts reports whether a part of a complete base is missing.
func (b *base) lacksParts() bool { return len(b.segments()) < len(b.Parts) }

// unusedBlobs returns the blobs that are older than cutoff, and that no kept segment names.
func (a *Archive) unusedBlobs(ctx context.Context, kept []segment, cutoff time.Time) ([]Object, error) {
	stored, err := a.listBlobs(ctx, blobPrefix, cutoff)
	if err != nil {
		return nil, err
	}
	var damage error
	err = a.scan(ctx, kept, false, func(err error) { damage = cmp.Or(damage, err) }, func(e *entry) error {
		for _, ref := range e.Blobs {
			for _, blob := range []*storedBlob{stored.find(ref.name()), stored.holder(ref)} {
				if blob != nil {
					blob.mark(blobNamed)
				}
			}
		}
		return nil
	})
	if err != nil || damage != nil { // the segment may name any blob; the rest can expire, and in time it too
		return nil, cmp.Or(err, onlyIf(errors.Is(damage, fs.ErrNotExist), damage))
	}
	var unused []Object
	for blob := range stored.all() {
		if !blob.is(blobRecent | blobNamed) {
			unused = append(unused, Object{Key: blob.name.key(), Size: blob.size()})
		}
	}
	return unused, nil
}

func (a *Archive) deleteAll(ctx context.Context, keys []string) error {
	return parallel(ctx, keys, func(ctx context.Context, key string) error {
		if err := a.store.Delete(ctx, key); err != nil {
			return fmt.Errorf("delete %s: %w", key, err)
		}
		return nil
	})
}
