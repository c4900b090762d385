package filestorage

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/filestorage/internal/blobstore"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
	"github.com/zeoraid/raidstorage/storage"
)

// This file counts the blobs that lack sums, and adopts them (rule Q11). A count lists the whole blob directory, so it
// runs at the opening, daily, and when a blob is known to have lost its sums.

const (
	recountInterval = 24 * time.Hour
	// countRest is how many times its own duration a count is followed by no other.
	countRest = 10
	// maintenanceRetry separates the failed attempts to count, or to make the table of sums again.
	maintenanceRetry = time.Minute
	// maxConfirmedUnsummed is the number of blobs without sums up to which a count excludes orphans. That
	// takes a read of the log for each.
	maxConfirmedUnsummed = 10_000
	// maxAdoptedBlobs bounds the blobs of one step, and maxBlobAdoptions the adoptions that can be continued.
	maxAdoptedBlobs  = 1024
	maxBlobAdoptions = 4
)

// blobCensus is what a sumKeeper knows about the blobs.
type blobCensus struct {
	count atomic.Pointer[sumkeeper.BlobCount] // nil until there is one

	refreshing     atomic.Bool // held by the goroutine that owns the next five fields
	reportedDamage bool
	outdated       bool
	counted        time.Time
	rested         time.Time // until then, only the table is maintained
	notBefore      time.Time // of the next attempt after a failure

	mu        sync.Mutex // guards the fields below
	adoptions []*blobAdoption
	lastID    int64
}

// blobAdoption is an adoption in progress. Its id is negative, and serves as its cursor.
type blobAdoption struct {
	id       int64
	total    int64
	pending  []blobstore.Name
	unsummed []blobstore.Name // at its beginning
}

// refreshCount starts the background work that is due. It does not block.
func (k *sumKeeper) refreshCount() {
	s, c := k.s, &k.blobs
	if s.blobs == nil || s.peers == nil || c.refreshing.Swap(true) {
		return
	}
	if s.enter() != nil {
		return
	}
	go func() { // Close waits
		defer s.calls.Done()
		defer c.refreshing.Store(false)
		if time.Now().Before(c.notBefore) {
			return
		}
		if err := k.recountIfDue(); err != nil {
			c.notBefore = time.Now().Add(maintenanceRetry)
		}
	}()
}

func (k *sumKeeper) recountIfDue() error {
	s, c := k.s, &k.blobs
	before := c.count.Load()
	changed, unusable := s.blobs.MaintainSums()
	isSurprise := s.blobs.MetUnsummed() && before != nil && before.Unsummed == 0
	c.outdated = c.outdated || changed || isSurprise
	if isDue := c.outdated || before == nil || time.Since(c.counted) >= recountInterval; !isDue || time.Now().Before(c.rested) {
		return unusable
	}
	ctx, cancel := context.WithCancel(loadhint.Background(context.Background()))
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer cancel()
	watcher.Go(func() {
		select {
		case <-s.closing:
			cancel()
		case <-ctx.Done():
		}
	})
	if !c.reportedDamage {
		c.reportedDamage = s.blobs.ReportKnownDamage(ctx) == nil
	}
	began := time.Now()
	total, names, err := s.blobs.ListUnsummed(ctx)
	if err != nil {
		if ctx.Err() == nil && c.count.CompareAndSwap(before, nil) && (before != nil || c.notBefore.IsZero()) {
			s.log.Warn("cannot count the blobs that lack checksums", "backend", s.path, "err", err)
		}
		return err
	}
	count := k.countOf(ctx, total, names)
	c.outdated = !c.count.CompareAndSwap(before, count) // an adoption has ended meanwhile
	c.counted = time.Now()
	c.rested = c.counted.Add(min(countRest*c.counted.Sub(began), time.Hour))
	return unusable
}

// countOf returns the count for a listing. It omits the files that no record refers to, since no client can read
// them, and no other backend need have them.
func (k *sumKeeper) countOf(ctx context.Context, total int64, unsummed []blobstore.Name) *sumkeeper.BlobCount {
	count := &sumkeeper.BlobCount{Total: total}
	for _, name := range unsummed {
		if count.Unsummed >= maxConfirmedUnsummed || ctx.Err() != nil || k.needsSums(ctx, name) {
			count.Unsummed++
		}
	}
	return count
}

func (k *sumKeeper) needsSums(ctx context.Context, name blobstore.Name) bool {
	storage.StillOpening(ctx)
	isOrphan := errtype.Is[*storage.NotFoundError](k.s.findBlob(ctx, name.OID, name.TID))
	return !isOrphan && k.s.blobs.LacksSums(name) // it may just have been committed
}

// adoptBlobs makes one step of an adoption, and renews the count after the last. It adopts the blobs on which v agrees,
// or without v those that match an in-sync backend.
func (k *sumKeeper) adoptBlobs(ctx context.Context, v *sumkeeper.Verification, cursor int64) (done sumkeeper.Progress, err error) {
	compare := v == nil
	if k.s.blobs == nil {
		return sumkeeper.Progress{Done: true}, nil
	}
	run := k.blobs.take(cursor)
	if run == nil {
		run = new(blobAdoption)
		if run.total, run.pending, err = k.s.blobs.ListUnsummed(ctx); err != nil {
			return done, k.s.ioError("list blobs", err)
		}
		isDisputed := func(name blobstore.Name) bool { return !compare && !isAgreed(v, name.TID) }
		run.unsummed = slices.Clone(run.pending)
		run.pending = slices.DeleteFunc(run.pending, isDisputed)
	}
	handled, bytes, err := k.s.blobs.Adopt(ctx, run.pending[:min(len(run.pending), maxAdoptedBlobs)], adoptionStep, compare)
	done.Bytes, run.pending = bytes, run.pending[handled:]
	if err != nil {
		return done, err
	}
	if len(run.pending) > 0 {
		done.Cursor = k.blobs.park(run)
		return done, nil
	}
	left := slices.DeleteFunc(run.unsummed, func(name blobstore.Name) bool { storage.StillOpening(ctx); return !k.s.blobs.LacksSums(name) })
	k.blobs.count.Store(k.countOf(ctx, run.total, left))
	done.Done, done.Cursor = true, ^run.total // that last cursor is unused
	return done, nil
}

// take removes the adoption with the given cursor from c, and returns it or nil.
func (c *blobCensus) take(cursor int64) (run *blobAdoption) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if i := slices.IndexFunc(c.adoptions, func(run *blobAdoption) bool { return run.id == cursor }); i >= 0 {
		run = c.adoptions[i]
		c.adoptions = slices.Delete(c.adoptions, i, i+1)
	}
	return run
}

// park keeps run for its next step, and returns its cursor. It forgets the adoptions that were abandoned longest ago.
func (c *blobCensus) park(run *blobAdoption) int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	if run.id == 0 {
		c.lastID++
		run.id = sumkeeper.BlobsOnly - c.lastID
	}
	c.adoptions = append(slices.Delete(c.adoptions, 0, max(0, len(c.adoptions)+1-maxBlobAdoptions)), run)
	return run.id
}
