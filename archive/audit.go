package archive

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/zeoraid/raidstorage/storage"
)

// blobUse is a blob and a transaction that stored it.
type blobUse struct {
	blobRef
	TID hexTID `json:"tid"`
}

// findings is the result of an audit.
type findings struct {
	stored      *blobListing
	missing     map[blobName]blobUse // or corrupt
	summary     Summary
	marked      []storage.TID // the transactions with the damage mark, sorted
	provisional provisionalBlobs
	damage      error // what only a new base can repair
}

// audit checks that the segments and blobs of the latest state are present, uploads missing blobs
// again, and determines which blobs writers may reuse.
func (s *session) audit(ctx context.Context, sv *survey, h *history) (*findings, error) {
	own := len(h.bases) > 0
	if i := slices.IndexFunc(sv.timelines, func(h *history) bool { return len(h.bases) > 0 }); !own && i >= 0 {
		h = sv.timelines[i] // a new timeline can reuse the blobs of the previous one
	}
	s.blobs.replace(nil) // so that only one listing is in memory
	f, err := s.a.examine(ctx, h)
	if err == nil && own && len(f.missing) > 0 {
		if err = s.repairBlobs(ctx, f.missing); err == nil || errors.Is(err, ErrDamaged) {
			unrepaired := err
			if f, err = s.a.examine(ctx, h); err == nil {
				f.damage = cmp.Or(f.damage, unrepaired)
			}
		}
	}
	if err != nil {
		return nil, err
	}
	s.blobs.replace(f.stored)
	if !own {
		return &findings{stored: f.stored}, nil
	}
	s.upkeep.audited, s.upkeep.chainBytes = time.Now(), f.summary.Bytes
	s.state.update(func(st *state) { st.LostBlobs = f.summary.LostBlobs })
	s.state.auditedMarks(f.marked, h.head.last)
	s.state.auditedBlobs(f.provisional, h.head.last)
	return f, s.noteInherited(ctx, f.provisional)
}

// examine compares the newest base of h and the log after it with a listing of the blobs.
func (a *Archive) examine(ctx context.Context, h *history) (f *findings, err error) {
	f = &findings{missing: make(map[blobName]blobUse)}
	if len(h.bases) == 0 {
		f.stored, err = a.listBlobs(ctx, blobPrefix, time.Time{})
		return f, err
	}
	b := h.bases[len(h.bases)-1]
	if f.stored, err = a.listBlobs(ctx, blobPrefix, b.completed); err != nil {
		return nil, err
	}
	suspects := make(map[blobName]blobUse)
	for _, key := range b.result.Damaged {
		if name, ok := parseBlobKey(key); ok {
			suspects[name] = blobUse{}
		}
	}
	pieces, reach, _ := h.chain(b)
	f.summary, f.marked, err = a.newPoint(h, b, pieces, reach).summarize(ctx, func(tid storage.TID, ref blobRef) bool {
		name, use := ref.name(), blobUse{ref, hexTID(tid)} // the latest use is the least likely to be packed
		if blob := f.stored.find(name); blob.holds(ref) {
			blob.mark(blobNamed)
		} else {
			f.missing[name] = use
		}
		if use.isProvisional() {
			f.provisional.add(use)
		}
		if _, ok := suspects[name]; ok {
			suspects[name] = use
		}
		return true
	})
	if err != nil && !errors.Is(err, ErrDamaged) {
		return nil, err
	}
	f.damage = cmp.Or(h.damage(), err)
	for name, use := range suspects { // they may have been replaced since
		if blob := f.stored.find(name); blob != nil && use.Key != "" {
			if err := a.checkBlob(ctx, use.blobRef); isDamage(err) {
				blob.mark(blobCorrupt)
				f.missing[name] = use
			} else if err != nil {
				return nil, err
			}
		}
	}
	return f, nil
}

// repairBlobs uploads missing or corrupt blobs again. If it cannot replace one, the error matches
// [ErrDamaged].
func (s *session) repairBlobs(ctx context.Context, blobs map[blobName]blobUse) error {
	var unrepaired atomic.Pointer[string]
	slots := semaphore.NewWeighted(parallelRequests) // a store may buffer a large upload
	err := parallel(ctx, slices.Collect(maps.Values(blobs)), func(ctx context.Context, use blobUse) error {
		if err := slots.Acquire(ctx, requestWeight(use.Size)); err != nil {
			return err
		}
		defer slots.Release(requestWeight(use.Size))
		repaired, err := s.repairBlob(ctx, use)
		if !repaired {
			unrepaired.Store(&use.Key)
		}
		return err
	})
	if key := unrepaired.Load(); err == nil && key != nil {
		return newError(ErrDamaged, "", "blob %s is missing or corrupt, and cannot be replaced", *key)
	}
	return err
}

func (s *session) repairBlob(ctx context.Context, use blobUse) (repaired bool, err error) {
	copies := s.compareCopies(ctx, use)
	if copies.same == nil {
		if copies.changed() && copies.failure == nil {
			s.log.Error("blob has no intact copy in the archive or the database; the next base stores the database's",
				"key", use.Key, "oid", use.OID, "tid", use.TID.tid())
		}
		return false, copies.failure
	}
	// A damaged object is deleted only now that the source is known to have the contents.
	if !s.removeBlob(ctx, use.Key) {
		return false, nil
	}
	blob, err := openSource(ctx, copies.same)
	if err != nil {
		return false, err
	}
	defer blob.Close()
	if err := s.a.putBlob(ctx, use.Key, s.a.checkedBlob(blob, use.blobRef), use.Size); err != nil {
		return false, err
	}
	s.log.Warn("backup blob uploaded again", "key", use.Key, "oid", use.OID, "tid", use.TID.tid())
	return true, nil
}

// removeBlob reports whether key is free, after deleting its object if that is allowed.
func (s *session) removeBlob(ctx context.Context, key string) bool {
	body, err := s.a.store.Get(ctx, key)
	if err != nil {
		return true // if the store is failing, so does the upload
	}
	body.Close()
	return !s.cfg.NoExpire && s.a.store.Delete(ctx, key) == nil
}

// findLostBlob reports whether an earlier segment or the source has a blob that the latest state records
// as lost, or an earlier segment has a damaged one intact.
func (s *session) findLostBlob(ctx context.Context, sv *survey, h *history, f *findings) (bool, error) {
	if f.summary.LostBlobs == 0 && f.provisional.count == 0 {
		return false, nil
	}
	known, err := s.a.indexBlobs(ctx, sv, h, f.stored)
	if err != nil {
		return false, err
	}
	return known.recovered || slices.ContainsFunc(known.revisions, func(r revision) bool {
		if r.blob != nil {
			return false
		}
		_, err := s.a.hashBlob(ctx, s.opener(known.use(&r), nil), nil)
		return err == nil
	}), nil
}
