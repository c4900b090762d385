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

// With Config.EarlyVotes, a vote is answered immediately (a "promise") if the storage predicts that it will
// succeed. The real vote runs at the finish, so the commit lock is not held across the client's round trip.
// Until the transaction ends, no other transaction gets the exclusive commit lock or a promise to change
// one of its objects, so no conflict can arise (rule A1). Storage faults can still fail the finish.

const (
	// maxEarlyVoteOps bounds the objects of a transaction with a promise: others wait while each is looked up.
	maxEarlyVoteOps = 64
	// maxEarlyVoteMeta bounds its metadata.
	maxEarlyVoteMeta = 4 << 10
	// recordCost is more than a record takes beside its data.
	recordCost = 64
	// maxTrackedOIDs bounds the objects that are noted of a transaction that is finishing. While one with more
	// does so there are no promises.
	maxTrackedOIDs = 4096
)

// earlyVotes are what clients were told of votes that have not taken place. It is guarded by its turn's mutex.
type earlyVotes struct {
	storage      storage.Storage
	prevalidator storage.Foreteller // the storage; nil: there are no promises
	logger       *slog.Logger
	suspended    bool // a promise was not kept, and no vote has succeeded since that had none

	open      map[*conn]*queueEntry
	size      int64               // of what they store
	checked   map[storage.OID]int // how many of open check an object
	changed   map[storage.OID]int // how many transactions change it that have a promise or are finishing
	untracked int                 // how many are finishing with too many objects to note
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

// grant gives p a promise, if that is possible.
func (s *earlyVotes) grant(p *queueEntry) bool {
	if s.prevalidator == nil || s.suspended || len(p.plans) == 0 || s.untracked > 0 || s.open[p.conn] != nil {
		return false
	}
	for _, o := range p.plans {
		if s.changed[o.OID] > 0 || !o.Check && s.checked[o.OID] > 0 {
			return false
		}
	}
	packs := s.prevalidator.Packs() // before: one may begin at any time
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

// prevalidate asks the storage. A panic there, which is a bug, must not end whoever has made way for p.
func (s *earlyVotes) prevalidate(p *queueEntry) (yes bool) {
	defer func() {
		if r := recover(); r != nil {
			s.logger.Error("bug: Foretell panicked; early votes are disabled", "reason", fmt.Sprint(r), "stack", string(debug.Stack()))
			s.prevalidator, yes = nil, false
		}
	}()
	return s.prevalidator.Foretell(s.storage, p.plans, s.size+p.size)
}

// redeem is for a promise that was kept, as p has voted, or is not needed any more.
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

// track is for one that finishes without a promise.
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

// untrack follows the end of p.
func (s *earlyVotes) untrack(p *queueEntry) {
	if p.untracked {
		s.untracked--
	}
	for _, oid := range p.changes {
		decrement(s.changed, oid)
	}
	p.changes, p.untracked = nil, false
}

// decrement counts an object down.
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

// newQueueEntry returns the place of a transaction that begins to vote, with what a promise needs to know of it. Old
// clients want to know the tid with the answer, and those that choose theirs, as mirrors do, what was
// the last one before it.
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

// redeemEarlyVote has the storage vote as was foretold. A pack may have removed an object meanwhile that t has
// checked, and which nobody has changed: then it is not checked again. But what t refers to must be there.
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

// packedSince tells whether a pack may have removed objects since p got its promise. It stays so while the
// storage's commit lock is held.
func (q *commitQueue) packedSince(p *queueEntry) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.early.prevalidator == nil { // it has panicked since
		return true
	}
	now := q.early.prevalidator.Packs()
	return now == 0 || now != p.packs
}

// checkReferences returns an error if an object is gone that t links (rule A5). What its objects have referred to
// before may have been missing for years.
func (t *txn) checkReferences(ctx context.Context) error {
	s := t.c.store.storage
	own := make(map[storage.OID]bool)
	var refs []storage.OID
	for i := range t.log.ops {
		if o := &t.log.ops[i]; o.kind == opStore {
			own[o.oid] = true
			refs, _ = pickleref.References(refs, o.data) // of what is no pickle a pack knows nothing either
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

// failEarlyVote ends a client whose transaction cannot vote although it was told that it can. Those after it vote
// before they are answered, so that they are told what is wrong.
func (t *txn) failEarlyVote(err error) {
	if t.c.srv.drainCtx.Err() == nil { // else the server ends
		t.c.store.commits.suspendEarlyVotes()
		t.c.logger().Error("vote failed after a successful early vote", "storage", t.c.store.name, "err", err)
	}
	t.c.closeInDoubt(err)
}
