package archive

// Expiry keeps the anchor: the newest verified base of the current timeline that was completed
// before the retention window began. It deletes only objects that are older than the anchor, and
// that no restore from the anchor on needs. Without an anchor it deletes nothing (rule B8).

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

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
}

// Expire deletes what is not needed to restore the times within the retention period. It keeps the
// newest verified base that was completed before that period and everything after it, or
// everything if there is no such base. It may run while an archiver is writing. It returns
// [ErrClones] while several servers share the archive.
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
		err = m.merge(ctx, sv.timelines[0])
	}
	if report.Merged, report.Replaced = m.merged, m.replaced; err != nil {
		return report, fmt.Errorf("expire archive %s: %w", a.Name(), err)
	}
	return report, nil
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
	anchor := sv.timelines[0].anchor(time.Now().Add(-opts.Retention))
	// Age is judged by the store's clock as well, so that one wrong clock deletes nothing.
	if anchor != nil && !opts.DryRun && !sv.newestObject().After(anchor.completed.Add(opts.Retention)) {
		if anchor, err = a.confirmAnchor(ctx, sv, anchor, opts.Retention, collect); err != nil {
			return report, err
		}
	}
	if anchor == nil {
		return report, nil
	}
	plan := sv.planExpiry(anchor)
	var blobs []Object
	if collect || len(plan.manifests)+len(plan.segments) > 0 {
		if blobs, err = a.unusedBlobs(ctx, plan.kept, anchor.completed); err != nil {
			return report, err
		}
	}
	// In this order, an interruption leaves no base that looks complete and is not.
	for _, objects := range [][]Object{plan.manifests, plan.segments, blobs, plan.runs} {
		var keys []string
		var bytes int64
		for _, o := range objects {
			keys, bytes = append(keys, o.Key), bytes+o.Size
		}
		if !opts.DryRun {
			if err := a.deleteAll(ctx, keys); err != nil {
				return report, err
			}
		}
		report.Objects, report.Bytes = report.Objects+int64(len(keys)), report.Bytes+bytes
	}
	report.Blobs = int64(len(blobs))
	return report, nil
}

func (h *history) anchor(window time.Time) *base {
	for _, b := range slices.Backward(h.bases) {
		if _, reach, _ := h.chain(b); b.verified && b.completed.Before(window) && reach >= max(b.from(), b.Through.tid()) {
			return b
		}
	}
	return nil
}

// objects returns the segments and the objects of the bases of r.
func (r *run) objects() (objects []Object) {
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
		for _, o := range append(r.objects(), r.object) {
			if o.Modified.After(at) {
				at = o.Modified
			}
		}
	}
	return at
}

// confirmAnchor reads the store's clock by writing an object, and returns the anchor by that clock.
func (a *Archive) confirmAnchor(ctx context.Context, sv *survey, anchor *base, retention time.Duration, collect bool) (*base, error) {
	if plan := sv.planExpiry(anchor); !collect && len(plan.manifests)+len(plan.segments)+len(plan.runs) == 0 {
		return nil, nil
	}
	key := "clock/" + randomName()
	if err := a.put(ctx, key, strings.NewReader("\n"), 1); err != nil {
		return nil, err
	}
	objects, err := a.list(ctx, "clock/")
	if err = errors.Join(err, a.deleteAll(ctx, []string{key})); err != nil {
		return nil, err
	}
	i := slices.IndexFunc(objects, func(o Object) bool { return o.Key == key })
	if i < 0 {
		return nil, fmt.Errorf("the store does not list the new object %s", key)
	}
	if objects[i].Modified.After(time.Now()) {
		return anchor, nil
	}
	return sv.timelines[0].anchor(objects[i].Modified.Add(-retention)), nil
}

// expiryPlan lists what to delete, and the remaining segments that a restore can use.
type expiryPlan struct {
	manifests, segments, runs []Object
	kept                      []segment
}

func (sv *survey) planExpiry(anchor *base) (plan expiryPlan) {
	recent := func(o Object) bool { return !o.Modified.Before(anchor.completed) }
	needed := make(map[string]bool)
	current := sv.timelines[0]
	for _, p := range current.log {
		needed[p.segment.Key] = p.through > anchor.Through.tid()
	}
	whole := make(map[*run]bool) // another timeline is kept or deleted as a whole
	active := make(map[*history]bool)
	for r, h := range sv.of {
		if h != current && !active[h] && slices.ContainsFunc(append(r.objects(), r.object), recent) {
			active[h] = true
			for _, r := range h.runs {
				whole[r] = true
			}
		}
	}
	expiring := true // runs are deleted from the oldest on, so that the others keep their ancestry
	for _, r := range sv.runs {
		kept := whole[r] || recent(r.object)
		for _, s := range r.segments {
			if whole[r] || needed[s.Key] || recent(s.Object) {
				plan.kept, kept = append(plan.kept, s), true
			} else {
				plan.segments = append(plan.segments, s.Object)
			}
		}
		for _, b := range r.bases {
			objects := slices.Collect(maps.Values(b.objects))
			// A late verification does not keep a base that the anchor has replaced.
			if whole[r] || b == anchor || b.manifest == nil && slices.ContainsFunc(objects, recent) ||
				b.manifest != nil && (b.completed.After(anchor.completed) || slices.Index(current.bases, b) > slices.Index(current.bases, anchor)) {
				plan.kept, kept = append(plan.kept, b.segments()...), true
				continue
			}
			for name, o := range b.objects {
				if name == manifestName {
					plan.manifests = append(plan.manifests, o)
				} else {
					plan.segments = append(plan.segments, o)
				}
			}
		}
		if expiring = expiring && !kept; expiring && r.object.Key != "" {
			plan.runs = append(plan.runs, r.object)
		}
	}
	return plan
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

// unusedBlobs returns the blobs that are older than cutoff, and that no kept segment names.
func (a *Archive) unusedBlobs(ctx context.Context, kept []segment, cutoff time.Time) ([]Object, error) {
	stored, err := a.listBlobs(ctx)
	if err != nil {
		return nil, err
	}
	maps.DeleteFunc(stored, func(_ blobName, b storedBlob) bool { return !b.modified.Before(cutoff) })
	pieces := make([]piece, len(kept))
	for i, s := range kept {
		pieces[i].segment = s
	}
	_, err = a.readAhead(ctx, pieces, false, func(_ piece, c *contents) bool {
		for _, e := range c.entries {
			for _, ref := range e.Blobs {
				delete(stored, ref.name())
			}
		}
		return len(stored) > 0
	})
	if errors.Is(err, ErrDamaged) { // it may name any blob; the rest can expire, and in time it too
		return nil, nil
	}
	var unused []Object
	for name, b := range stored {
		unused = append(unused, Object{Key: name.key(), Size: b.size})
	}
	return unused, err
}

func (a *Archive) deleteAll(ctx context.Context, keys []string) error {
	return parallel(ctx, keys, func(ctx context.Context, key string) error {
		if err := a.store.Delete(ctx, key); err != nil {
			return fmt.Errorf("delete %s: %w", key, err)
		}
		return nil
	})
}
