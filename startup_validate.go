package raidstorage

import (
	"context"
	"encoding/hex"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/deadline"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/mirror/compare"
	"github.com/zeoraid/raidstorage/internal/text/pointintime"
)

// This file validates that a backend is a complete replica (rule S8). A name in the membership
// record proves nothing about the storage behind it, whose disk may be unmounted, new or restored
// from a backup. The record therefore also keeps fingerprints of two transactions: the first, and
// the last acknowledged one that was checkpointed. A backend that lacks them is incomplete, even if
// it is listed as in sync.
//
// A pack may remove either transaction, including a pack of a single backend while the mirror was
// down. It leaves evidence: packed transactions have a different status, and an object whose last
// revision was removed is gone.
//
// The last transaction is checkpointed with each update of the record and at Close. If the
// membership store is a Noter, it is also checkpointed periodically. No commit waits for that.

// Landmark is the fingerprint of a transaction that every complete replica holds.
type Landmark struct {
	TID TID `json:"tid"`
	// Digest is a digest of the oids and data of the transaction's records, excluding blobs.
	Digest string `json:"digest"`
	// OIDs lists the lowest few oids that the transaction wrote.
	OIDs []OID `json:"oids,omitempty"`
	// Before is the preceding transaction in the log, or 0 if it is unknown.
	Before TID `json:"before,omitempty"`
}

// Note is a checkpoint: a [Landmark] saved between two updates of the membership record. It
// is valid only while the record's epoch equals Epoch.
type Note struct {
	Epoch uint64   `json:"epoch"`
	Last  Landmark `json:"last"`
	// End is the last transaction of the log. It is set only after a clean shutdown, with no
	// transaction in flight.
	End TID `json:"end,omitempty"`
	// Unused holds the tids that were reserved but not allocated. It is valid only together with End.
	Unused Tail `json:"unused,omitzero"`
}

// Noter is a [Register] that can store a checkpoint without updating the membership record.
// Its methods may be called concurrently with each other and with the methods of Register.
type Noter interface {
	// Note replaces the stored checkpoint with n. It must not store n once ctx is done,
	// because a later checkpoint may already have been stored.
	Note(ctx context.Context, n Note) error
	// Noted returns the last stored checkpoint, or the zero Note if there is none.
	Noted(ctx context.Context) (Note, error)
}

const (
	// checkpointMaxBytes and checkpointMaxRecords limit the memory held for the last transaction. A
	// larger transaction does not advance the checkpoint.
	checkpointMaxBytes   = 1 << 20
	checkpointMaxRecords = 1000
	// checkpointInterval is the minimum time between two saved checkpoints.
	checkpointInterval = 10 * time.Second
)

// landmarkOf returns the landmark of transaction tid, or nil if f is nil.
func landmarkOf(tid TID, f *compare.Fingerprint) *Landmark {
	if f == nil {
		return nil
	}
	return &Landmark{TID: tid, Digest: hex.EncodeToString(f.Anonymous[:]), OIDs: slices.Clone(f.OIDs)}
}

// landmarkAt returns the fingerprint of transaction tid, or nil if s does not have it.
func landmarkAt(ctx context.Context, s Storage, tid TID) (*Landmark, error) {
	if tid == 0 {
		return nil, nil
	}
	f, err := compare.FingerprintAt(ctx, s, tid)
	return landmarkOf(tid, f), err
}

// lacks returns why s is incomplete, given that l belongs to the log. The reason is empty if s
// holds l, or if a pack explains its absence.
func (m *membership) lacks(ctx context.Context, s Storage, l *Landmark) (reason string, err error) {
	if l == nil {
		return "", nil
	}
	end, err := s.LastTID(ctx)
	if err != nil {
		return "", err
	}
	if end == 0 {
		return "storage is empty", nil
	}
	own, err := landmarkAt(ctx, s, l.TID)
	if err != nil || own != nil && (own.Digest == l.Digest || l.TID <= m.PackHorizon) {
		return "", err
	}
	horizon, err := compare.PackHorizon(ctx, s)
	if err != nil {
		return "", err
	}
	switch {
	case own != nil && l.TID <= horizon:
		return "", nil // the pack may have removed some of its records
	case own != nil:
		return fmt.Sprintf("transaction %v from %s differs from the recorded transaction", l.TID, formatTime(l.TID)), nil
	case l.TID <= horizon:
		if reason, err := m.checkSameDatabase(ctx, s, end); reason != "" || err != nil {
			return reason, err
		}
		if reason, err := m.checkDiscarded(ctx, s, l); reason != "" || err != nil {
			return reason, err
		}
		older, err := holdsOlder(ctx, s, l)
		if !older || err != nil {
			return "", err
		}
		return fmt.Sprintf("backend was packed and is missing data written by the transaction from %s", formatTime(l.TID)), nil
	}
	if dropped, err := m.droppedAsGarbage(ctx, s, l, horizon); dropped || err != nil {
		return "", err
	}
	return fmt.Sprintf("backend is missing the transaction from %s and ends with the transaction from %s", formatTime(l.TID), formatTime(end)), nil
}

// holdsOlder reports whether the current revision of an object that l wrote is older than l. A pack
// cannot cause that, because it keeps current revisions.
func holdsOlder(ctx context.Context, s Storage, l *Landmark) (bool, error) {
	for _, oid := range l.OIDs {
		rev, err := s.LoadBefore(ctx, oid, MaxTID)
		switch {
		case errtype.Is[*NotFoundError](err): // garbage or deleted
		case err != nil:
			return false, err
		case rev.Serial < l.TID:
			return true, nil
		}
	}
	return false, nil
}

// checkSameDatabase returns a reason if s begins before this database did. A pack can only make a
// log begin later.
func (m *membership) checkSameDatabase(ctx context.Context, s Storage, end TID) (reason string, err error) {
	first, _, err := compare.FirstFrom(ctx, s, 1, end)
	if err == nil && m.First != nil && first < m.First.TID {
		return fmt.Sprintf("storage holds a different database, which begins on %s", formatTime(first)), nil
	}
	return "", err
}

// droppedAsGarbage reports whether a pack outside the mirror may have removed all of l, although l
// is later than the last packed transaction of s. (The mirror's own packs stop at the recorded
// horizon and keep the last transaction.) The predecessor of l must then be the last packed
// transaction, and no revision that l replaced may remain.
func (m *membership) droppedAsGarbage(ctx context.Context, s Storage, l *Landmark, horizon TID) (bool, error) {
	if horizon <= m.PackHorizon || horizon != l.Before {
		return false, nil
	}
	for _, oid := range l.OIDs {
		switch _, err := s.LoadBefore(ctx, oid, l.TID+1); {
		case err == nil:
			return false, nil
		case !errtype.Is[*NotFoundError](err):
			return false, err
		}
	}
	return true, nil
}

// formatTime formats the time of a transaction for display.
func formatTime(tid TID) string { return pointintime.Format(tid, time.UTC) }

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
	k.landmark = landmarkOf(k.tid, f)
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

// endsEarly returns why c is incomplete if it ends before closedAt, the end of the log at a
// clean shutdown. Membership.Last alone does not show that, because large transactions, undos
// and resolved conflicts are not noted there.
func (m *membership) endsEarly(ctx context.Context, c candidate, closedAt TID) (reason string, err error) {
	if c.end() >= closedAt || closedAt <= m.PackHorizon { // a later pack may remove what an earlier one emptied
		return "", nil
	}
	horizon, err := compare.PackHorizon(ctx, c.s.storage)
	if err != nil || !m.rewound(c.end(), horizon, closedAt) {
		return "", err
	}
	return fmt.Sprintf("backend is missing the transaction from %s and ends with the transaction from %s", formatTime(closedAt), formatTime(c.end())), nil
}

// checkDiscarded returns a reason if s holds a log that Force discarded: it lacks l, the end of the
// chosen log, but has later transactions from before the forced start. A pack cannot explain that
// (rule S13).
func (m *membership) checkDiscarded(ctx context.Context, s Storage, l *Landmark) (reason string, err error) {
	if m.GivenUp == nil || m.GivenUp.After != l.TID {
		return "", nil
	}
	tid, _, err := compare.FirstFrom(ctx, s, l.TID+1, m.GivenUp.Through)
	if tid == 0 || err != nil {
		return "", err
	}
	return fmt.Sprintf("backend is missing the transaction from %s and holds the transaction from %s, which a forced start discarded", formatTime(l.TID), formatTime(tid)), nil
}
