package raidstorage

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/mirror/compare"
	"github.com/zeoraid/raidstorage/internal/mirror/landmark"
	"github.com/zeoraid/raidstorage/internal/mirror/roster"
)

// The checkpoint is the last acknowledged transaction by which a start can recognize a complete replica; see
// package landmark. It is stored with each update of the record and at Close. If the membership store is a Noter,
// it is also stored periodically. No commit waits for that.

const (
	// checkpointMaxBytes and checkpointMaxRecords limit the memory held for the last transaction. A
	// larger transaction does not advance the checkpoint.
	checkpointMaxBytes   = 1 << 20
	checkpointMaxRecords = 1000
	// checkpointInterval is the minimum time between two saved checkpoints.
	checkpointInterval = 10 * time.Second
)

// checkpoint is the last acknowledged transaction that is suitable as a landmark.
type checkpoint struct {
	mu        sync.Mutex // guards the fields below
	tid       TID
	before    TID // the preceding transaction
	ops       []op
	landmark  *Landmark // computed lazily from ops
	first     *Landmark // the first transaction, if the log was empty at startup
	savedAt   time.Time
	scheduled bool
}

// advanceCheckpoint makes the acknowledged transaction t the checkpoint. It is called for each
// commit, in tid order, and does no I/O.
func (l *ledger) advanceCheckpoint(t *mirrorTxn) {
	log := &t.log
	if isTooLarge := log.file != nil || log.memory > checkpointMaxBytes || len(log.ops) > checkpointMaxRecords; isTooLarge {
		return
	}
	if hasRecords := slices.ContainsFunc(log.ops, func(o op) bool { return o.kind != opCheck }); !hasRecords {
		return
	}
	if backendsDerivedRecords := len(t.voters[0].vote.Changed) > 0 || log.undos() > 0; backendsDerivedRecords {
		return
	}
	k := &l.checkpoint
	k.mu.Lock()
	defer k.mu.Unlock()
	k.tid, k.before, k.ops, k.landmark = t.meta.TID, l.m.view.Load().last, log.ops, nil
	if k.before == 0 {
		k.first = k.latestLocked()
	}
	l.scheduleCheckpointLocked()
}

// scheduleCheckpointLocked saves the checkpoint checkpointInterval after the previous save, so that
// the last commit before an idle period is saved too. The caller holds checkpoint.mu.
func (l *ledger) scheduleCheckpointLocked() {
	m := l.m
	noter, ok := l.register.(Noter)
	if !ok || l.checkpoint.scheduled {
		return
	}
	l.checkpoint.scheduled = true
	time.AfterFunc(max(0, checkpointInterval-time.Since(l.checkpoint.savedAt)), func() {
		m.run(func() { l.saveCheckpoint(m.ctx, noter, 0) }) // if the mirror has closed, Close has saved it
	})
}

// initCheckpoint makes the end of the log that startup chose the checkpoint, if that is still the
// visible tid.
func (l *ledger) initCheckpoint() {
	m := l.m
	served := l.served
	if l.served = nil; served == nil || served.TID != m.view.Load().last {
		return
	}
	l.checkpoint.mu.Lock()
	defer l.checkpoint.mu.Unlock()
	l.checkpoint.tid, l.checkpoint.landmark = served.TID, served
	if l.m.membership().Last == nil || l.m.membership().Last.TID < served.TID {
		l.scheduleCheckpointLocked()
	}
}

// latest returns the checkpoint as a landmark, or nil if there is none yet.
func (k *checkpoint) latest() *Landmark {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.latestLocked()
}

// oldest returns the first transaction of the log if this process committed it, and otherwise nil.
func (k *checkpoint) oldest() *Landmark {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.first
}

func (k *checkpoint) latestLocked() *Landmark {
	if k.landmark != nil || k.tid == 0 {
		return k.landmark
	}
	txn := Transaction{Meta: Meta{TID: k.tid}, Records: func(yield func(Record, error) bool) {
		for _, o := range k.ops {
			if o.kind != opCheck && !yield(Record{OID: o.oid, TID: k.tid, Data: o.data}, nil) {
				return
			}
		}
	}}
	f, _ := compare.FingerprintOf(context.Background(), &txn) // reads only memory, so it cannot fail
	k.landmark = (*Landmark)(landmark.Of(k.tid, f))
	k.landmark.Before, k.ops = k.before, nil
	return k.landmark
}

// saveCheckpoint writes the checkpoint to the membership store. A failure is retried after a later
// commit.
func (l *ledger) saveCheckpoint(ctx context.Context, noter Noter, end TID) {
	m := l.m
	n := Note{Epoch: l.m.membership().Epoch, End: end}
	if end != 0 {
		n.Unused = Tail(m.tids.Unused())
	}
	if last := l.checkpoint.latest(); last != nil {
		n.Last = *last
		err := deadline.Do(ctx, deadline.Policy{Timeout: m.tunables().Timeouts.Register}, func(ctx context.Context) error { return noter.Note(ctx, n) })
		if err != nil && !m.closing() {
			m.cfg.Logger.Warn("cannot checkpoint the last transaction", "tid", last.TID, "err", err)
		}
	}
	l.checkpoint.mu.Lock()
	defer l.checkpoint.mu.Unlock()
	l.checkpoint.scheduled, l.checkpoint.savedAt = false, time.Now()
	if l.checkpoint.tid > n.Last.TID {
		l.scheduleCheckpointLocked()
	}
}

// saveFinalCheckpoint saves the checkpoint during Close. The caller holds the commit slot.
func (l *ledger) saveFinalCheckpoint() {
	m := l.m
	last := l.checkpoint.latest()
	if last == nil || m.inDoubt.needsResolve() || l.epochLost || !m.started {
		return
	}
	if noter, ok := l.register.(Noter); ok {
		l.saveCheckpoint(context.Background(), noter, m.view.Load().last)
	} else if l.m.membership().Last == nil || l.m.membership().Last.TID < last.TID {
		if err := l.update(context.Background(), "the mirror was closed", func(*membership) {}); err != nil {
			m.cfg.Logger.Warn("cannot checkpoint the last transaction", "tid", last.TID, "err", err)
		}
	}
}

// loadCheckpoint returns record, updated with the checkpoint that was saved since it was written.
func (l *ledger) loadCheckpoint(ctx context.Context, record Membership) (Membership, error) {
	noter, ok := l.register.(Noter)
	if !ok {
		return record, nil
	}
	n, err := deadline.Call(ctx, deadline.Policy{Timeout: l.m.tunables().Timeouts.Register}, noter.Noted)
	if osfile.IsBadSector(err) { // as if it could not have been saved
		l.m.cfg.Logger.Warn("ignoring the unreadable checkpoint", "err", err)
		return record, nil
	}
	if err != nil {
		return record, fmt.Errorf("membership record: %w", err)
	}
	// A checkpoint of another epoch is outdated: the record has been written since, possibly by an
	// older version that does not save checkpoints.
	if n.Epoch == record.Epoch && n.Last.TID > 0 {
		record.Last, l.closedAt = &n.Last, n.End
	}
	if l.closedAt != 0 {
		l.unusedTIDs = n.Unused
	}
	return record, nil
}

// landmarkAt returns the fingerprint of transaction tid, or nil if s does not have it.
func landmarkAt(ctx context.Context, s Storage, tid TID) (*Landmark, error) {
	l, err := landmark.At(ctx, s, tid)
	return (*Landmark)(l), err
}

// history returns what explains the absence of a landmark.
func (m *membership) history() landmark.History {
	h := landmark.History{PackHorizon: m.PackHorizon}
	if m.First != nil {
		h.First = m.First.TID
	}
	if m.GivenUp != nil {
		h.GivenUp = roster.Tail(*m.GivenUp)
	}
	return h
}

// lacks returns why s is incomplete, given that l belongs to the log; see [landmark.History.Lacks].
func (m *membership) lacks(ctx context.Context, s Storage, l *Landmark) (reason string, err error) {
	return m.history().Lacks(ctx, s, (*roster.Landmark)(l))
}
