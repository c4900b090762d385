package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/storage"
)

// appendRange appends the source's transactions in (after, through] to the destination, which ends
// at after. It then makes them durable and compares them with what it has read, together with those
// of a failed attempt.
func (c *copier) appendRange(ctx context.Context, after, through storage.TID) error {
	w := logcopy.NewBatchWriter(c.dest)
	defer w.Abandon(ctx)
	if after < through {
		if err := c.writeRange(ctx, w, after, through); err != nil {
			return c.explain(ctx, err)
		}
	}
	if c.written == nil {
		return nil
	}
	if err := w.Flush(ctx); err != nil {
		return err
	}
	return c.readBack(ctx, c.dest)
}

func (c *copier) writeRange(ctx context.Context, w *logcopy.Writer, after, through storage.TID) error {
	if c.Source.Kind == location.File && c.at == 0 {
		through = storage.MaxTID // the view is fixed, and its greatest tid need not be its last
	}
	depth := 1 // a connection to a server carries one transaction at a time
	if c.Dest.Kind == location.File {
		depth = maxStaged
	}
	var digests *digestFile
	if c.unfinished != nil {
		digests = c.unfinished.digests
	}
	p := startPipeline(ctx, w, digests, after, depth, func(txn stagedTxn) {
		if c.written == nil {
			c.written = &written{after: after}
		}
		c.written.add(txn.TID, txn.digest)
		c.count(txn.TID, txn.size, txn.progress)
	})
	err := c.stageRange(ctx, after, through, w, p)
	return cmp.Or(p.close(), err)
}

// stageRange stages the source's transactions in (after, through], and adds them to p.
func (c *copier) stageRange(ctx context.Context, after, through storage.TID, w *logcopy.Writer, p *pipeline) error {
	d := c.newDigester()
	var size, done int64
	if sizer, err := storage.Can[storage.Sizer](c.source); err == nil && after == 0 {
		_, size, _ = sizer.Size(ctx) // only for the progress
	} else if after == 0 {
		size = c.size
	}
	log := logcopy.Resume(blobdir.WithReusable(ctx, c.reusable), c.source, after, through)
	for txn, err := range c.bridgeGap(ctx, after, c.guardPacks(ctx, after, log)) {
		if err == nil {
			err = c.checkDamage(ctx, txn)
		}
		if err != nil {
			return fmt.Errorf("read %v: %w", c.Source, err)
		}
		if err := c.checkPython(txn); err != nil {
			return err
		}
		start := done
		done += logcopy.MetaWeight(txn.Meta)
		blobs := c.result.Blobs
		staged, err := w.Stage(ctx, d.observe(c.guardBlobs(txn, &done)))
		if err != nil {
			c.result.Blobs = blobs // the next attempt counts them
			return err
		}
		if err := c.noteBlobs(txn.Meta, d); err != nil {
			return errors.Join(err, staged.Abort(ctx))
		}
		digest, blobBytes := d.finish(txn.Meta, nil)
		fraction := 0.0
		if size > 0 {
			fraction = min(1, float64(done)/float64(size))
		}
		next := stagedTxn{Staged: staged, digest: digest, size: done - start + blobBytes, progress: fraction, hasBlobs: c.result.Blobs > blobs}
		if err := p.add(next); err != nil {
			return err
		}
	}
	return nil
}

// count records that a transaction has been copied.
func (c *copier) count(tid storage.TID, bytes int64, done float64) {
	c.isNewCopy = c.isNewCopy || c.result.Last == 0
	c.result.Last, c.result.Done = tid, done
	c.result.Transactions++
	c.result.Bytes += bytes
	c.Progress(c.result)
}

// guardBlobs returns txn with records whose blobs cannot get lost unnoticed. It adds the size of the
// records to done.
func (c *copier) guardBlobs(txn *storage.Transaction, done *int64) *storage.Transaction {
	out := *txn
	out.Records = func(yield func(storage.Record, error) bool) {
		counted := make(map[storage.OID]bool) // runzeo writes two records for each blob
		for rec, err := range txn.Records {
			*done += logcopy.RecordWeight(len(rec.Data), rec.DataTID)
			switch {
			case err != nil:
			case c.NoBlobs:
				rec.OpenBlob = nil
			case rec.OpenBlob != nil && c.Dest.Kind != location.Archive && !hasBlobs(c.dest):
				err = c.errDestWithoutBlobs()
			case rec.OpenBlob != nil:
				if c.ChooseBlob != nil {
					rec.OpenBlob = c.ChooseBlob(rec)
				}
				rec.OpenBlob = c.reuse(txn.Meta, rec)
				rec.OpenBlob = c.guardBlob(rec, counted)
			case pickleref.Encoded(rec.Data):
				c.warnEncoded()
			case !pickleref.IsBlob(rec.Data):
			case c.Source.Kind == location.Archive: // it was already lost when it was archived
				c.reportMissing(rec)
			case c.Source.Kind == location.Saved && c.AllowMissingBlobs: // a part has lost its blob directory
				c.reportMissing(rec)
			case c.Source.Kind == location.Saved:
				err = &logcopy.MissingBlobError{OID: rec.OID, TID: rec.TID}
			default:
				err = c.errSourceWithoutBlobs(rec)
			}
			if !yield(rec, err) {
				return
			}
		}
	}
	return &out
}

// warnEncoded warns, once, that the copy may lack blobs because the records do not show which of
// them need one.
func (c *copier) warnEncoded() {
	if c.result.BlobsUnknown {
		return
	}
	c.result.BlobsUnknown = true
	consequence := "the copy lacks, without notice, any blob that the source itself lacks"
	if c.Source.Kind != location.Archive && !hasBlobs(c.source) {
		consequence = "no blobs are copied, because it has no blob directory; if it should have one, " + c.sourceBlobDirHint() + " and start a new copy"
		if c.Source.Kind == location.File && !c.AllowMissingBlobs { // a server without one accepts no blobs
			c.result.BlobDirOmitted = true
			consequence += "; otherwise add -allow-missing-blobs"
		}
	}
	c.Warn(fmt.Sprintf("%v has encrypted or encoded records, which do not show whether they need a blob: %s", c.Source, consequence))
}

func (c *copier) guardBlob(rec storage.Record, counted map[storage.OID]bool) func(context.Context) (io.ReadCloser, error) {
	return func(ctx context.Context) (io.ReadCloser, error) {
		blob, err := c.openBlob(ctx, rec)
		switch {
		case err == nil && !counted[rec.OID]:
			counted[rec.OID] = true
			c.result.Blobs++
		case !errtype.Is[*storage.NotFoundError](err):
		case c.AllowMissingBlobs || c.Source.Kind == location.Archive: // which knows that the blob was lost
			c.reportMissing(rec)
			if !pickleref.IsBlob(rec.Data) {
				err = cmp.Or(c.unfinished.noteMissing(compare.BlobID{OID: rec.OID, TID: rec.TID}), err)
			}
		default:
			err = &logcopy.MissingBlobError{OID: rec.OID, TID: rec.TID}
		}
		return blob, err
	}
}

// reportMissing reports the blob of rec as missing, once, unless no blobs are wanted.
func (c *copier) reportMissing(rec storage.Record) {
	if id := (compare.BlobID{OID: rec.OID, TID: rec.TID}); !c.NoBlobs && !c.missing[id] {
		c.missing[id] = true
		c.result.MissingBlobs++
		c.MissingBlob(rec.OID, rec.TID)
	}
}

func (c *copier) reportAllMissing(blobs []compare.BlobID) {
	for _, blob := range blobs {
		c.reportMissing(storage.Record{OID: blob.OID, TID: blob.TID})
	}
}

// explain distinguishes a lost blob from one that a pack has removed, together with its revision,
// since the source was opened.
func (c *copier) explain(ctx context.Context, err error) error {
	missing, ok := errors.AsType[*logcopy.MissingBlobError](err)
	if !ok {
		return err
	}
	if c.refreshSource(ctx) == nil && errors.Is(logcopy.CheckNotPacked(ctx, c.source, missing.OID, missing.TID), loadhint.ErrPacked) {
		return errPacked
	}
	return location.Refuse(missingBlobHint, "%v: %w", c.Source, missing)
}

const missingBlobHint = "if the blob directory is right and the blob is lost, -allow-missing-blobs copies everything else"
