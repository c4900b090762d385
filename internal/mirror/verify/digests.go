package verify

// Replicas that can hash their own logs and blobs do so at the same time, each on its host. A transaction with equal
// digests needs no further work. Every other one is read and compared record by record, as is the rest of
// the log once a replica supplies no digests. Only that comparison yields findings or blames a replica.

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/inventory"
	"github.com/zeoraid/raidstorage/storage"
)

// maxSkippedBytes is the distance from which opening a log again is cheaper than reading on.
const maxSkippedBytes = 4 << 20

// digestQueue holds the digests of one side that follow report.TID.
type digestQueue struct {
	source inventory.Digester
	queue  []inventory.Digest
	batch  int // the number of digests in the last reply
	failed bool
	feed   *graphFeed       // nil unless the side is verification.mapped
	blobs  []inventory.Blob // of the queued digests, if the side is skipping.blobSide
}

// skipping is the state of the comparison by digests.
type skipping struct {
	enabled bool
	through storage.TID // the last transaction with equal digests
	bytes   int64       // since the last transaction that was compared by its records
	depth   inventory.BlobDepth
	// blobSide describes the blobs whose contents the digests cover, for the rate limit and the archives.
	blobSide *side
}

// beginDigests enables the comparison by digests, if all sides support it.
func (v *verification) beginDigests(sides []*side) {
	for _, x := range sides {
		if x.digests.source = v.survey.Digester(x); x.digests.source == nil {
			return
		}
	}
	local := slices.IndexFunc(sides, func(x *side) bool { return x.digests.source.Local() })
	if v.mapped != nil {
		if local < 0 {
			return
		}
		v.mapped = sides[local]
		v.mapped.digests.feed = newGraphFeed()
	}
	v.skip.enabled = true
	if !v.opts.Blobs {
		v.skip.depth = inventory.BlobPresence
	} else if local >= 0 {
		v.skip.depth, v.skip.blobSide = inventory.BlobContents, sides[local]
	}
}

// skipEqual moves report.TID past the transactions whose digests are equal on all sides.
func (v *verification) skipEqual(ctx context.Context) error {
	sides := v.active()
	v.skip.bytes = 0
	for v.skip.enabled && len(sides) > 0 && ctx.Err() == nil {
		lacksBlobSide := v.skip.blobSide != nil && !slices.Contains(sides, v.skip.blobSide)
		if lacksBlobSide || !v.fillDigests(ctx, sides) {
			v.skip = skipping{}
			v.closeLogs()
			break
		}
		next := sides[0].digests.queue[0]
		differs := slices.ContainsFunc(sides, func(x *side) bool { return x.digests.queue[0] != next })
		v.disputes.unsteady = v.disputes.unsteady || differs
		if differs || next.Examine {
			break
		}
		blobBytes, archivesAgree := v.takeBlobs(ctx, next.TID)
		if !archivesAgree {
			break
		}
		for _, x := range sides {
			v.countRecords(x, next.Records, next.Bytes)
			v.countRead(x, int(blobBytes))
		}
		v.skip.through = next.TID
		if v.skip.bytes += next.Bytes + transactionOverhead; v.skip.bytes > maxSkippedBytes {
			v.closeLogs()
		}
		if err := v.completeTransaction(ctx, next.TID); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// takeBlobs returns the size of the blobs that were read for the digest of transaction tid, and compares them with the archives.
func (v *verification) takeBlobs(ctx context.Context, tid storage.TID) (bytes int64, archivesAgree bool) {
	if v.skip.blobSide == nil {
		return 0, true
	}
	for d := &v.skip.blobSide.digests; len(d.blobs) > 0 && d.blobs[0].TID <= tid; d.blobs = d.blobs[1:] {
		blob := d.blobs[0]
		id := compare.BlobID{OID: blob.OID, TID: blob.TID}
		if archives := v.archivesWith(ctx, id); len(archives) > 0 && !allHold(archives, id, blob.SHA256) {
			return 0, false
		}
		bytes += blob.Size
	}
	return bytes, true
}

// fillDigests reports whether every side has a digest after report.TID. When one side must read, so do all
// that are not far ahead, or they would come to take turns.
func (v *verification) fillDigests(ctx context.Context, sides []*side) bool {
	for _, x := range sides {
		for d := &x.digests; len(d.queue) > 0 && d.queue[0].TID <= v.report.TID; {
			d.queue = d.queue[1:]
		}
		for d := &x.digests; len(d.blobs) > 0 && d.blobs[0].TID <= v.report.TID; {
			d.blobs = d.blobs[1:]
		}
	}
	empty := func(x *side) bool { return len(x.digests.queue) == 0 }
	if !slices.ContainsFunc(sides, empty) {
		return true
	}
	var calls sync.WaitGroup
	for _, x := range sides {
		if x.digests.source != nil && len(x.digests.queue) <= x.digests.batch {
			calls.Go(func() { v.readDigests(ctx, x) })
		}
	}
	calls.Wait()
	for _, x := range sides {
		if x.digests.failed {
			v.survey.Discard(x)
		}
	}
	return !slices.ContainsFunc(sides, empty)
}

// readDigests extends the queue of x. It changes only that queue and, for v.mapped, the graph.
func (v *verification) readDigests(ctx context.Context, x *side) {
	d, source := &x.digests, x.digests.source
	req := inventory.DigestRequest{After: v.report.TID, Through: v.report.Through, Limit: v.survey.Limit(), Blobs: v.skip.depth}
	if n := len(d.queue); n > 0 {
		req.After = d.queue[n-1].TID
	}
	var blobs []inventory.Blob // an abandoned call keeps it
	if x == v.skip.blobSide {
		req.VisitBlob, req.SHA256 = func(b inventory.Blob) { blobs = append(blobs, b) }, len(v.unlisted)+len(v.archives) > 0
	}
	feed := d.feed
	if feed != nil {
		var receiver sync.WaitGroup
		defer receiver.Wait()
		sent := make(chan struct{})
		defer close(sent)
		receiver.Go(func() { feed.receive(sent, v.mapObject) })
	}
	more, err := deadline.Call(ctx, v.mirror.Detached(v.mirror.ReadTimeout()), func(ctx context.Context) ([]inventory.Digest, error) {
		if feed != nil {
			defer feed.flush()
			req.Visit = func(oid storage.OID, data []byte) { feed.add(ctx, oid, data) }
		}
		digests, err := source.Digest(ctx, req)
		if err = cmp.Or(err, ctx.Err()); err != nil { // the feed may have dropped records
			return nil, err
		}
		return digests, nil
	})
	d.failed = err != nil
	if len(more) == 0 {
		d.source = nil
	} else {
		d.blobs = append(d.blobs, blobs...)
	}
	d.queue, d.batch = append(d.queue, more...), len(more)
}
