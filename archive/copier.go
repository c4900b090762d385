package archive

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/mirror/compare"
	"github.com/zeoraid/raidstorage/internal/mirror/points"
	"github.com/zeoraid/raidstorage/storage"
)

// These limits end a segment early, so that a backlog of blobs is archived in steps, and so that the
// references in a segment take little memory.
const (
	segmentBlobBytes = 1 << 30
	segmentBlobs     = 2048
)

// copier copies transactions of the source into one segment, and uploads their blobs.
type copier struct {
	*builder
	s *session
	// packedAway is called for a record whose blob the source lacks, and reports whether to omit it.
	packedAway func(context.Context, storage.Record) (bool, error)

	uploads   *errgroup.Group
	slots     *semaphore.Weighted // of the uploads
	uploadCtx context.Context
	cancel    context.CancelFunc
	pending   map[blobHash]blobName // uploads started for this segment
	earlier   *partQueue            // the parts of a base that are stored before this one; may be nil
	known     *Blobs                // the revisions that are archived already; may be nil
	blobs     int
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
	c.slots = semaphore.NewWeighted(parallelRequests)
	return c, nil
}

func (c *copier) close() {
	if c != nil {
		c.cancel()
		_ = c.uploads.Wait() // the caller has its own error, or has seen this one
		c.builder.close()
	}
}

func (c *copier) full() bool {
	return c.builder.full() || c.blobBytes >= segmentBlobBytes || c.blobs >= segmentBlobs
}

func (c *copier) add(ctx context.Context, txn *storage.Transaction) error {
	if compare.IsDamaged(txn) {
		c.s.state.noteMarked(txn.TID)
	}
	e := newEntry(txn.Meta)
	for r, err := range txn.Records {
		omit := false
		if err == nil && (r.OpenBlob != nil || len(r.Data) > 0) {
			omit, err = c.addBlob(ctx, &e, r)
		}
		if err == nil && !omit {
			err = c.addRecord(&e, r)
		}
		if err != nil {
			return fmt.Errorf("archive transaction %v: %w", txn.TID, err)
		}
	}
	tracker := points.Of(c.s.source.Storage)
	e.Consistent, e.Needs = convertTIDs[hexTID](tracker.At(txn.TID)), convertTIDs[hexTID](tracker.Needs(txn.TID))
	return c.addEntry(&e)
}

// addBlob adds the blob of the next record to e, if it has one. An archived revision keeps its blob,
// whatever the source has now, unless an operator has accepted other contents (rule B10). A lost blob does
// not stop the backup (rule V9).
func (c *copier) addBlob(ctx context.Context, e *entry, r storage.Record) (omit bool, err error) {
	known := c.known.find(r.OID, e.TID.tid())
	if known == nil && r.OpenBlob == nil {
		return false, nil
	}
	if r.OpenBlob == nil { // the source recognizes the blob of an encrypted record only by its file
		r.OpenBlob = func(context.Context) (io.ReadCloser, error) { return nil, &storage.NotFoundError{OID: r.OID} }
	}
	c.blobs++
	ref := blobRef{Record: e.Records, OID: r.OID.String()}
	if known != nil && known.blob != nil {
		ref.Key, ref.Size, ref.Unconfirmed = known.blob.name.key(), known.size, known.unconfirmed
		if c.known.accepted.rejects(blobUse{ref, e.TID}) {
			err = c.startAccepted(ctx, r, &ref, e.TID)
		}
	} else if err = c.startBlob(ctx, r, &ref); err == nil {
		ref.Unconfirmed = c.known != nil // the log has a blob before it can rot, but a base does not
		if use := (blobUse{ref, e.TID}); c.known != nil && c.known.accepted.rejects(use) {
			delete(c.known.accepted, use.id()) // neither the archive nor the source has those contents
		}
	} else if errtype.Is[*storage.NotFoundError](err) {
		if omit, err = c.packedAway(ctx, r); omit || err != nil {
			return omit, err
		}
		ref.Key, ref.Size = "", 0
		c.lost++
	}
	if ref.Unconfirmed {
		ref.Unconfirmed = !c.s.backendsAgree(ctx, blobUse{ref, e.TID})
	}
	e.Blobs = append(e.Blobs, ref)
	return false, err
}

// startAccepted is startBlob for a blob that replaces the archived one. It fails unless the source has the
// accepted contents.
func (c *copier) startAccepted(ctx context.Context, r storage.Record, ref *blobRef, tid hexTID) error {
	err := c.startBlob(ctx, r, ref)
	if err == nil && c.known.accepted.rejects(blobUse{*ref, tid}) {
		err = fmt.Errorf("the blob of object %v has changed since it was accepted", r.OID)
	}
	ref.Unconfirmed = err == nil
	return err
}

// backendsAgree reports whether the source has several backends, and none has other contents for a blob.
func (s *session) backendsAgree(ctx context.Context, use blobUse) bool {
	if _, ok := s.source.Storage.(mirror); !ok {
		return false
	}
	backends := &loadhint.Replica{Index: -1}
	if blob, err := s.openSourceBlob(loadhint.WithReplica(ctx, backends), use); err == nil {
		blob.Close()
	}
	if backends.Count < 2 {
		return false
	}
	intact, changed, err := s.compareCopies(ctx, use)
	return intact != nil && !changed && err == nil
}

// startBlob completes ref, and starts to upload the blob unless the archive has it.
func (c *copier) startBlob(ctx context.Context, r storage.Record, ref *blobRef) error {
	if c.uploadCtx.Err() != nil {
		return errors.Join(c.uploads.Wait(), ctx.Err())
	}
	data := take[bytes.Buffer](&c.a.buffers)
	defer c.a.buffers.Put(data)
	hash, size, err := c.a.hashBlob(ctx, r.OpenBlob, data)
	if err != nil {
		return err
	}
	name, stored := c.pending[hash]
	if !stored {
		name, stored = c.earlier.findBlob(hash)
	}
	if !stored {
		name, stored = c.s.blobs.find(hash, size)
	}
	if !stored {
		name, stored = c.known.findOrphan(hash, size)
	}
	if !stored {
		rand.Read(name.suffix[:])
	}
	if ref.Key, ref.Size = name.key(), size; stored {
		return nil
	}
	if c.slots.Acquire(c.uploadCtx, requestWeight(size)) != nil {
		return errors.Join(c.uploads.Wait(), ctx.Err())
	}
	var body io.ReadCloser
	if size <= smallBlobBytes { // a copy, because the buffer may be much larger
		body = io.NopCloser(bytes.NewReader(bytes.Clone(data.Bytes())))
	} else if body, err = r.OpenBlob(c.uploadCtx); err == nil { // read it again, while the record is valid
		body = readers.WithCloser(c.a.checkedBlob(body, *ref), body)
	} else {
		c.slots.Release(requestWeight(size))
		return err
	}
	c.pending[hash] = name
	c.blobBytes += size
	c.uploads.Go(func() error {
		defer c.slots.Release(requestWeight(size))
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

// hashBlob reads a blob of the source. If the blob is small, it leaves the contents in buf,
// which may be nil.
func (a *Archive) hashBlob(ctx context.Context, open func(context.Context) (io.ReadCloser, error), buf *bytes.Buffer) (hash blobHash, size int64, err error) {
	blob, err := open(ctx)
	if err != nil {
		return hash, 0, err
	}
	defer blob.Close()
	sum := sha256.New()
	if buf != nil {
		buf.Reset()
		if size, err = buf.ReadFrom(io.LimitReader(blob, smallBlobBytes+1)); err != nil {
			return hash, 0, err
		}
		sum.Write(buf.Bytes())
	}
	if buf == nil || size > smallBlobBytes {
		var rest int64
		rest, err = io.Copy(sum, readers.WithContext(ctx, blob))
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
