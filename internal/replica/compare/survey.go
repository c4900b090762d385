package compare

import (
	"context"
	"errors"
	"iter"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/replica/inventory"
	"github.com/zeoraid/raidstorage/storage"
)

// The limits of one call to an inventory. They are large enough to hide a round trip, and small
// enough for a rate limit and for reports of progress.
const (
	maxStepBytes   = 64 << 20
	maxStepTime    = 500 * time.Millisecond
	stepsPerSecond = 4 // under a rate limit
)

// ListedBytes is the number of bytes of a log that take as long to read as one object takes to list.
const ListedBytes = 32

// Survey lists the current objects of replicas. A replica that can take an inventory reads its log
// once, in order (rule N3). Any other, such as a ZEO server, has no way to show its index but to load
// each object. A Survey is not safe for concurrent use, and must be closed.
type Survey[R Replica] struct {
	Env Env
	// Then is the time to which [inventory.Entry.Then] refers.
	Then storage.TID
	// Rate is the caller's limit in bytes per second, or 0. It only sizes the steps.
	Rate int64
	// Scanned, if not nil, is called after each step of the scans with the most bytes that any replica
	// has read in it. It may wait.
	Scanned func(bytes int64) error
	// LoadsOnly disables inventories.
	LoadsOnly bool

	taken         map[R]*takenInventory
	scanned, left int64 // bytes, of the replica with the most
}

type takenInventory struct {
	inventory.Inventory
	flaws []inventory.Flaw
}

// Object is the current record of an object on one replica.
type Object struct {
	inventory.Entry
	Data []byte // nil if the entry is from an inventory
}

// Sequential reports whether the survey takes an inventory of r.
func (s *Survey[R]) Sequential(r R) bool {
	return !s.LoadsOnly && storage.Supports(r.Storage(), reflect.TypeFor[inventory.Taker]())
}

// Begin takes the inventories early, so that an iteration of the logs saves their scans. Failures are
// left to Walk, which tries again.
func (s *Survey[R]) Begin(ctx context.Context, replicas []R) {
	for _, r := range replicas {
		_ = s.take(ctx, r)
	}
}

func (s *Survey[R]) take(ctx context.Context, r R) error {
	if s.taken[r] != nil || !s.Sequential(r) {
		return nil
	}
	taker, err := storage.Can[inventory.Taker](r.Storage())
	if err != nil {
		return failure(r.Name(), err)
	}
	taken, err := taker.TakeInventory(ctx, s.Then)
	if err != nil {
		return failure(r.Name(), err)
	}
	if s.taken == nil {
		s.taken = make(map[R]*takenInventory)
	}
	s.taken[r] = &takenInventory{Inventory: taken}
	return nil
}

// Digester returns the inventory that Begin has taken of r, or nil unless it computes digests.
func (s *Survey[R]) Digester(r R) (d inventory.Digester) {
	if taken := s.taken[r]; taken != nil {
		d, _ = taken.Inventory.(inventory.Digester)
	}
	return d
}

// PackScanner returns the inventory that Begin has taken of r, or nil unless it can scan for a pack.
func (s *Survey[R]) PackScanner(r R) (p inventory.PackScanner) {
	if taken := s.taken[r]; taken != nil {
		p, _ = taken.Inventory.(inventory.PackScanner)
	}
	return p
}

// Flaws returns what a completed scan of r has found. Then must be 0.
func (s *Survey[R]) Flaws(r R) []inventory.Flaw {
	if taken := s.taken[r]; taken != nil {
		return taken.flaws
	}
	return nil
}

// Discard releases the inventory of r after a failure: it may have lost its connection, or still be in a call.
func (s *Survey[R]) Discard(r R) {
	if taken := s.taken[r]; taken != nil {
		taken.Close()
		delete(s.taken, r)
	}
}

// Close releases the inventories.
func (s *Survey[R]) Close() {
	for _, taken := range s.taken {
		taken.Close()
	}
	clear(s.taken)
}

// Walk visits the objects of all replicas side by side, in oid order, starting at from. For each oid
// that exists on some replica, visit receives one object per replica, which is nil if the replica
// lacks it. The objects are valid until visit returns.
//
// If a replica fails or hangs, Walk returns a [*storage.BackendError] that names it. visit runs in
// another goroutine, but never after Walk has returned.
func (s *Survey[R]) Walk(ctx context.Context, replicas []R, from storage.OID, visit func(Row) error) error {
	err := s.Scan(ctx, replicas)
	if err == nil {
		sides := make([]*walkSide, len(replicas))
		for i, r := range replicas {
			sides[i] = &walkSide{name: r.Name(), listsAll: s.taken[r] != nil, batches: s.batches(r, from)}
		}
		err = walk(ctx, s.Env, sides, visit)
	}
	for r := range s.taken {
		if Blames(err, r.Name()) {
			s.Discard(r)
		}
	}
	return err
}

// Scan completes the scans of the replicas, all at the same time.
func (s *Survey[R]) Scan(ctx context.Context, replicas []R) error {
	for _, r := range replicas {
		if err := s.take(ctx, r); err != nil && !errors.Is(err, errors.ErrUnsupported) {
			return err
		}
	}
	replicas = slices.DeleteFunc(slices.Clone(replicas), func(r R) bool { return s.taken[r] == nil })
	for len(replicas) > 0 {
		results, errs := make([]inventory.Scanned, len(replicas)), make([]error, len(replicas))
		var calls sync.WaitGroup
		for i, r := range replicas {
			taken, limit := s.taken[r], s.Limit()
			calls.Go(func() { results[i], errs[i] = taken.Scan(ctx, limit) })
		}
		calls.Wait()
		if err := ctx.Err(); err != nil {
			return err
		}
		var most inventory.Scanned
		var unfinished []R
		for i, r := range replicas {
			if errs[i] != nil {
				return failure(r.Name(), errs[i])
			}
			s.taken[r].flaws = results[i].Flaws
			most.Read, most.Left = max(most.Read, results[i].Read), max(most.Left, results[i].Left)
			if results[i].Left > 0 {
				unfinished = append(unfinished, r)
			}
		}
		replicas, s.scanned, s.left = unfinished, s.scanned+most.Read, most.Left
		if s.Scanned != nil {
			if err := s.Scanned(most.Read); err != nil {
				return err
			}
		}
	}
	return nil
}

// Work returns how much of a walk is done when it has visited some of its objects, in arbitrary units.
func (s *Survey[R]) Work(visited, objects int64) (done, total int64) {
	return s.scanned + visited*ListedBytes, s.scanned + s.left + objects*ListedBytes
}

// Limit returns the limit of one call to an inventory.
func (s *Survey[R]) Limit() inventory.Limit {
	limit := inventory.Limit{Bytes: maxStepBytes, Time: min(maxStepTime, s.Env.ReadTimeout()/8)}
	if s.Rate > 0 {
		limit.Bytes = min(limit.Bytes, s.Rate/stepsPerSecond+1)
	}
	return limit
}

// batches returns the iterator of the objects of r. Each batch is valid until the next one.
func (s *Survey[R]) batches(r R, from storage.OID) func(context.Context) iter.Seq2[[]Object, error] {
	if taken := s.taken[r]; taken != nil {
		limit := s.Limit()
		return func(ctx context.Context) iter.Seq2[[]Object, error] { return listed(ctx, taken, from, limit) }
	}
	return func(ctx context.Context) iter.Seq2[[]Object, error] { return loaded(ctx, r.Storage(), from) }
}

func listed(ctx context.Context, taken inventory.Inventory, from storage.OID, limit inventory.Limit) iter.Seq2[[]Object, error] {
	return func(yield func([]Object, error) bool) {
		var batch []Object
		for {
			entries, err := taken.List(ctx, from, limit)
			if err != nil {
				yield(nil, err)
			}
			if err != nil || len(entries) == 0 {
				return
			}
			batch = slices.Grow(batch[:0], len(entries))[:len(entries)]
			for i := range entries {
				batch[i].Entry = entries[i]
			}
			if from = entries[len(entries)-1].OID + 1; !yield(batch, nil) || from == 0 {
				return
			}
		}
	}
}

func loaded(ctx context.Context, s storage.Storage, from storage.OID) iter.Seq2[[]Object, error] {
	return func(yield func([]Object, error) bool) {
		iterator, err := storage.Can[storage.RecordIterator](s)
		if err != nil {
			yield(nil, err)
			return
		}
		batch := make([]Object, 1)
		for r, err := range iterator.CurrentRecords(loadhint.IgnoreBlobs(ctx), from) {
			batch[0] = Object{Entry: inventory.Loaded(r), Data: r.Data}
			batch[0].Deleted = false
			if !yield(batch, err) || err != nil {
				return
			}
		}
	}
}
