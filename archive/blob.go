package archive

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"strings"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/storage"
)

const (
	smallBlobBytes  = 8 << 20 // a larger blob is streamed, not held in memory
	missingBlobHint = "restore without the missing blobs with -allow-missing-blobs"
)

type blobHash [sha256.Size]byte

// blobName is a blob's key in compact form. The suffix is random, so that a blob that is being
// collected and a new upload of the same contents are different objects (rule B6).
type blobName struct {
	hash   blobHash
	suffix [8]byte
}

func (n blobName) key() string { return fmt.Sprintf("blobs/%x/%x.%x", n.hash[:1], n.hash, n.suffix) }

func parseBlobKey(key string) (n blobName, ok bool) {
	hash, suffix, _ := strings.Cut(key[strings.LastIndexByte(key, '/')+1:], ".")
	if !isHex(hash, 2*len(n.hash)) || !isHex(suffix, 2*len(n.suffix)) {
		return n, false
	}
	hex.Decode(n.hash[:], []byte(hash))
	hex.Decode(n.suffix[:], []byte(suffix))
	return n, key == "blobs/"+hash[:2]+"/"+hash+"."+suffix
}

// name returns the blob of a validated reference that has a key.
func (r blobRef) name() blobName {
	n, _ := parseBlobKey(r.Key)
	return n
}

// blobListing holds the stored blobs.
type blobListing map[blobName]storedBlob

type storedBlob struct {
	size     int64
	modified time.Time
	hashed   bool // by a verification, which then no longer needs the other fields
}

func (l blobListing) has(ref blobRef) bool {
	b, ok := l[ref.name()]
	return ok && b.size >= ref.Size // encryption adds to the size
}

func (a *Archive) listBlobs(ctx context.Context) (blobListing, error) {
	l := make(blobListing)
	for o, err := range a.store.List(ctx, "blobs/") {
		if err != nil {
			return nil, fmt.Errorf("list blobs/: %w", err)
		}
		if name, ok := parseBlobKey(o.Key); ok {
			l[name] = storedBlob{size: o.Size, modified: o.Modified}
		}
	}
	return l, nil
}

// errBlobChanged is the result of a blob that does not match its reference.
var errBlobChanged = errors.New("its size or hash is wrong")

// checkedBlob returns a reader of plain that fails instead of returning the last bytes if they do
// not complete the blob ref.
func (a *Archive) checkedBlob(plain io.Reader, ref blobRef) io.Reader {
	sum, left := sha256.New(), ref.Size
	var end error
	return readerFunc(func(p []byte) (int, error) {
		if end != nil {
			return 0, end
		}
		n, err := plain.Read(p)
		sum.Write(p[:n])
		if left -= int64(n); left < 0 || left > 0 && err == io.EOF || left == 0 && a.keys.blobHash(sum.Sum(nil)) != ref.name().hash {
			n, err = 0, errBlobChanged
		}
		end = err
		return n, err
	})
}

// openBlob streams a blob. Its errors match [ErrMissingBlob] or [ErrDamaged] if it is unusable.
func (a *Archive) openBlob(ctx context.Context, ref blobRef) (io.ReadCloser, error) {
	body, err := a.download(ctx, ref.Key)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, newError(ErrMissingBlob, missingBlobHint, "blob %s of object %.16s is missing", ref.Key, ref.OID)
	}
	if err != nil {
		return nil, err
	}
	plain, err := a.keys.decrypt(body)
	if err != nil {
		body.Close()
		return nil, body.explain(err)
	}
	plain = a.checkedBlob(plain, ref)
	return readCloser{readerFunc(func(p []byte) (int, error) {
		n, err := plain.Read(p)
		if err != nil && err != io.EOF {
			err = body.explain(err)
		}
		return n, err
	}), body}, nil
}

func (a *Archive) readBlob(ctx context.Context, ref blobRef) ([]byte, error) {
	blob, err := a.openBlob(ctx, ref)
	if err != nil {
		return nil, err
	}
	defer blob.Close()
	data := bytes.NewBuffer(make([]byte, 0, ref.Size+bytes.MinRead))
	_, err = data.ReadFrom(blob)
	return data.Bytes(), err
}

// blobFetcher opens the blobs of one segment. Opening one starts the download of the next few
// small ones, so a caller that opens none downloads none.
type blobFetcher struct {
	p       *Point
	refs    []blobRef
	ctx     context.Context // of the iteration
	cancel  context.CancelFunc
	readers sync.WaitGroup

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
	f := &blobFetcher{p: p, fetches: make(map[int]*blobFetch)}
	f.ctx, f.cancel = context.WithCancel(ctx)
	started := false
	for i := range c.entries {
		if started = started || &c.entries[i] == first; started {
			f.refs = append(f.refs, c.entries[i].Blobs...)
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
				r.OpenBlob = func(ctx context.Context) (io.ReadCloser, error) { return f.open(ctx, ref, index, lost) }
				blob++
			}
			if record++; !yield(r, err) {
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
		if errors.Is(fetch.err, ErrDamaged) && f.p.allowMissing {
			return nil, lost
		}
	}
	blob, err := f.p.a.openBlob(ctx, ref)
	if errors.Is(err, ErrMissingBlob) && f.p.allowMissing {
		return nil, lost
	}
	return blob, err
}

// advance starts the downloads that follow the blob at index, and returns its own, if any.
func (f *blobFetcher) advance(ref blobRef, index int) *blobFetch {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.ctx.Err() != nil || index >= len(f.refs) || f.refs[index] != ref {
		return nil
	}
	for i := range f.fetches {
		if i < index {
			delete(f.fetches, i)
		}
	}
	for f.next = max(f.next, index); f.next < min(len(f.refs), index+parallelRequests); f.next++ {
		if ref := f.refs[f.next]; ref.Key != "" && ref.Size <= smallBlobBytes {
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
