package archive

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/replica/blobaccept"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/generations"
	"github.com/zeoraid/raidstorage/storage"
)

// Blobs is an index of the archived blobs by revision, for checking and repairing the source. It lacks
// those that were damaged when they were archived. It is safe for concurrent use.
type Blobs struct {
	acceptor
	ages
	a         *Archive
	stored    *blobListing
	revisions []revision                // sorted
	recovered bool                      // an earlier segment has a blob that the latest state lacks
	partial   bool                      // a part of the newest base is damaged, so its revisions may be unknown
	accepted  acceptedHashes            // a revision with other contents counts as lacking its blob
	sums      map[compare.BlobID]string // of the damaged revisions
	// variants holds the other contents that revisions have had in earlier generations.
	variants  map[blobHash]blobName
	isCurrent func() bool // the source is still in the generation of the index

	// For a base.
	timelines []indexedTimeline
}

// indexedTimeline is a timeline from which an index may have revisions.
type indexedTimeline struct {
	run      string
	replaced int     // its blobs for which the base has other contents
	first    blobUse // of those
}

type ages = generations.Ages

// revision is a record with a blob.
type revision struct {
	tid  storage.TID
	oid  storage.OID
	size int64
	blob *storedBlob // nil if the archive lacks it

	unconfirmed, damaged, inherited bool // see blobRef
	provenance
}

// provenance relates the timeline that names a blob to the indexed one.
type provenance struct {
	earlier  bool   // see survey.isEarlier
	inDoubt  bool   // see survey.mayHaveOtherBlobs
	timeline uint16 // in Blobs.timelines
}

// isIntact reports whether the archive has a blob without known damage. r may be nil.
func (r *revision) isIntact() bool { return r != nil && r.blob != nil && !r.damaged }

// use returns the reference of r.
func (b *Blobs) use(r *revision) blobUse {
	use := blobUse{blobRef{
		OID:         r.oid.String(),
		Size:        r.size,
		Unconfirmed: r.unconfirmed,
		Damaged:     r.damaged,
		Inherited:   r.inherited,
	}, hexTID(r.tid)}
	if r.blob != nil {
		use.Key = r.blob.name.key()
	}
	if r.damaged {
		use.Sums = b.sums[use.id()]
	}
	return use
}

// markDamaged applies the marks of uses to the revisions that have their contents.
func (b *Blobs) markDamaged(uses []blobUse) {
	for _, use := range uses {
		id := use.id()
		if r := b.find(id.OID, id.TID); use.Damaged && r.isIntact() && r.blob.name.hash == use.name().hash {
			r.damaged, r.unconfirmed, b.sums[id] = true, true, use.Sums
		}
	}
}

func compareRevisions(a, b revision) int {
	return cmp.Or(cmp.Compare(a.tid, b.tid), cmp.Compare(a.oid, b.oid))
}

// Blobs reads the index of the blobs in the latest state. It lists all blobs and downloads the
// metadata of the segments, so keep the result for a while. It may be called at any time.
func (ar *Archiver) Blobs(ctx context.Context) (blobs *Blobs, err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("read archive %s: %w", ar.store.Name(), err)
		} else {
			blobs.acceptor, blobs.ages = blobaccept.NewAcceptor(ar.accept, blobs.isMarked), generations.AgesBy(blobs.isEarlier)
		}
	}()
	a, sv, own, err := ar.surveyOwn(ctx)
	if a == nil {
		return nil, err
	}
	if own == nil {
		return &Blobs{a: a}, err
	}
	stored, err := a.listBlobs(ctx, blobPrefix, time.Time{})
	if err != nil {
		return nil, err
	}
	if blobs, err = a.indexBlobs(ctx, sv, own, stored); err == nil {
		generation := own.head.generation
		blobs.isCurrent = func() bool { return ar.state.isCurrent(generation) }
	}
	return blobs, err
}

// surveyOwn opens and surveys the archive. own is the history of
// the archiver's run, or else the current timeline. It is nil if there is none, and after an error.
func (ar *Archiver) surveyOwn(ctx context.Context) (a *Archive, sv *survey, own *history, err error) {
	id, err := ar.state.ownRun()
	if err != nil {
		return nil, nil, nil, err
	}
	if a, err = ar.open(ctx); err != nil {
		return nil, nil, nil, err
	}
	if sv, err = a.survey(ctx); err != nil || len(sv.timelines) == 0 {
		return a, nil, nil, err
	}
	return a, sv, sv.history(cmp.Or(sv.byID[id], sv.timelines[0].head)), nil
}

// OpenBlob streams the blob that a transaction stored, or returns a [*storage.NotFoundError]. If the
// archived blob is corrupt, reading fails before its last bytes.
func (b *Blobs) OpenBlob(ctx context.Context, oid storage.OID, serial storage.TID) (io.ReadCloser, error) {
	r := b.find(oid, serial)
	if !r.isIntact() {
		return nil, &storage.NotFoundError{OID: oid, Serial: serial}
	}
	blob, err := b.a.openBlob(ctx, b.use(r).blobRef)
	if err == nil && hasOwnSums(ctx) && b.isEarlier(oid, serial) { // a regular end would vouch for a file that fails its sums
		blob = endingWith(blob, &storage.CorruptError{
			Storage: b.a.Name(),
			Offset:  -1,
			TID:     serial,
			Reason:  "the blob was archived before a restore",
		})
	}
	return blob, err
}

// Compare reports whether the archive has the blob that a transaction stored, and whether its
// SHA-256 is sum. It does not access the store.
func (b *Blobs) Compare(oid storage.OID, serial storage.TID, sum [sha256.Size]byte) (archived, equal bool) {
	r := b.find(oid, serial)
	if !r.isIntact() {
		return false, false
	}
	return true, r.blob.name.hash == b.a.keys.blobHash(sum[:])
}

// Confirmed reports whether the archived blob is known to be what all backends had when it was
// archived. Only then can it decide between backends that differ now.
func (b *Blobs) Confirmed(oid storage.OID, serial storage.TID) bool {
	r := b.find(oid, serial)
	return r.isIntact() && !r.unconfirmed && !b.isEarlier(oid, serial)
}

// isEarlier implements [generations.IsEarlier]. An inherited blob is not: it is what a restore of the latest state gives.
func (b *Blobs) isEarlier(oid storage.OID, serial storage.TID) bool {
	r := b.find(oid, serial)
	return r != nil && (r.earlier || !b.isCurrent())
}

// isMarked implements [blobaccept.IsMarked].
func (b *Blobs) isMarked(oid, tid uint64) bool {
	r := b.find(storage.OID(oid), storage.TID(tid))
	return r != nil && r.damaged
}

// find returns a revision, or nil. b may be nil.
func (b *Blobs) find(oid storage.OID, tid storage.TID) *revision {
	if b != nil {
		if i, ok := slices.BinarySearchFunc(b.revisions, revision{tid: tid, oid: oid}, compareRevisions); ok {
			return &b.revisions[i]
		}
	}
	return nil
}

// findUnnamed returns a reusable blob with the given contents that the latest state does not name. b may be nil.
func (b *Blobs) findUnnamed(hash blobHash, size int64) (blobName, bool) {
	if b != nil {
		if name, ok := b.variants[hash]; ok {
			return name, true
		}
	}
	return b.findOrphan(hash, size)
}

// findOrphan returns the blob with the given contents if only a damaged part can have named it. Expiry
// collects no blobs during such damage, but may have decided to delete a duplicate (rule B6). b may be nil.
func (b *Blobs) findOrphan(hash blobHash, size int64) (blobName, bool) {
	if b == nil || !b.partial {
		return blobName{hash: hash}, false
	}
	blob := b.stored.search(hash, func(blob *storedBlob) bool { return blob.holds(blobRef{Size: size}) })
	if blob == nil || b.stored.search(hash, func(other *storedBlob) bool { return other != blob }) != nil {
		return blobName{hash: hash}, false
	}
	return blob.name, true
}

// indexBlobs indexes the newest base of h and the log after it. If those are damaged or lack a blob,
// it adds what earlier bases and other timelines have.
func (a *Archive) indexBlobs(ctx context.Context, sv *survey, h *history, stored *blobListing) (*Blobs, error) {
	b := &Blobs{
		a:        a,
		stored:   stored,
		accepted: make(acceptedHashes),
		sums:     make(map[compare.BlobID]string),
		variants: make(map[blobHash]blobName),
	}
	// A new timeline may owe its start to the damage of the previous one.
	histories := append([]*history{h}, sv.timelines...)
	for _, h := range histories {
		b.timelines = append(b.timelines, indexedTimeline{run: h.head.id})
	}
	read := make(map[string]bool)
	add := func(from *history, segments []segment, extend bool) (bool, error) {
		segments = slices.DeleteFunc(segments, func(s segment) bool { return read[s.Key] })
		for _, s := range segments {
			read[s.Key] = true
		}
		origin := provenance{sv.isEarlier(from, h) || h.awaitsBase(), sv.mayHaveOtherBlobs(from, h), uint16(slices.Index(histories, from))}
		return b.add(ctx, segments, extend, origin)
	}
	if i := slices.IndexFunc(histories, func(h *history) bool { return len(h.bases) > 0 }); i >= 0 {
		newest := histories[i].bases[len(histories[i].bases)-1]
		b.accepted = parseAccepted(newest.Accepted)
		intact, err := add(histories[i], newest.segments(), true)
		if err != nil {
			return nil, err
		}
		b.partial = !intact || newest.lacksParts()
	}
	complete := false
	if n := len(h.bases); n > 0 {
		pieces, _, gap := h.chain(h.bases[n-1])
		intact, err := add(h, segmentsOf(pieces), true)
		if err != nil {
			return nil, err
		}
		complete = intact && !b.partial && gap == nil && !h.awaitsBase()
		if complete && !slices.ContainsFunc(b.revisions, func(r revision) bool { return !r.isIntact() }) {
			return b, nil
		}
	}
	for _, other := range histories {
		for _, base := range slices.Backward(other.bases) {
			if _, err := add(other, base.segments(), !complete); err != nil {
				return nil, err
			}
		}
		for _, base := range other.unlisted() {
			if _, err := add(other, base.allParts(), !complete); err != nil {
				return nil, err
			}
		}
		if _, err := add(other, segmentsOf(other.log), !complete); err != nil {
			return nil, err
		}
	}
	return b, nil
}

// add reads segments, and reports whether all were readable. It completes the known revisions that
// lack a blob and, if extend is set, adds the unknown ones.
func (b *Blobs) add(ctx context.Context, segments []segment, extend bool, from provenance) (intact bool, err error) {
	var added []revision
	intact = true
	err = b.a.scan(ctx, segments, false, func(error) { intact = false }, func(e *entry) error {
		for _, ref := range e.Blobs {
			oid, err := storage.ParseOID(ref.OID)
			if err != nil {
				continue
			}
			r := revision{e.TID.tid(), oid, ref.Size, b.stored.holder(ref), ref.Unconfirmed, ref.Damaged, ref.Inherited, from}
			known, use := b.find(oid, r.tid), blobUse{ref, e.TID}
			if known.isIntact() && r.isIntact() && known.earlier && known.blob.name.hash != r.blob.name.hash {
				known.inDoubt, b.variants[r.blob.name.hash] = true, r.blob.name // a restore may have brought back either
			}
			if b.accepted.rejects(use) {
				r.blob = nil
			}
			if r.damaged && (known == nil || known.blob == nil) {
				b.sums[use.id()] = ref.Sums
			}
			switch {
			case known == nil && extend:
				added = append(added, r)
			case known != nil && r.improves(known): // it may have been dropped as corrupt
				if err := b.a.checkBlob(ctx, ref.at(r.blob.name)); err == nil {
					*known, b.recovered = r, true
				} else if !isDamage(err) {
					return err
				}
			}
		}
		return nil
	})
	b.revisions = slices.Concat(b.revisions, added)
	slices.SortStableFunc(b.revisions, compareRevisions)
	return intact, err
}

// improves reports whether r is a better version of known. The same contents without the mark are not.
func (r *revision) improves(known *revision) bool {
	if r.blob == nil || known.blob == nil {
		return r.blob != nil
	}
	isTrusted := !r.unconfirmed && !r.inDoubt
	return known.damaged && isTrusted && r.blob.name.hash != known.blob.name.hash
}

// isDamage reports whether err shows that an object is missing or corrupt.
func isDamage(err error) bool { return errors.Is(err, ErrDamaged) || errors.Is(err, ErrMissingBlob) }
