package zeoserver

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"slices"

	"github.com/zeoraid/raidstorage/internal/pickleref"
	"github.com/zeoraid/raidstorage/storage"
)

// With Config.EarlyVotes, a vote is answered immediately if the storage predicts that it will
// succeed. The real vote runs at the finish, so the storage's commit lock is not held across the
// client's round trip. Until the transaction ends, no other transaction gets the exclusive commit
// lock or an early vote on one of its objects, so no conflict can arise (rule A1). Storage faults
// can still fail the finish.

const (
	// maxEarlyVoteOps limits the operations of an early vote, because the queue is blocked while
	// each object is looked up.
	maxEarlyVoteOps = 64
	// maxEarlyVoteMeta limits the metadata of an early vote, in bytes.
	maxEarlyVoteMeta = 4 << 10
	// recordCost is an upper bound on the overhead of a stored record.
	recordCost = 64
	// maxTrackedOIDs limits the objects that are tracked for a finishing transaction. No early
	// votes are granted while a larger one finishes.
	maxTrackedOIDs = 4096
)

// earlyVotes tracks the votes that were answered but have not run yet. It is guarded by
// commitQueue.mu.
type earlyVotes struct {
	storage      storage.Storage
	prevalidator storage.Foreteller // nil if early votes are disabled
	logger       *slog.Logger
	suspended    bool // an early vote failed, and no ordinary vote has succeeded since

	open      map[*conn]*queueEntry
	size      int64               // bytes that the open early votes will store
	checked   map[storage.OID]int // open early votes that check each object
	changed   map[storage.OID]int // early-voted or finishing transactions that change each object
	untracked int                 // finishing transactions with too many objects to track
}

func newEarlyVotes(s storage.Storage, cfg *Config) earlyVotes {
	prevalidator, ok := s.(storage.Foreteller)
	if !ok || !cfg.EarlyVotes {
		return earlyVotes{}
	}
	return earlyVotes{
		storage: s, prevalidator: prevalidator, logger: cfg.Logger, open: make(map[*conn]*queueEntry),
		checked: make(map[storage.OID]int), changed: make(map[storage.OID]int),
	}
}

// grant gives p an early vote and reports whether that was possible.
func (s *earlyVotes) grant(p *queueEntry) bool {
	if s.prevalidator == nil || s.suspended || len(p.plans) == 0 || s.untracked > 0 || s.open[p.conn] != nil {
		return false
	}
	for _, o := range p.plans {
		if s.changed[o.OID] > 0 || !o.Check && s.checked[o.OID] > 0 {
			return false
		}
	}
	packs := s.prevalidator.Packs() // read first: a pack can begin at any time
	if !s.prevalidate(p) {
		return false
	}
	s.open[p.conn] = p
	p.packs = packs
	s.size += p.size
	for _, o := range p.plans {
		if o.Check {
			s.checked[o.OID]++
			continue
		}
		s.changed[o.OID]++
		p.changes = append(p.changes, o.OID)
	}
	return true
}

// prevalidate asks the storage whether the vote of p will succeed. It recovers from a panic,
// because it may run in the goroutine of an unrelated transaction that has just left the queue.
func (s *earlyVotes) prevalidate(p *queueEntry) (yes bool) {
	defer func() {
		if r := recover(); r != nil {
			s.logger.Error("bug: Foretell panicked; early votes are disabled", "reason", fmt.Sprint(r), "stack", string(debug.Stack()))
			s.prevalidator, yes = nil, false
		}
	}()
	return s.prevalidator.Foretell(s.storage, p.plans, s.size+p.size)
}

// redeem closes the early vote of p, if it has one, because p has really voted or was aborted.
func (s *earlyVotes) redeem(p *queueEntry) {
	if s.open[p.conn] != p {
		return
	}
	delete(s.open, p.conn)
	s.size -= p.size
	for _, o := range p.plans {
		if o.Check {
			decrement(s.checked, o.OID)
		}
	}
}

// track records the objects of a transaction that finishes without an early vote.
func (s *earlyVotes) track(p *queueEntry, changed []storage.OID) {
	s.suspended = false
	if s.prevalidator == nil {
		return
	}
	if p.untracked = len(changed) > maxTrackedOIDs; p.untracked {
		s.untracked++
		return
	}
	p.changes = slices.Clone(changed)
	for _, oid := range changed {
		s.changed[oid]++
	}
}

// untrack forgets the objects of a transaction that has ended.
func (s *earlyVotes) untrack(p *queueEntry) {
	if p.untracked {
		s.untracked--
	}
	for _, oid := range p.changes {
		decrement(s.changed, oid)
	}
	p.changes, p.untracked = nil, false
}

func decrement(counts map[storage.OID]int, oid storage.OID) {
	if counts[oid]--; counts[oid] == 0 {
		delete(counts, oid)
	}
}

// oldest returns the longest-standing open early vote, or nil if there is none.
func (s *earlyVotes) oldest() (first *queueEntry) {
	for _, p := range s.open {
		if first == nil || p.since.Before(first.since) {
			first = p
		}
	}
	return first
}

// newQueueEntry returns the queue entry for the first vote of t, with plans if t qualifies for an
// early vote. Legacy clients do not qualify, because they need the tid in the reply. Nor do clients
// that supply the tid, such as mirrors, because they need the preceding tid.
func (t *txn) newQueueEntry() *queueEntry {
	p := &queueEntry{conn: t.c, ready: len(t.log.blobs) == 0}
	meta := len(t.meta.User) + len(t.meta.Description) + len(t.meta.Extension)
	if t.c.legacy != "" || t.c.exclusive || t.meta.TID != 0 || t.meta.Status != storage.StatusNormal || meta > maxEarlyVoteMeta ||
		t.log.file != nil || len(t.log.ops) > maxEarlyVoteOps || t.c.store.publisher.lastTID() == 0 {
		return p
	}
	plans := make([]storage.Plan, len(t.log.ops))
	p.size = int64(meta + recordCost*(len(plans)+1))
	for i := range t.log.ops {
		o := &t.log.ops[i]
		if o.kind != opCheck && (o.kind != opStore || len(o.data) == 0) {
			return p
		}
		plans[i] = storage.Plan{OID: o.oid, Serial: o.serial, Check: o.kind == opCheck}
		p.size += int64(len(o.data))
	}
	p.plans = plans
	return p
}

// redeemEarlyVote runs the real vote of an early-voted transaction. If a pack has meanwhile removed
// an object that t only checked, the checks are dropped: no transaction can have changed those
// objects. But the objects that t references must still exist.
func (t *txn) redeemEarlyVote(ctx context.Context) error {
	err := t.voteOnce(ctx)
	if _, packed := errors.AsType[*storage.NotFoundError](err); packed {
		t.log.ops = slices.DeleteFunc(t.log.ops, func(o op) bool { return o.kind == opCheck })
		err = t.voteOnce(ctx)
	}
	if err == nil && t.c.store.commits.packedSince(t.entry) {
		if err = t.checkReferences(ctx); err != nil {
			err = errors.Join(err, abort(t.tx))
			t.tx = nil
		}
	}
	return err
}

// packedSince reports whether a pack may have removed objects since p got its early vote. The
// result stays valid while the storage's commit lock is held.
func (q *commitQueue) packedSince(p *queueEntry) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.early.prevalidator == nil { // disabled after a panic
		return true
	}
	now := q.early.prevalidator.Packs()
	return now == 0 || now != p.packs
}

// checkReferences returns an error if t adds a reference to a missing object (rule A5). References
// that its objects already had are ignored, because they may have been dangling for years.
func (t *txn) checkReferences(ctx context.Context) error {
	s := t.c.store.storage
	own := make(map[storage.OID]bool)
	var refs []storage.OID
	for i := range t.log.ops {
		if o := &t.log.ops[i]; o.kind == opStore {
			own[o.oid] = true
			refs, _ = pickleref.References(refs, o.data) // a pack cannot follow invalid pickles either
		}
	}
	refs = slices.DeleteFunc(refs, func(oid storage.OID) bool {
		if own[oid] {
			return true
		}
		_, err := s.LoadBefore(ctx, oid, storage.MaxTID)
		return err == nil
	})
	if len(refs) == 0 {
		return nil
	}
	var before []storage.OID
	for oid := range own {
		if rev, err := s.LoadBefore(ctx, oid, storage.MaxTID); err == nil {
			before, _ = pickleref.References(before, rev.Data)
		}
	}
	for _, oid := range refs {
		if !slices.Contains(before, oid) {
			return fmt.Errorf("the transaction references object %v, which cannot be loaded; a concurrent pack may have removed it", oid)
		}
	}
	return nil
}

// failEarlyVote disconnects a client whose real vote failed after a successful early vote. Later
// transactions vote before their reply, so that their clients see the error.
func (t *txn) failEarlyVote(err error) {
	if t.c.srv.drainCtx.Err() == nil { // otherwise the server is closing
		t.c.store.commits.suspendEarlyVotes()
		t.c.logger().Error("vote failed after a successful early vote", "storage", t.c.store.name, "err", err)
	}
	t.c.closeInDoubt(err)
}
