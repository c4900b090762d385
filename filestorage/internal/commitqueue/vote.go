package commitqueue

import (
	"context"
	"errors"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/storage"
)

// The callers of the methods in this file hold the commit lock.

// Vote calls write, which appends transactions with status 'c' at the tail. After an error, the partial
// write is truncated, and the queue fails unless the disk is full or ctx is done.
func (q *Queue) Vote(ctx context.Context, write func() error) error {
	var err error
	if q.HasReservations() { // the transaction may be prepared, and must not fail
		err = q.file.WithSpare(write)
	} else if err = q.holdSpare(); err != nil {
		return err
	} else {
		err = write()
	}
	if err == nil {
		if err = q.MarkVoted(); err == nil {
			return nil
		}
	} else if canceled := errors.Is(err, ctx.Err()); !canceled && !osfile.IsFull(err) {
		q.Fail("writing a transaction failed", err)
	}
	if cut := q.RollBack(); cut != nil && osfile.IsFull(err) {
		err = errors.Join(err, cut)
	}
	return err
}

// MarkVoted is Vote without the write. It fails if a round has failed meanwhile, and has truncated the file.
func (q *Queue) MarkVoted() error {
	q.mu.Lock()
	defer q.mu.Unlock()
	err := q.Err()
	q.voted = err == nil
	return err
}

// RollBack truncates the voted transaction from the file. If the machine crashes before the
// truncation is durable, the next open removes the transaction, because its status is 'c'. See also
// rule G1. On a full disk, the truncation is postponed.
func (q *Queue) RollBack() error {
	end := q.Tail().End
	err := q.file.Truncate(end)
	q.mu.Lock()
	q.tail.rollbacks++ // only now: an fsync that began earlier does not cover it
	q.mu.Unlock()
	q.mustRollBack = osfile.IsFull(err)
	if err != nil {
		err = q.cfg.Describe("abort", err)
		if !q.mustRollBack {
			q.Fail("removing an aborted transaction failed", err)
		}
		return err
	}
	if q.HasReservations() && q.reservedEnd > end { // the truncation has freed their space
		if err := q.file.WithSpare(func() error { return q.allocate(end, q.reservedEnd) }); err != nil {
			q.cfg.Log.Warn("cannot restore the space reserved for prepared transactions", "backend", q.cfg.Name, "err", err)
		}
	}
	return nil
}

// PostponeRollBack records that an undecided transaction follows the tail in the file.
func (q *Queue) PostponeRollBack() { q.mustRollBack = true }

// MustRollBack reports whether RollBack must succeed before the next vote.
func (q *Queue) MustRollBack() bool { return q.mustRollBack }

// Reserve allocates size bytes after the tail for prepared transactions (rule A3). The file's size and
// contents do not change, so Python, backups and crash recovery see no difference. release needs no lock.
func (q *Queue) Reserve(size int64) (release func(), err error) {
	tail := q.Tail().End
	end := tail + max(size, 1)
	if err := q.allocate(tail, end); err != nil {
		return nil, err
	}
	if err := q.holdSpare(); err != nil {
		return nil, err
	}
	q.reservedEnd = end
	q.reservations.Add(1)
	return func() { q.reservations.Add(-1) }, nil
}

// HasReservations reports whether a reservation has not been released.
func (q *Queue) HasReservations() bool { return q.reservations.Load() > 0 }

func (q *Queue) allocate(from, to int64) error {
	switch err := q.file.Allocate(from, to); {
	case errors.Is(err, errors.ErrUnsupported):
		return &storage.UnsupportedError{Storage: q.cfg.Name, Capability: "Reserver"}
	case err != nil:
		return q.cfg.Describe("reserve", err)
	}
	return nil
}

func (q *Queue) holdSpare() error {
	if err := q.file.HoldSpare(); err != nil {
		return q.cfg.Describe("allocate spare space", err)
	}
	return nil
}
