package archive

import (
	"cmp"
	"context"
	"errors"
	"io"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	maxDiffering = 1000     // blobs that an alert keeps track of
	compareBytes = 64 << 20 // of blobs, which are compared with the source in addition to an eighth
)

// blobUse is a blob and a transaction that stored it.
type blobUse struct {
	blobRef
	TID hexTID `json:"tid"`
}

// findings is the result of an audit.
type findings struct {
	stored  *blobListing
	missing map[blobName]blobUse // or corrupt
	summary Summary
	marked  []storage.TID // the transactions with the damage mark, sorted
	damage  error         // what only a new base can repair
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
	return f, nil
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
	intact, changed, err := s.compareCopies(ctx, use)
	if intact == nil {
		if changed && err == nil {
			s.log.Error("blob has no intact copy in the archive or the database; the next base stores the database's", "key", use.Key, "oid", use.OID, "tid", use.TID.tid())
		}
		return false, err
	}
	// A damaged object is deleted only now that the source is known to have the contents.
	if !s.removeBlob(ctx, use.Key) {
		return false, nil
	}
	blob, err := s.openSourceBlob(loadhint.WithReplica(ctx, intact), use)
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

func (s *session) openSourceBlob(ctx context.Context, use blobUse) (io.ReadCloser, error) {
	oid, err := storage.ParseOID(use.OID)
	loader, unsupported := storage.Can[storage.BlobLoader](s.source.Storage)
	if err != nil || unsupported != nil {
		return nil, &storage.NotFoundError{OID: oid, Serial: use.TID.tid()}
	}
	return loader.OpenBlob(ctx, oid, use.TID.tid())
}

// compareCopies compares a blob with its copy on each backend of the source. It returns one backend
// that has the archived contents, whether any has others, and the error of one that it could not read.
// A local error takes precedence.
func (s *session) compareCopies(ctx context.Context, use blobUse) (intact *loadhint.Replica, changed bool, failure error) {
	for i, n := 0, 1; i < n; i++ {
		r := &loadhint.Replica{Index: i}
		hash, _, err := s.a.hashBlob(loadhint.WithReplica(ctx, r), func(ctx context.Context) (io.ReadCloser, error) { return s.openSourceBlob(ctx, use) }, nil)
		switch n = max(n, r.Count); {
		case errtype.Is[*storage.NotFoundError](err):
		case err != nil:
			if !readers.IsLocal(failure) {
				failure = err
			}
		case hash == use.name().hash:
			intact = r
		default:
			changed = true
		}
	}
	return intact, changed, failure
}

// findLostBlob reports whether an earlier segment or the source has a blob that the latest state records
// as lost.
func (s *session) findLostBlob(ctx context.Context, sv *survey, h *history, f *findings) (bool, error) {
	if f.summary.LostBlobs == 0 {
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
		blob, err := s.openSourceBlob(ctx, blobUse{blobRef{OID: r.oid.String()}, hexTID(r.tid)})
		return err == nil && blob.Close() == nil
	}), nil
}

// differs reports whether the source has the record of a blob, but a backend has other contents or
// none has the archived ones. The mirror itself reports a blob that only some backends lack.
func (s *session) differs(ctx context.Context, use blobUse) (bool, error) {
	oid, err := storage.ParseOID(use.OID)
	switch intact, changed, failure := s.compareCopies(ctx, use); {
	case intact != nil && !changed || err != nil:
		return false, nil
	case !changed && readers.IsLocal(failure): // otherwise an unreadable blob needs a repair too
		return false, failure
	}
	rev, err := s.source.Storage.LoadBefore(ctx, oid, use.TID.tid()+1)
	if errtype.Is[*storage.NotFoundError](err) { // a pack has removed it
		return false, nil
	}
	return err == nil && rev.Serial == use.TID.tid(), cmp.Or(err, ctx.Err())
}

// compareBlobs compares blobs of p with the source: those that have differed before, the first few,
// and an eighth of the others, which changes weekly.
func (s *session) compareBlobs(ctx context.Context, p *Point) error {
	var differing []blobUse
	suspects := make(map[string]bool)
	for _, use := range s.upkeep.differing {
		suspects[use.Key] = true
	}
	eighth, budget := byte(time.Now().Unix()/int64(week/time.Second)%8), int64(compareBytes)
	var err error
	walkErr := p.walk(ctx, 0, p.TID, false, func(_ *contents, e *entry, _ int64) bool {
		for _, ref := range e.Blobs {
			use := blobUse{ref, e.TID}
			if budget -= max(ref.Size, 64<<10); ref.Key == "" || budget < 0 && ref.name().hash[1]%8 != eighth && !suspects[ref.Key] {
				continue
			}
			var differs bool
			if differs, err = s.differs(ctx, use); differs {
				s.log.Warn("blob differs from its archived copy", "oid", use.OID, "tid", use.TID.tid(), "key", use.Key)
				differing = append(differing, use)
			}
			if err != nil || len(differing) >= maxDiffering {
				return false
			}
		}
		return true
	})
	if err = cmp.Or(err, walkErr); err == nil {
		s.setDiffering(differing)
	}
	return err
}

// recheckBlobs forgets the differing blobs that have been repaired or packed away.
func (s *session) recheckBlobs(ctx context.Context) error {
	var still []blobUse
	for _, use := range s.upkeep.differing {
		if differs, err := s.differs(ctx, use); err != nil {
			return err
		} else if differs {
			still = append(still, use)
		}
	}
	s.setDiffering(still)
	return nil
}

func (s *session) setDiffering(blobs []blobUse) {
	var alert error
	if s.upkeep.differing = blobs; len(blobs) > 0 {
		alert = newError(nil, `the archive keeps its copies; "zeoraid verify -blobs -repair" on this mirror repairs the backends`,
			"the database has lost or changed archived blobs, such as that of object %.16s in transaction %v (%s); found %d",
			blobs[0].OID, blobs[0].TID.tid(), blobs[0].Key, len(blobs))
	}
	s.state.update(func(st *state) { st.differing = alert })
}
