package archive

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/inspect/points"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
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
	lostInTxn map[storage.OID]bool // counted in lost; runzeo writes two records for each blob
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
	c.lostInTxn = nil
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
// whatever the source has now, unless an operator has accepted other contents (rule B10), or it is in doubt.
// A lost blob does not stop the backup (rule V9).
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
		err = c.keepBlob(ctx, r, known, &ref)
	} else if err = c.startBlob(ctx, r.OpenBlob, &ref); err == nil && c.known != nil && !ref.Damaged {
		ref.Unconfirmed = true // the log has a blob before it can rot, but a base does not
		ref = c.s.confirm(ctx, blobUse{ref, e.TID})
	} else if errtype.Is[*storage.NotFoundError](err) || c.known != nil && heal.IsUnreadable(err) {
		if omit, err = c.packedAway(ctx, r); omit || err != nil {
			return omit, err
		}
		ref.Key, ref.Size = "", 0
		c.countLost(r.OID)
	}
	if err != nil {
		return false, err
	}
	use := blobUse{ref, e.TID}
	if c.known != nil && ref.Key != "" && c.known.accepted.rejects(use) {
		delete(c.known.accepted, use.id()) // the source no longer has those contents
	}
	if ref.Damaged {
		c.s.noteMarkedBlob(use)
	}
	e.Blobs = append(e.Blobs, ref)
	return false, nil
}

func (c *copier) countLost(oid storage.OID) {
	if c.lostInTxn == nil {
		c.lostInTxn = make(map[storage.OID]bool)
	}
	if !c.lostInTxn[oid] {
		c.lostInTxn[oid] = true
		c.lost++
	}
}

// keepBlob completes ref for a revision that is archived already.
func (c *copier) keepBlob(ctx context.Context, r storage.Record, known *revision, ref *blobRef) (err error) {
	use := c.known.use(known)
	use.Record = ref.Record
	var better *blobCopy
	switch *ref = use.blobRef; {
	case c.known.accepted.rejects(use):
		better = &blobCopy{open: r.OpenBlob, hash: c.known.accepted[use.id()]}
	case known.inDoubt || use.isProvisional():
		_, accepted := c.known.accepted[use.id()]
		if *ref, better, err = c.s.reconsider(ctx, use, accepted); err != nil {
			return err
		}
	case known.earlier: // the backends may be copies of the archive, and could confirm nothing
		return nil
	}
	if better != nil {
		*ref = blobRef{Record: ref.Record, OID: ref.OID, Unconfirmed: true}
		if err := c.startBlob(ctx, better.open, ref); err != nil {
			return err
		}
		if ref.Damaged || ref.name().hash != better.hash {
			return fmt.Errorf("the blob of object %v has changed since it was accepted", r.OID)
		}
		if known.inDoubt && !known.damaged {
			t := &c.known.timelines[known.timeline]
			if t.replaced++; t.replaced == 1 {
				t.first = use
			}
		}
	}
	if ref.Unconfirmed && !ref.isProvisional() {
		*ref = c.s.confirm(ctx, blobUse{*ref, use.TID})
	}
	return nil
}

// startBlob completes ref, and starts to upload the blob unless the archive has it.
func (c *copier) startBlob(ctx context.Context, open blobOpener, ref *blobRef) error {
	if c.uploadCtx.Err() != nil {
		return errors.Join(c.uploads.Wait(), ctx.Err())
	}
	data := take(&c.a.buffers)
	defer c.a.buffers.Put(data)
	blob, err := c.a.hashBlob(ctx, open, data)
	if err != nil {
		return err
	}
	ref.mark(blob.damage)
	hash, size := blob.hash, blob.size
	name, stored := c.pending[hash]
	if !stored {
		name, stored = c.earlier.findBlob(hash)
	}
	if !stored {
		name, stored = c.s.blobs.find(hash, size)
	}
	if !stored {
		name, stored = c.known.findUnnamed(hash, size)
	}
	if !stored {
		rand.Read(name.suffix[:])
	}
	ref.Key, ref.Size = name.key(), size
	if stored {
		return nil
	}
	if c.slots.Acquire(c.uploadCtx, requestWeight(size)) != nil {
		return errors.Join(c.uploads.Wait(), ctx.Err())
	}
	var body io.ReadCloser
	if size <= smallBlobBytes { // a copy, because the buffer may be much larger
		body = io.NopCloser(bytes.NewReader(bytes.Clone(data.Bytes())))
	} else if body, err = openSource(c.uploadCtx, open); err == nil { // read it again, while the record is valid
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

func (a *Archive) putBlob(ctx context.Context, key string, plain io.Reader, size int64) error {
	stored, size, err := a.keys.encrypt(plain, size)
	if err != nil {
		return err
	}
	return a.put(ctx, key, stored, size)
}

// commit waits for the blobs, and only then stores the segment that names them (rule B2).
func (c *copier) commit(upload func() (segment, error)) (segment, error) {
	if err := cmp.Or(c.uploads.Wait(), c.s.checkGeneration()); err != nil {
		return segment{}, err
	}
	seg, err := upload()
	if err == nil {
		c.s.state.uploaded(seg.Size)
	}
	return seg, err
}
