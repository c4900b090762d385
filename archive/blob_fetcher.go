package archive

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"iter"
	"maps"
	"strconv"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// bufferedBlobBytes is the largest blob that is held in memory to check it before it is used.
const bufferedBlobBytes = 64 << 20

// blobFetcher opens the blobs of one segment. Opening one starts the download of the next few
// small ones, so a caller that opens none downloads none. A blob that a reusable directory has is
// read from there.
type blobFetcher struct {
	p        *Point
	refs     []blobRef
	tids     []storage.TID     // of refs
	reusable *blobdir.Reusable // may be nil
	ctx      context.Context   // of the iteration
	cancel   context.CancelFunc
	readers  sync.WaitGroup

	mu      sync.Mutex // guards the fields below, and starting readers
	fetches map[int]*blobFetch
	next    int // the first blob that has not been considered
}

type blobFetch struct {
	done chan struct{}
	data []byte
	err  error
}

// newBlobFetcher returns a fetcher for the transactions of c from the entry first on.
func (p *Point) newBlobFetcher(ctx context.Context, c *contents, first *entry) *blobFetcher {
	f := &blobFetcher{p: p, reusable: blobdir.ReusableOf(ctx), fetches: make(map[int]*blobFetch)}
	f.ctx, f.cancel = context.WithCancel(ctx)
	started := false
	for i := range c.entries {
		if started = started || &c.entries[i] == first; started {
			for _, ref := range c.entries[i].Blobs {
				f.refs, f.tids = append(f.refs, ref), append(f.tids, c.entries[i].TID.tid())
			}
		}
	}
	return f
}

func (f *blobFetcher) close() {
	if f != nil {
		f.mu.Lock()
		f.cancel()
		f.fetches = nil
		f.mu.Unlock()
		f.readers.Wait()
	}
}

// attach adds blobs to the records of e, whose first blob has the index first.
func (f *blobFetcher) attach(records iter.Seq2[storage.Record, error], e *entry, first int) iter.Seq2[storage.Record, error] {
	return func(yield func(storage.Record, error) bool) {
		record, blob := 0, 0
		for r, err := range records {
			if blob < len(e.Blobs) && e.Blobs[blob].Record == record {
				ref, index, lost := e.Blobs[blob], first+blob, &storage.NotFoundError{OID: r.OID, Serial: r.TID}
				r.OpenBlob = func(ctx context.Context) (io.ReadCloser, error) {
					blob, err := f.open(ctx, ref, index, lost)
					if err == nil && ref.Damaged {
						blob = endingWith(blob, heal.EndOfBlob(ctx, &heal.DamagedBlobError{OID: lost.OID, TID: lost.Serial, Sums: ref.Sums}))
					}
					return blob, err
				}
				blob++
			}
			record++
			if !yield(r, err) {
				return
			}
		}
	}
}

func (f *blobFetcher) open(ctx context.Context, ref blobRef, index int, lost error) (io.ReadCloser, error) {
	if ref.Key == "" {
		return nil, lost
	}
	if fetch := f.advance(ref, index); fetch != nil {
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-fetch.done:
		}
		if fetch.err == nil {
			return io.NopCloser(bytes.NewReader(fetch.data)), nil
		}
	}
	if existing := f.reuse(ctx, ref, f.tids[index]); existing != nil {
		return existing, nil
	}
	blob, err := f.p.a.openChecked(ctx, ref, f.p.allowMissing)
	if isDamage(err) {
		blob, err = f.p.openTwin(ctx, ref, err)
	}
	if isDamage(err) && f.p.allowMissing {
		return nil, lost
	}
	return blob, err
}

// mayReuse reports whether the reusable directory has a file that is worth hashing, for a blob that
// has a key.
func (f *blobFetcher) mayReuse(ref blobRef, tid storage.TID) (storage.OID, bool) {
	if f.reusable == nil || ref.Damaged || f.p.a.keys.lacksSecrets() {
		return 0, false
	}
	oid, err := strconv.ParseUint(ref.OID, 16, 64)
	return storage.OID(oid), err == nil && f.reusable.Has(storage.OID(oid), tid, ref.Size)
}

// reuse returns the file of the reusable directory that has the archived hash of a blob, or nil.
func (f *blobFetcher) reuse(ctx context.Context, ref blobRef, tid storage.TID) *blobdir.Existing {
	oid, ok := f.mayReuse(ref, tid)
	if !ok {
		return nil
	}
	sum := sha256.New()
	return f.reusable.Open(ctx, oid, tid, sum, func(*blobdir.Existing) bool { return f.p.a.keys.blobHash(sum.Sum(nil)) == ref.name().hash })
}

// openChecked opens a blob, and finds corruption before the caller has used any of it. A large blob
// is checked only if that is required, because it may have to be downloaded twice.
func (a *Archive) openChecked(ctx context.Context, ref blobRef, required bool) (io.ReadCloser, error) {
	if ref.Size <= smallBlobBytes || required && ref.Size <= bufferedBlobBytes {
		data, err := a.readBlob(ctx, ref)
		if err != nil {
			return nil, err
		}
		return io.NopCloser(bytes.NewReader(data)), nil
	}
	if required {
		if err := a.checkBlob(ctx, ref); err != nil {
			return nil, err
		}
	}
	return a.openBlob(ctx, ref)
}

// openTwin opens another object with the contents of a damaged blob, or returns damage. A repair
// that may not delete leaves one.
func (p *Point) openTwin(ctx context.Context, ref blobRef, damage error) (io.ReadCloser, error) {
	name := ref.name()
	stored, err := p.blobsNear(ctx, name)
	if err != nil {
		return nil, err
	}
	for twin := range stored.all() {
		if twin.name.hash != name.hash || twin.name == name {
			continue
		}
		if blob, err := p.a.openChecked(ctx, ref.at(twin.name), true); !isDamage(err) {
			p.workedAround(damaged(ref.Key, "another object has the same contents"))
			return blob, err
		}
	}
	return nil, damage
}

// blobsNear lists the directory of a blob, once.
func (p *Point) blobsNear(ctx context.Context, name blobName) (*blobListing, error) {
	if cached, ok := p.listings.Load(name.hash[0]); ok {
		return cached.(*blobListing), nil
	}
	stored, err := p.a.listBlobs(ctx, fmt.Sprintf("%s%x/", blobPrefix, name.hash[:1]), time.Time{})
	if err == nil {
		p.listings.Store(name.hash[0], stored)
	}
	return stored, err
}

// advance starts the downloads that follow the blob at index, and returns its own, if any.
func (f *blobFetcher) advance(ref blobRef, index int) *blobFetch {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.ctx.Err() != nil || index >= len(f.refs) || f.refs[index] != ref {
		return nil
	}
	maps.DeleteFunc(f.fetches, func(i int, _ *blobFetch) bool { return i < index })
	var ahead int64
	f.next = max(f.next, index)
	for _, ref := range f.refs[index:f.next] {
		ahead += requestWeight(ref.Size)
	}
	for ; f.next < len(f.refs) && ahead < parallelRequests; f.next++ {
		ahead += requestWeight(f.refs[f.next].Size)
		if ref := f.refs[f.next]; ref.Key != "" && ref.Size <= smallBlobBytes {
			if _, ok := f.mayReuse(ref, f.tids[f.next]); ok {
				continue
			}
			fetch := &blobFetch{done: make(chan struct{})}
			f.fetches[f.next] = fetch
			f.readers.Go(func() {
				defer close(fetch.done)
				fetch.data, fetch.err = f.p.a.readBlob(f.ctx, ref)
			})
		}
	}
	return f.fetches[index]
}
