package raidstorage

// What a whole copy holds. The record names who is in sync; a name proves nothing about
// what the storage behind it holds today: its disk may not be mounted, be a new one, or
// hold an older state. So the record also keeps two transactions of the log, the first and
// the last acknowledged one as far as it was noted, by content (S8). Who lacks them is not
// whole, whatever the record says (S8).
//
// A pack may drop either, also one that somebody made of this copy alone while the mirror
// was down. It leaves traces: what it went over has another status, and an object of which
// it dropped the last revision is gone.
//
// The last one is noted with each change of the record, at Close, and, where the register
// is a Noter, now and then while commits come. No commit waits for it.

import (
	"context"
	"encoding/hex"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/compare"
	"github.com/zeoraid/raidstorage/internal/deadline"
)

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
	landmarkOIDs = 16
	// checkpointMaxBytes and checkpointMaxRecords bound what is kept in memory of the last transaction. A
	// larger one is no landmark: the one before it stays.
	checkpointMaxBytes   = 1 << 20
	checkpointMaxRecords = 1000
	// checkpointInterval is the shortest time between two notes.
	checkpointInterval = 10 * time.Second
)

// landmarkOf returns txn as a landmark.
func landmarkOf(ctx context.Context, txn *Transaction) (*Landmark, error) {
	sum, err := compare.Summarize(ctx, compare.WithoutBlobs(&Transaction{Meta: Meta{TID: txn.TID}, Records: txn.Records}))
	if err != nil {
		return nil, err
	}
	oids := slices.Sorted(maps.Keys(sum.Records))
	return &Landmark{TID: txn.TID, Digest: hex.EncodeToString(sum.Digest[:]), OIDs: oids[:min(len(oids), landmarkOIDs)]}, nil
}

// landmarkAt returns transaction tid of s; nil if it has none.
func landmarkAt(ctx context.Context, s Storage, tid TID) (*Landmark, error) {
	if tid == 0 {
		return nil, nil
	}
	for txn, err := range s.Iterate(ctx, tid, tid) {
		if err != nil {
			return nil, err
		}
		return landmarkOf(ctx, txn)
	}
	return nil, nil
}

// lacks says why s cannot be whole if l is a transaction of the log; empty: it holds l, or
// a pack has dropped it there.
func (m Membership) lacks(ctx context.Context, s Storage, l *Landmark) (reason string, err error) {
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
		return "", nil // it may have lost records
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

// holdsOlder tells whether an object that l wrote is there as it was before: a pack keeps
// what is current.
func holdsOlder(ctx context.Context, s Storage, l *Landmark) (bool, error) {
	for _, oid := range l.OIDs {
		rev, err := s.LoadBefore(ctx, oid, MaxTID)
		switch {
		case isA[*NotFoundError](err): // it was garbage, or is deleted
		case err != nil:
			return false, err
		case rev.Serial < l.TID:
			return true, nil
		}
	}
	return false, nil
}

// checkSameDatabase tells a database that began before ours did: packs only take away.
func (m Membership) checkSameDatabase(ctx context.Context, s Storage, end TID) (reason string, err error) {
	first, _, err := compare.FirstFrom(ctx, s, 1, end)
	if err == nil && m.First != nil && first < m.First.TID {
		return fmt.Sprintf("storage holds a different database, which begins on %s", formatTime(first)), nil
	}
	return "", err
}

// droppedAsGarbage tells whether l, later than all that is left of the packed transactions
// of s, may have been dropped all the same, by a pack that somebody made of s alone: those of
// the mirror go no further than the record says, and keep the last transaction. Then the one
// before l is the last packed one, and no object has a revision that l replaced.
func (m Membership) droppedAsGarbage(ctx context.Context, s Storage, l *Landmark, horizon TID) (bool, error) {
	if horizon <= m.PackHorizon || horizon != l.Before {
		return false, nil
	}
	for _, oid := range l.OIDs {
		switch _, err := s.LoadBefore(ctx, oid, l.TID+1); {
		case err == nil:
			return false, nil
		case !isA[*NotFoundError](err):
			return false, err
		}
	}
	return true, nil
}

// formatTime is a transaction's moment for people.
func formatTime(tid TID) string { return tid.Time().Format("2006-01-02 15:04:05 UTC") }

// checkpoint is the last acknowledged transaction that can be a landmark.
type checkpoint struct {
	mu        sync.Mutex // guards the fields below
	tid       TID
	before    TID // the transaction before it
	ops       []op
	landmark  *Landmark // of tid; nil: not made yet
	first     *Landmark // the first transaction of a log that was empty at the start
	savedAt   time.Time
	scheduled bool
}

// advanceCheckpoint takes t, which was acknowledged, as the mark of a whole copy. It is called for
// each commit, in tid order: it reads and writes nothing.
func (l *ledger) advanceCheckpoint(t *mirrorTxn) {
	log := &t.log
	if log.file != nil || log.memory > checkpointMaxBytes || len(log.ops) == 0 || len(log.ops) > checkpointMaxRecords ||
		len(t.voters[0].vote.Changed) > 0 || log.undos() > 0 || !slices.ContainsFunc(log.ops, func(o op) bool { return o.kind != opCheck }) {
		return // the storages made a part of it, it is too large, or nothing was written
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

// scheduleCheckpointLocked has the mark noted, checkpointInterval after the last time: so the last commit before
// a silence is noted, too. The caller holds mark.mu.
func (l *ledger) scheduleCheckpointLocked() {
	m := l.m
	noter, ok := l.register.(Noter)
	if !ok || l.checkpoint.scheduled {
		return
	}
	l.checkpoint.scheduled = true
	time.AfterFunc(max(0, checkpointInterval-time.Since(l.checkpoint.savedAt)), func() {
		m.run(func() { l.saveCheckpoint(m.ctx, noter, 0) }) // unless the mirror has closed, which notes it
	})
}

// initCheckpoint takes the end of the log that the start has chosen as the mark, if it is what is
// visible now.
func (l *ledger) initCheckpoint() {
	m := l.m
	served := l.served
	if l.served = nil; served == nil || served.TID != m.view.Load().last {
		return
	}
	l.checkpoint.mu.Lock()
	defer l.checkpoint.mu.Unlock()
	l.checkpoint.tid, l.checkpoint.landmark = served.TID, served
	if l.current().Last == nil || l.current().Last.TID < served.TID {
		l.scheduleCheckpointLocked()
	}
}

// latest returns the mark as a landmark, nil if there was no commit yet.
func (k *checkpoint) latest() *Landmark {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.latestLocked()
}

// oldest returns the first transaction of the log if this run has committed it, else nil.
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
	k.landmark, _ = landmarkOf(context.Background(), &txn) // from memory: it cannot fail
	k.landmark.Before, k.ops = k.before, nil
	return k.landmark
}

// saveCheckpoint has the register keep the mark. What fails is tried again after a later commit.
func (l *ledger) saveCheckpoint(ctx context.Context, noter Noter, end TID) {
	m := l.m
	n := Note{Epoch: l.current().Epoch, End: end}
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

// saveFinalCheckpoint notes the mark as the mirror closes. The commit slot is held.
func (l *ledger) saveFinalCheckpoint() {
	m := l.m
	last := l.checkpoint.latest()
	if last == nil || m.inDoubt.unresolved != nil || l.epochLost || !m.started {
		return
	}
	if noter, ok := l.register.(Noter); ok {
		l.saveCheckpoint(context.Background(), noter, m.view.Load().last)
	} else if l.current().Last == nil || l.current().Last.TID < last.TID {
		next := l.current().next(m.now(), "the mirror was closed")
		if err := l.set(context.Background(), next); err != nil {
			m.cfg.Logger.Warn("cannot checkpoint the last transaction", "tid", last.TID, "err", err)
		}
	}
}

// loadCheckpoint returns the record with what was noted since it was written.
func (l *ledger) loadCheckpoint(ctx context.Context, record Membership) (Membership, error) {
	noter, ok := l.register.(Noter)
	if !ok {
		return record, nil
	}
	n, err := deadline.Call(ctx, deadline.Policy{Timeout: l.m.tunables().Timeouts.Register}, noter.Noted)
	if err != nil {
		return record, fmt.Errorf("membership record: %w", err)
	}
	// One of another epoch is older than the record, or an older version, which knows no
	// notes, has written the record since.
	if n.Epoch == record.Epoch && n.Last.TID > 0 {
		record.Last, l.closedAt = &n.Last, n.End
	}
	return record, nil
}

// complete puts into a record that is to be written what a whole copy must hold, and what
// is known of those that leave. The commit slot is held, or the oldest in flight is concluded.
func (l *ledger) complete(next *Membership) {
	m := l.m
	if last := l.checkpoint.latest(); last != nil && (next.Last == nil || last.TID > next.Last.TID) {
		next.Last = last
	}
	if next.First == nil {
		next.First = l.checkpoint.oldest()
	}
	given := TID(m.tids.last.Load()) // it may have been in flight at one that leaves, see voteOnce
	switch {
	case !m.started && l.closedAt > 0:
		given = l.closedAt
	case m.started && given == m.tids.reserved: // none was given since the start
		given = m.view.Load().last
	}
	next.Tails, next.Reached = l.tails(next, given), l.reached(next)
	left, held := make(map[string]TID), make(map[string]*Landmark)
	for _, b := range m.backends {
		name := b.cfg.Name
		known, ok := next.Left[name]
		seen, compared := l.seen[b]
		if h := next.Held[name]; h != nil && !slices.Contains(next.InSync, name) {
			held[name] = h
		} else if !compared && next.Last != nil && slices.Contains(l.current().InSync, name) && !slices.Contains(next.InSync, name) {
			held[name] = next.Last
		}
		end, doubtful := l.doubtful[b]
		switch {
		case slices.Contains(next.InSync, name):
		case doubtful:
			ensureMap(&next.Told)
			left[name], next.Told[name] = 0, end
			delete(l.seen, b)
		case next.Roles[name].Actual == RoleAsync: // it goes on getting the log
		case slices.Contains(l.current().InSync, name): // what was seen may be an empty directory, and its disk come back
			left[name] = max(given, seen)
		case compared:
			left[name] = max(known, seen)
		case ok:
			left[name] = known
		}
	}
	next.Left, next.Held = nil, nil // as JSON leaves out what is empty
	if len(left) > 0 {
		next.Left = left
	}
	if len(held) > 0 {
		next.Held = held
	}
	intact := func(name string, _ TID) bool { return slices.Contains(next.InSync, name) }
	maps.DeleteFunc(next.Overruled, intact)
	maps.DeleteFunc(next.Told, intact)
}
