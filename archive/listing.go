package archive

import (
	"bytes"
	"context"
	"fmt"
	"iter"
	"slices"
	"sync"
	"time"
)

// blobListing holds the stored blobs, in 48 bytes each. It is sorted by name, and split by the first
// byte so that it never grows by copying much.
type blobListing [256][]storedBlob

type storedBlob struct {
	name blobName
	bits uint64 // the stored size, above the flags
}

// Flags of a stored blob.
const (
	blobRecent   = 1 << iota // not older than the cutoff of the listing
	blobNamed                // by one of the segments that were read
	blobCorrupt              // a download has shown it
	blobHashed               // by a verification
	blobFlagBits = iota
)

func (b *storedBlob) size() int64         { return int64(b.bits >> blobFlagBits) }
func (b *storedBlob) is(flag uint64) bool { return b.bits&flag != 0 }
func (b *storedBlob) mark(flag uint64)    { b.bits |= flag }

// holds reports whether b exists, and can be the blob of ref. Encryption adds to the size.
func (b *storedBlob) holds(ref blobRef) bool {
	return b != nil && !b.is(blobCorrupt) && b.size() >= ref.Size
}

// listBlobs lists the blobs below prefix.
func (a *Archive) listBlobs(ctx context.Context, prefix string, cutoff time.Time) (*blobListing, error) {
	l := new(blobListing)
	for o, err := range a.store.List(ctx, prefix) {
		if err != nil {
			return nil, fmt.Errorf("list %s: %w", prefix, err)
		}
		if name, ok := parseBlobKey(o.Key); ok {
			b := storedBlob{name, uint64(o.Size) << blobFlagBits}
			if !o.Modified.Before(cutoff) {
				b.mark(blobRecent)
			}
			l[name.hash[0]] = append(l[name.hash[0]], b)
		}
	}
	for i := range l {
		l[i] = slices.Clone(l[i]) // drops the spare capacity
		slices.SortFunc(l[i], func(a, b storedBlob) int { return bytes.Compare(a.name.hash[:], b.name.hash[:]) })
	}
	return l, nil
}

func (l *blobListing) all() iter.Seq[*storedBlob] {
	return func(yield func(*storedBlob) bool) {
		for _, blobs := range l {
			for i := range blobs {
				if !yield(&blobs[i]) {
					return
				}
			}
		}
	}
}

// search returns a blob with the given contents for which ok is true, or nil. l may be nil.
func (l *blobListing) search(hash blobHash, ok func(*storedBlob) bool) *storedBlob {
	if l == nil {
		return nil
	}
	blobs := l[hash[0]]
	i, _ := slices.BinarySearchFunc(blobs, hash, func(b storedBlob, hash blobHash) int { return bytes.Compare(b.name.hash[:], hash[:]) })
	for ; i < len(blobs) && blobs[i].name.hash == hash; i++ {
		if ok(&blobs[i]) {
			return &blobs[i]
		}
	}
	return nil
}

// find returns the named blob, or nil.
func (l *blobListing) find(name blobName) *storedBlob {
	return l.search(name.hash, func(b *storedBlob) bool { return b.name == name })
}

// holder returns the blob that ref names or, if that is unusable, another with the same contents.
func (l *blobListing) holder(ref blobRef) *storedBlob {
	if ref.Key == "" {
		return nil
	}
	name := ref.name()
	if b := l.find(name); b.holds(ref) {
		return b
	}
	return l.search(name.hash, func(b *storedBlob) bool { return b.holds(ref) })
}

// reusable holds the stored blobs that a writer may name instead of uploading them again, because
// expiry cannot be about to delete them (rule B6).
type reusable struct {
	mu       sync.Mutex
	listed   *blobListing // those that are recent or named count; never modified
	uploaded map[blobHash][8]byte
}

// find returns a reusable blob that has the given hash and size.
func (r *reusable) find(hash blobHash, size int64) (blobName, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	isUsable := func(b *storedBlob) bool { return b.is(blobRecent|blobNamed) && b.holds(blobRef{Size: size}) }
	if b := r.listed.search(hash, isUsable); b != nil {
		return b.name, true
	}
	suffix, ok := r.uploaded[hash]
	return blobName{hash, suffix}, ok
}

func (r *reusable) add(name blobName) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.uploaded == nil {
		r.uploaded = make(map[blobHash][8]byte)
	}
	r.uploaded[name.hash] = name.suffix
}

func (r *reusable) replace(listed *blobListing) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.listed, r.uploaded = listed, nil
}
