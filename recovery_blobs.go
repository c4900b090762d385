package raidstorage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/mirror/compare"
	"github.com/zeoraid/raidstorage/internal/mirror/heal"
)

// A backend from an earlier generation can have other blobs for the same transactions. A recovery replaces them before
// it copies anything. A backend that shares a transaction of the new generation has therefore been through this, and no
// crash, rename or reverted snapshot can make the mirror forget one that has not.

// blobReplacers is how many blobs are copied at a time.
const blobReplacers = 4

// errSourcesUnverified means that the target must be compared again, and so be marked, before it gets such blobs.
var errSourcesUnverified = errors.New("the remaining backends may have outdated blobs")

// eligibleSources returns the in-sync backends whose blobs the target may get.
func (r *recovery) eligibleSources() []*session {
	all := r.m.view.Load().sessions
	if r.sources.takesUnverified {
		return all
	}
	return r.m.withoutUnverified(all)
}

// mayHaveOtherBlobs reports whether the transactions that the target shares prove nothing about their blobs.
func (r *recovery) mayHaveOtherBlobs(c compare.Fork) bool {
	record, name := r.record(), r.b.cfg.Name
	isEarlier := c.Shared <= record.Generation.Replaced || slices.Contains(record.Uncompared, name) || record.isUnverified(name)
	return c.Shared > 0 && (isEarlier || r.rewritten)
}

// matchBlobsFirst precedes a full comparison, which would take the first outdated blob for a divergence. It leaves a
// target alone whose log may yet be rejected.
func (r *recovery) matchBlobsFirst(ctx context.Context) error {
	record, name := r.record(), r.b.cfg.Name
	if !r.opts.Full || record.Generation.Replaced == 0 || slices.Contains(record.New, name) {
		return nil
	}
	c, err := r.lastCommon(ctx, false)
	if err != nil || !r.mayHaveOtherBlobs(c) {
		return nil // the full comparison judges the error
	}
	rewritten, err := r.target.isRewritten(ctx)
	isPrefix := c.Extra == 0 && !rewritten && !slices.Contains(record.Uncompared, name)
	if overruled := c.End <= record.Overruled[name]; err == nil && (isPrefix || overruled) {
		_, err = r.replaceBlobs(ctx, c)
	}
	return err
}

// matchBlobs makes the target's blobs equal to the mirror's, or else records that they may differ. c is what the logs
// have in common after any rollback.
func (r *recovery) matchBlobs(ctx context.Context, c compare.Fork) error {
	switch mayDiffer := r.mayHaveOtherBlobs(c); {
	case c.Shared == 0, r.opts.Full && mayDiffer: // all will be copied, or were compared
		r.unverified = r.sources.takesUnverified
	case mayDiffer:
		unverified, err := r.replaceBlobs(ctx, c)
		if err != nil {
			return err
		}
		r.unverified = unverified
	}
	if r.as.place != nil { // the name still belongs to another storage
		return nil
	}
	foreign := r.record().Generation.Foreign
	return r.b.recordBlobs(ctx, r.unverified, !r.unverified && foreign != 0 && c.Shared <= foreign)
}

// replaceBlobs gives the target each intact blob of the mirror that it lacks, or has with other contents.
func (r *recovery) replaceBlobs(ctx context.Context, c compare.Fork) (mayDiffer bool, _ error) {
	source, err := r.source()
	if err != nil || r.sources.takesUnverified {
		return true, err
	}
	for _, s := range append([]*session{source}, r.m.withoutUnverified(r.otherSources(source))...) {
		if mayDiffer, err = r.replaceBlobsFrom(ctx, s, c); !errors.Is(err, errors.ErrUnsupported) {
			return mayDiffer, err
		}
		if s.replica.KeepsSums() { // it can at least tell whether there are blobs
			source = s
		}
	}
	return r.hasSuspectBlobs(c) && r.target.noteIncomparable(ctx, source, c.Shared), nil
}

// hasSuspectBlobs reports whether a target whose blobs cannot be compared deserves a warning.
func (r *recovery) hasSuspectBlobs(c compare.Fork) bool {
	if r.as.place != nil { // its first attempt has compared it in full
		return r.unverified
	}
	record, name := r.record(), r.b.cfg.Name
	return record.isUnverified(name) || c.Shared <= record.Generation.Foreign && !slices.Contains(record.Generation.Matched, name)
}

func (r *recovery) replaceBlobsFrom(ctx context.Context, source *session, c compare.Fork) (mayDiffer bool, err error) {
	w := blobReplacement{source: source, target: r.target}
	group, failed := errgroup.WithContext(ctx)
	group.SetLimit(blobReplacers)
	err = compare.Blobs(ctx, source.storage, r.target.storage, c.Shared, func(id compare.BlobID, match compare.BlobMatch) error {
		if match != compare.BlobEqual {
			group.Go(func() error { return w.replace(ctx, id, match) })
		}
		return failed.Err()
	})
	err = cmp.Or(group.Wait(), err)
	if n := w.copied.Load(); n > 0 {
		r.m.cfg.Logger.Warn("replaced the blobs that differ from the mirror's; the old files are kept", "backend", r.b.cfg.Name, "count", n)
	}
	return w.left.Load(), err
}

// blobReplacement copies single blobs between two backends.
type blobReplacement struct {
	source, target *session
	placing        sync.Mutex // a backend refuses concurrent repairs
	copied         atomic.Int64
	left           atomic.Bool // a blob still differs
}

func (w *blobReplacement) replace(ctx context.Context, id compare.BlobID, match compare.BlobMatch) error {
	switch err := w.copy(ctx, id); {
	case err == nil:
		w.copied.Add(1)
	case errtype.Is[*NotFoundError](err): // one of the logs has no record for it
	case !isFaultOfBlob(err):
		return fmt.Errorf("replace blob of object %v, transaction %v: %w", id.OID, id.TID, err)
	case match == compare.BlobAbsent:
		w.source.m.verifier.SuspectBlob(id)
	default:
		w.left.Store(true)
	}
	return nil
}

func (w *blobReplacement) copy(ctx context.Context, id compare.BlobID) error {
	sum, err := w.source.sumBlob(heal.ForCopy(ctx), id) // which fails for a damaged blob
	if err != nil {
		return err
	}
	stamp, err := w.target.storage.BlobStamp(ctx, id.OID, id.TID)
	if err != nil {
		return err
	}
	blob, err := w.source.storage.OpenBlob(ctx, id.OID, id.TID)
	if err != nil {
		return err
	}
	defer blob.Close()
	staged, err := w.target.storage.StageBlob(ctx, id.OID, id.TID, sum, blob)
	if err != nil {
		return err
	}
	defer staged.Discard()
	w.placing.Lock()
	defer w.placing.Unlock()
	_, err = staged.Place(ctx, stamp)
	return err
}

func (s *session) sumBlob(ctx context.Context, id compare.BlobID) (BlobSum, error) {
	blob, err := s.storage.OpenBlob(ctx, id.OID, id.TID)
	if err != nil {
		return BlobSum{}, err
	}
	defer blob.Close()
	return SumBlob(ctx, blob)
}

// isFaultOfBlob reports whether err concerns one file, which its backend has reported.
func isFaultOfBlob(err error) bool { return heal.DamageOf(err) != nil || heal.IsConfined(err) }
