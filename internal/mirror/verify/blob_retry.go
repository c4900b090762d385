package verify

// Missing blob files are retried in the background (rule V9). A blob that was recorded as lost may
// arrive later on one replica, from an rsync that was still running or from a backup, and a read or
// a verification may find that one replica lacks a file. Each pass checks these blobs on every
// replica, copies them where they are missing, and updates the membership record. A blob leaves the
// record only when every backend has it. After a miss in a sample, a pass checks all blobs.
//
// A late blob that is written in place can stall for longer than settleTime, and is then copied
// truncated. The source of each copy is therefore watched for a while. A copy is replaced only if
// the source has grown and still starts with the copy's contents. Any other change may be damage to
// the source, and is left to a verification.

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	// passInterval is the shortest pause between two passes. The pause is also at least
	// passIdleFactor times as long as the last pass took.
	passInterval   = 30 * time.Second
	passIdleFactor = 10
	// settleTime is how long a file must be unchanged before it is copied, because it may still be
	// arriving.
	settleTime = 3 * time.Second
	// A scan of the log proceeds in batches of about this many blobs or record bytes, so that an
	// interruption loses little work.
	batchBlobs = 1000
	batchBytes = 64 << 20

	watchTime  = 24 * time.Hour // how long a source is watched after its last change
	maxWatched = 100_000        // only the latest copies are watched

	retryOperation = "check of missing blobs"
)

// SuspectBlob schedules a check of a blob that a replica did not find.
func (vr *Verifier) SuspectBlob(b compare.BlobID) {
	vr.missedHint.Store(uint64(b.OID))
	vr.suspectBlobs(new(BlobList).Append(b))
}

func (vr *Verifier) suspectBlobs(blobs *BlobList) {
	vr.mu.Lock()
	defer vr.mu.Unlock()
	vr.suspect = vr.suspect.Union(blobs)
}

// PartialBlobs returns the blobs that are known to be missing on only some replicas, or nil. The
// caller must not modify the list.
func (vr *Verifier) PartialBlobs() *BlobList {
	vr.mu.Lock()
	defer vr.mu.Unlock()
	return vr.partial.Union(vr.sampled)
}

func (vr *Verifier) setPartialBlobs(partial *BlobList) {
	vr.mu.Lock()
	vr.partial = partial
	vr.mu.Unlock()
	vr.mirror.PartialBlobsChanged()
}

// RetryMissingBlobs runs a pass over the missing blobs immediately and then periodically, until ctx
// is done.
func (vr *Verifier) RetryMissingBlobs(ctx context.Context) {
	r := &blobRetrier{Verifier: vr}
	for {
		began := time.Now()
		if err := errors.Join(r.checkWatched(ctx), r.pass(ctx)); err != nil && ctx.Err() == nil {
			vr.mirror.Logger().Info("check of missing blobs failed; will retry", "err", err)
		}
		if !pause(ctx, max(passInterval, passIdleFactor*time.Since(began)), vr.passDue) {
			return
		}
	}
}

// blobRetrier is the state of RetryMissingBlobs that outlives a pass.
type blobRetrier struct {
	*Verifier
	watched []watchedCopy
}

// blobPass is one pass over the missing blobs.
type blobPass struct {
	*blobRetrier
	recorded   *BlobList // the lost blobs in the membership record when the pass began
	wasPartial *BlobList // the partial blobs at that time
	todo       *BlobList
	missed     *BlobList   // by a sample; if not nil, the pass covers the whole log
	next       storage.TID // the first transaction that has not been checked

	onNone     *BlobList // missing on every replica that was checked
	onSome     *BlobList // missing on some of them
	arrived    *BlobList // those of onSome that were recorded as lost
	incomplete bool      // a backend could not be checked
	copied     int
	copyErr    error // of the last copy that failed
}

func (r *blobRetrier) pass(ctx context.Context) error {
	p := &blobPass{blobRetrier: r, recorded: r.mirror.LostBlobs()}
	r.mu.Lock()
	suspect := r.suspect
	r.suspect = nil
	r.checking = suspect
	p.missed = r.sampled
	p.wasPartial = r.partial
	p.todo = p.recorded.Union(r.partial).Union(suspect)
	r.mu.Unlock()
	if p.missed != nil {
		p.todo = &BlobList{Count: math.MaxInt64, First: []compare.BlobID{{}}, Last: r.mirror.LastTID()}
	}
	if p.todo == nil || len(p.todo.First) == 0 {
		return nil
	}
	err := p.run(ctx)
	if err != nil {
		r.suspectBlobs(suspect)
	}
	r.mu.Lock()
	r.checking = nil
	r.mu.Unlock()
	return err
}

func (p *blobPass) run(ctx context.Context) error {
	for p.next = p.todo.First[0].TID; p.next <= p.todo.Last; {
		if err := p.batch(ctx); err != nil {
			return err
		}
	}
	if p.copied > 0 {
		p.mirror.Logger().Info("copied missing blobs", "count", p.copied)
	}
	if p.copyErr != nil {
		p.mirror.Logger().Info("missing blob was not copied; will retry", "err", p.copyErr)
	}
	if p.missed != nil {
		defer p.endScan() // last, or the warning would pause
	}
	p.setPartialBlobs(p.onSome)
	lost := p.onNone
	switch {
	case p.incomplete:
		lost = lost.Union(p.recorded)
	case p.recorded != nil: // a restart must not forget a blob that has arrived and was not copied
		lost = lost.Union(p.arrived)
	}
	if lost.Equal(p.recorded) {
		return nil
	}
	return p.mirror.UpdateLostBlobs(ctx, func(now *BlobList) *BlobList {
		if now.Equal(p.recorded) {
			return lost
		}
		return now.Union(lost) // a recovery or a verification has changed the record meanwhile
	})
}

// endScan lets the samples continue, after a pass over the whole log.
func (p *blobPass) endScan() {
	p.mu.Lock()
	p.sampled = nil
	p.mu.Unlock()
	p.mirror.PartialBlobsChanged()
}

// batch checks the next blobs. If it has to yield to a pack, a recovery or a configuration change,
// it returns nil without advancing.
func (p *blobPass) batch(parent context.Context) error {
	ctx, cancel := context.WithCancel(parent)
	defer cancel()
	done, err := p.mirror.Background(ctx, retryOperation, cancel)
	if err != nil {
		return err
	}
	defer done()
	blobs, through, err := p.candidates(ctx)
	var checked []locatedBlob
	if err == nil {
		checked, err = p.check(ctx, blobs)
	}
	if ctx.Err() != nil {
		return parent.Err()
	}
	if err != nil {
		return err
	}
	for _, b := range checked {
		switch {
		case len(b.lacking) == 0:
		case len(b.files) == 0:
			p.onNone = p.onNone.Append(b.BlobID)
			if p.incomplete && p.wasPartial.mayHave(b.BlobID) {
				p.onSome = p.onSome.Append(b.BlobID) // the absent backend may have the last copy
			}
		default:
			p.onSome = p.onSome.Append(b.BlobID)
			if p.recorded.mayHave(b.BlobID) {
				p.arrived = p.arrived.Append(b.BlobID)
			}
		}
	}
	p.next = through + 1
	return nil
}

// candidates returns the blobs to check from p.next up to through. If more are missing than a
// BlobList can list, these are all blobs in that part of the log.
func (p *blobPass) candidates(ctx context.Context) (blobs []compare.BlobID, through storage.TID, err error) {
	if p.todo.Count <= int64(len(p.todo.First)) {
		return p.todo.First, p.todo.Last, nil
	}
	bytes := 0
	through = p.todo.Last
	ctx, _ = loadhint.CheckBlobs(loadhint.Background(ctx)) // another host must not send their contents
	for txn, err := range p.mirror.Iterate(ctx, p.next, p.todo.Last) {
		if err != nil {
			return nil, 0, err
		}
		for r, err := range txn.Records {
			if err != nil {
				return nil, 0, err
			}
			bytes += len(r.Data)
			if r.OpenBlob != nil {
				blobs = append(blobs, compare.BlobID{OID: r.OID, TID: r.TID})
			}
		}
		if len(blobs) >= batchBlobs || bytes >= batchBytes {
			through = txn.TID
			break
		}
	}
	if p.missed != nil { // the log that was read may be packed further than the replica that has missed them
		blobs = append(blobs, except(p.missed.First, func(b compare.BlobID) bool { return b.TID < p.next || b.TID > through })...)
	}
	slices.SortFunc(blobs, logOrder)
	return slices.Compact(blobs), through, nil
}

// check locates blobs, copies them where possible, and returns those that are still in the log.
func (p *blobPass) check(ctx context.Context, blobs []compare.BlobID) (checked []locatedBlob, err error) {
	serving := p.mirror.View().Serving
	if len(serving) == 0 {
		return nil, &storage.UnavailableError{Need: 1}
	}
	for _, id := range blobs {
		replicas, complete := p.mirror.BlobReplicas(serving, id.TID)
		b, err := p.locateBlob(ctx, replicas, id)
		if err != nil {
			return nil, err
		}
		p.incomplete = p.incomplete || !complete
		if len(b.lacking) > 0 {
			if b.lacking, err = withRecord(ctx, b.lacking, id); err != nil {
				return nil, err
			}
			if len(b.lacking) == 0 {
				continue // a pack has removed its record
			}
		}
		checked = append(checked, b)
	}
	// An absent full backend may hold the correct file, which two wrong ones would outvote.
	if !p.cfg.CopyBlobs || len(serving) < p.mirror.Membership().FullBackends || !slices.ContainsFunc(checked, locatedBlob.copyable) {
		return checked, nil
	}
	if err := backoff.Sleep(ctx, settleTime); err != nil {
		return nil, err
	}
	for i := range checked {
		if b := &checked[i]; b.copyable() {
			b.lacking = slices.DeleteFunc(b.lacking, func(target Replica) bool { return p.copyTo(ctx, *b, target) })
		}
	}
	return checked, nil
}

// withRecord returns the replicas that have the record of b. They may be packed unevenly.
func withRecord(ctx context.Context, replicas []Replica, b compare.BlobID) (with []Replica, _ error) {
	for _, r := range replicas {
		has, err := hasRecord(ctx, r, b)
		if err != nil {
			return nil, err
		}
		if has {
			with = append(with, r)
		}
	}
	return with, nil
}

// copyTo copies a blob to target, and reports whether target has it afterwards.
func (p *blobPass) copyTo(ctx context.Context, b locatedBlob, target Replica) bool {
	if !p.lockPlacing(ctx) {
		return false
	}
	defer p.unlockPlacing()
	if now, _ := p.locateBlob(ctx, []Replica{target}, b.BlobID); len(now.files) > 0 { // a verification was faster
		return true
	}
	err := deadline.Do(ctx, p.blobPolicy(), func(ctx context.Context) error {
		return copyBlob(ctx, b.files, blobFile{BlobID: b.BlobID, replica: target})
	})
	switch {
	case err == nil:
		p.copied++
		p.watch(b.files[0], target)
		target.CountRepair()
	case !errors.Is(err, errors.ErrUnsupported):
		p.copyErr = fmt.Errorf("copy blob of object %v, transaction %v to backend %s: %w", b.OID, b.TID, target.Name(), err)
	}
	return err == nil
}

// watchedCopy is a copy of a late blob whose source may still grow.
type watchedCopy struct {
	compare.BlobID
	source, target string // backend names
	stamp          string // of the source file, when it was last compared or copied
	changed        time.Time
}

// watch records that the file source was copied to target.
func (r *blobRetrier) watch(source blobFile, target Replica) {
	r.watched = append(r.watched, watchedCopy{source.BlobID, source.replica.Name(), target.Name(), source.stamp, time.Now()})
	r.watched = r.watched[max(0, len(r.watched)-maxWatched):]
}

// checkWatched completes the copies whose source has grown, and returns the last error. It yields
// to packs, recoveries and configuration changes.
func (r *blobRetrier) checkWatched(ctx context.Context) (lastErr error) {
	r.watched = slices.DeleteFunc(r.watched, func(w watchedCopy) bool { return time.Since(w.changed) > watchTime })
	if len(r.watched) == 0 {
		r.watched = nil
		return nil
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	done, err := r.mirror.Background(ctx, retryOperation, cancel)
	if err != nil {
		return err
	}
	defer done()
	for i := 0; i < len(r.watched) && ctx.Err() == nil; i++ {
		if err := r.checkCopy(ctx, &r.watched[i]); err != nil {
			lastErr = err
		}
	}
	return lastErr
}

func (r *blobRetrier) checkCopy(ctx context.Context, w *watchedCopy) error {
	replicas, _ := r.mirror.BlobReplicas(r.mirror.View().Serving, w.TID)
	var pair []Replica
	for _, name := range []string{w.source, w.target} {
		if i := slices.IndexFunc(replicas, func(o Replica) bool { return o.Name() == name }); i >= 0 {
			pair = append(pair, replicas[i])
		}
	}
	b, err := r.locateBlob(ctx, pair, w.BlobID)
	if err != nil || len(b.files) < 2 || b.files[0].stamp == w.stamp {
		return err
	}
	source, target := b.files[0], b.files[1]
	w.changed = time.Now()
	err = deadline.Do(ctx, r.blobPolicy(), func(ctx context.Context) error { return r.completeCopy(ctx, source, target) })
	if err == nil {
		w.stamp = source.stamp
	}
	return err
}

// completeCopy replaces target if it is a proper prefix of source.
func (r *blobRetrier) completeCopy(ctx context.Context, source, target blobFile) error {
	copied, err := target.sum(ctx)
	if err != nil {
		return err
	}
	blob, err := source.open(ctx)
	if err != nil {
		return err
	}
	defer blob.Close()
	reader := deadline.Reader(ctx, blob)
	prefix, err := storage.SumBlob(ctx, io.LimitReader(reader, copied.Size))
	if err != nil {
		return err
	}
	if prefix != copied {
		r.mirror.Logger().Warn("blob changed after it was copied", "oid", source.OID, "tid", source.TID,
			"source", source.replica.Name(), "backend", target.replica.Name(), "hint", "run zeoraid verify -blobs")
		return nil
	}
	switch _, err := io.ReadFull(reader, make([]byte, 1)); {
	case errors.Is(err, io.EOF):
		return nil
	case err != nil:
		return err
	}
	return copyBlob(ctx, []blobFile{source}, target)
}
