package filestorage

import (
	"context"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
)

// This file has a backend's part in confirming the byte copy of a log without sums (rule V19).

// secondRead is the progress of the source's second read, which serves all of its copies.
type secondRead struct {
	sums *logfile.Tentative
	end  atomic.Int64
}

// MarkTarget implements sumkeeper.CopyConfirmer.
func (k *sumKeeper) MarkTarget(ctx context.Context) error {
	_, err := withStep(ctx, k.s, func(r *logReader) (any, error) {
		r.src.SetUncompared(true)
		return nil, k.s.saveSums()
	})
	return err
}

// RereadLog implements sumkeeper.CopyConfirmer. It needs no cursor, because secondRead has the position.
func (k *sumKeeper) RereadLog(ctx context.Context, c sumkeeper.Copy) (sumkeeper.LogReread, error) {
	return withStep(ctx, k.s, func(r *logReader) (sumkeeper.LogReread, error) { return r.rereadLog(c) })
}

// RereadBlobs implements sumkeeper.CopyConfirmer.
func (k *sumKeeper) RereadBlobs(ctx context.Context, _ sumkeeper.Copy, blobs []sumkeeper.BlobDigest) (sumkeeper.BlobsReread, error) {
	return withStep(ctx, k.s, func(r *logReader) (sumkeeper.BlobsReread, error) {
		return k.s.blobs.AdoptEqual(r.ctx, blobs, adoptionStep)
	})
}

// SettleTarget implements sumkeeper.CopyConfirmer.
func (k *sumKeeper) SettleTarget(ctx context.Context, c sumkeeper.Copy) (bool, error) {
	return withStep(ctx, k.s, func(r *logReader) (bool, error) { return r.settleCopy(c, false) })
}

// SettleSource implements sumkeeper.CopyConfirmer.
func (k *sumKeeper) SettleSource(ctx context.Context, c sumkeeper.Copy) (bool, error) {
	return withStep(ctx, k.s, func(r *logReader) (bool, error) { return r.settleCopy(c, true) })
}

func (r *logReader) rereadLog(c sumkeeper.Copy) (result sumkeeper.LogReread, err error) {
	read := r.src.secondRead.Load()
	if read == nil || c.End > r.end { // a pack or a truncation has intervened
		result.Done = true
		return result, nil
	}
	if from := read.end.Load(); from < c.End && read.sums.IsValid() {
		to := min(from+adoptionStep, c.End)
		if err = read.sums.Read(r.ctx, from, to); err == nil {
			read.end.Store(to)
		}
		result.Bytes = to - from
		return result, err
	}
	result.Done = true
	result.Equal, err = read.sums.AdoptIfEqual(r.ctx, c.End, c.Digest)
	return result, err
}

// settleCopy ends the need for a comparison, if the log still begins as it was copied, and all of it has sums.
func (r *logReader) settleCopy(c sumkeeper.Copy, isSource bool) (settled bool, _ error) {
	committed, _ := r.src.Committed()
	own, err := r.prefix(c.End, c.Last)
	isCopy := own == native.Prefix(c)
	if err != nil || !isCopy || r.src.FirstUncovered(c.End, committed) < committed || r.src.HasReturnedDamage() {
		return false, err
	}
	if isSource {
		if !r.src.examined.Load() {
			return false, nil
		}
		r.src.Confirm()
	}
	r.src.setCompared()
	return true, r.s.saveSums()
}

// setCompared ends sumkeeper.Coverage.UncomparedImport, and with it the need for a second read.
func (src *source) setCompared() {
	src.SetUncompared(false)
	src.secondRead.Store(nil)
}
