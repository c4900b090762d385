package archive

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"iter"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage/internal/compare"
	"github.com/zeoraid/raidstorage/internal/deadline"
	"github.com/zeoraid/raidstorage/storage"
)

// segmentBlobBytes ends a segment early, so that a backlog of blobs is archived in steps.
const segmentBlobBytes = 1 << 30

// verifiedLog iterates over s and verifies the transaction checksums that s has. A mirror
// replaces a damaged transaction with another backend's.
func verifiedLog(ctx context.Context, s storage.Storage, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	if v, ok := s.(interface {
		IterateVerified(context.Context, storage.TID, storage.TID) iter.Seq2[*storage.Transaction, error]
	}); ok {
		return v.IterateVerified(ctx, from, through)
	}
	return compare.Verified(ctx, s, deadline.Policy{}, func(ctx context.Context) iter.Seq2[*storage.Transaction, error] {
		return s.Iterate(ctx, from, through)
	})
}

// reusable holds the stored blobs that a writer may name instead of uploading them again, because
// expiry cannot be about to delete them (rule B6).
type reusable struct {
	mu       sync.Mutex
	suffixes map[blobHash][8]byte
}

func (r *reusable) find(hash blobHash) (blobName, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	suffix, ok := r.suffixes[hash]
	return blobName{hash, suffix}, ok
}

func (r *reusable) add(name blobName) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.suffixes == nil {
		r.suffixes = make(map[blobHash][8]byte)
	}
	r.suffixes[name.hash] = name.suffix
}

func (r *reusable) replace(suffixes map[blobHash][8]byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.suffixes = suffixes
}

// copier copies transactions of the source into one segment, and uploads their blobs.
type copier struct {
	*builder
	s *session
	// packedAway is called for a record whose blob the source lacks, and reports whether to omit it.
	packedAway func(context.Context, storage.Record) (bool, error)

	uploads   *errgroup.Group
	uploadCtx context.Context
	cancel    context.CancelFunc
	pending   map[blobHash]blobName // uploads started for this segment
	earlier   *partQueue            // the parts of a base that are stored before this one; may be nil
	blobBytes int64
	lost      int64
}

// newCopier returns a copier, which the caller must close.
func (s *session) newCopier(ctx context.Context, packedAway func(context.Context, storage.Record) (bool, error)) (*copier, error) {
	b, err := s.a.newBuilder()
	if err != nil {
		return nil, err
	}
	c := &copier{builder: b, s: s, packedAway: packedAway, pending: make(map[blobHash]blobName)}
	ctx, c.cancel = context.WithCancel(ctx)
	c.uploads, c.uploadCtx = errgroup.WithContext(ctx)
	c.uploads.SetLimit(parallelRequests)
	return c, nil
}

func (c *copier) close() {
	if c != nil {
		c.cancel()
		_ = c.uploads.Wait() // the caller has its own error, or has seen this one
		c.builder.close()
	}
}

func (c *copier) full() bool { return c.builder.full() || c.blobBytes >= segmentBlobBytes }

func (c *copier) add(ctx context.Context, txn *storage.Transaction) error {
	e := newEntry(txn.Meta)
	for r, err := range txn.Records {
		omit := false
		if err == nil && r.OpenBlob != nil {
			omit, err = c.addBlob(ctx, &e, r)
		}
		if err == nil && !omit {
			err = c.addRecord(&e, r)
		}
		if err != nil {
			return fmt.Errorf("archive transaction %v: %w", txn.TID, err)
		}
	}
	return c.addEntry(&e)
}

// addBlob adds the blob of the next record to e. A lost blob does not stop the backup (rule V9).
func (c *copier) addBlob(ctx context.Context, e *entry, r storage.Record) (omit bool, err error) {
	ref := blobRef{Record: e.Records, OID: r.OID.String()}
	if err = c.startBlob(ctx, r, &ref); isA[*storage.NotFoundError](err) {
		if omit, err = c.packedAway(ctx, r); omit || err != nil {
			return omit, err
		}
		ref.Key, ref.Size = "", 0
		c.lost++
	}
	e.Blobs = append(e.Blobs, ref)
	return false, err
}

// startBlob completes ref, and starts to upload the blob unless the archive has it.
func (c *copier) startBlob(ctx context.Context, r storage.Record, ref *blobRef) error {
	if c.uploadCtx.Err() != nil {
		return errors.Join(c.uploads.Wait(), ctx.Err())
	}
	data := take[bytes.Buffer](&c.a.buffers)
	hash, size, err := c.a.hashBlob(ctx, r.OpenBlob, data)
	if err != nil {
		return err
	}
	name, stored := c.pending[hash]
	if !stored {
		name, stored = c.earlier.findBlob(hash)
	}
	if !stored {
		name, stored = c.s.blobs.find(hash)
	}
	if !stored {
		rand.Read(name.suffix[:])
	}
	if ref.Key, ref.Size = name.key(), size; stored {
		c.a.buffers.Put(data)
		return nil
	}
	body, release := io.NopCloser(data), func() { c.a.buffers.Put(data) }
	if size > smallBlobBytes { // read it again, while the record is valid
		release()
		release = func() {}
		if body, err = r.OpenBlob(c.uploadCtx); err != nil {
			return err
		}
		body = readCloser{c.a.checkedBlob(body, *ref), body}
	}
	c.pending[hash] = name
	c.blobBytes += size
	c.uploads.Go(func() error {
		defer release()
		defer body.Close()
		err := c.a.putBlob(c.uploadCtx, name.key(), body, size)
		if err == nil {
			c.s.blobs.add(name)
			c.s.state.uploaded(size)
		}
		return err
	})
	return nil
}

// hashBlob reads a blob of the source. If the blob is small, it leaves the contents in buf.
func (a *Archive) hashBlob(ctx context.Context, open func(context.Context) (io.ReadCloser, error), buf *bytes.Buffer) (hash blobHash, size int64, err error) {
	blob, err := open(ctx)
	if err != nil {
		return hash, 0, err
	}
	defer blob.Close()
	buf.Reset()
	if size, err = buf.ReadFrom(io.LimitReader(blob, smallBlobBytes+1)); err != nil {
		return hash, 0, err
	}
	sum := sha256.New()
	sum.Write(buf.Bytes())
	if size > smallBlobBytes {
		var rest int64
		rest, err = io.Copy(sum, contextReader{ctx, blob})
		size += rest
	}
	return a.keys.blobHash(sum.Sum(nil)), size, err
}

func (a *Archive) putBlob(ctx context.Context, key string, plain io.Reader, size int64) error {
	stored, size, err := a.keys.encrypt(plain, size)
	if err != nil {
		return err
	}
	return a.put(ctx, key, stored, size)
}

// commit waits for the blobs, and only then stores the segment that names them (rule B2).
func (c *copier) commit(upload func() (segment, error)) (segment, error) {
	if err := c.uploads.Wait(); err != nil {
		return segment{}, err
	}
	seg, err := upload()
	if err == nil {
		c.s.state.uploaded(seg.Size)
	}
	return seg, err
}
