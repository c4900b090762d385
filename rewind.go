package raidstorage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/disk/tempdir"
	"github.com/zeoraid/raidstorage/internal/inspect/past"
	"github.com/zeoraid/raidstorage/internal/mirror/guard"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
)

var _ past.Mirror = healthMonitor{}

func (h healthMonitor) PackHorizon() TID { return h.m.membership().PackHorizon }

// SpansRewind consults the log for the rewinds that the mirror does not remember: those before the
// last one, and those of an earlier run or another leader.
func (h healthMonitor) SpansRewind(ctx context.Context, c *ConflictError) (bool, error) {
	last := TID(h.m.pipeline.lastRewind.Load())
	switch {
	case c.Read == 0, c.Read >= max(last, h.m.pipeline.startedAt):
		return false, nil
	case c.Read < last && last <= c.Committed: // it may not be visible yet
		return true, nil
	}
	return past.RestoredSince(ctx, h.m, c.OID, c.Read)
}

func (h healthMonitor) Rewind(ctx context.Context, opts past.RewindOptions) (past.Report, error) {
	m := h.m
	end, err := m.exclusion.Share(ctx, "rewind", "rewind", true)
	if err != nil {
		return past.Report{}, err
	}
	defer end()
	txn, err := m.Begin(ctx, Meta{})
	if err != nil {
		return past.Report{}, err
	}
	t := &rewindTxn{mirrorTxn: txn.(*mirrorTxn)}
	defer t.close()
	report, err := past.Rewind(ctx, m, t, opts, m.now())
	if report.TID != 0 {
		m.cfg.Logger.Warn("database was rewound", "tid", report.TID, "to", report.To, "from", report.From,
			"objects", report.Objects, "missing_blobs", report.MissingBlobs)
	}
	return report, err
}

// rewindLockWait limits the wait for the commit slot, so that a rewind behind a hung client does not
// take effect long after the operator has given up.
const rewindLockWait = 5 * time.Minute

var errRewindLockWait = errors.New("rewind cancelled: another transaction did not release the commit lock")

// rewindTxn implements [past.Txn].
type rewindTxn struct {
	*mirrorTxn
	blobs *tempdir.File // spools all blobs, because a file for each could exhaust the descriptors
	size  int64         // of blobs
}

func (t *rewindTxn) close() {
	t.Abort(context.Background()) // never fails
	if t.blobs != nil {
		t.blobs.Close() // the spools may have closed it
	}
}

func (t *rewindTxn) Stage(ctx context.Context, oid OID, data []byte, blob io.Reader) (err error) {
	if blob == nil {
		return t.log.add(op{kind: opStore, oid: oid, data: data})
	}
	if t.blobs == nil {
		if t.blobs, err = t.m.cfg.tempFile(); err != nil {
			return err
		}
	}
	start := t.size
	n, err := appendBlob(ctx, t.blobs, blob)
	t.size += n
	if err != nil {
		return err
	}
	spool := &blobSpool{file: t.blobs, bytes: io.NewSectionReader(t.blobs, start, t.size-start)}
	return t.log.addSpool(op{kind: opBlob, oid: oid, data: data}, spool)
}

func (t *rewindTxn) Commit(ctx context.Context, meta Meta, locked past.Locked, voted func(context.Context) error) (TID, error) {
	t.meta.User, t.meta.Description = meta.User, meta.Description
	t.takeBlobs(ctx) // before the timer starts, because it can take long
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	timer := time.AfterFunc(rewindLockWait, func() { cancel(errRewindLockWait) })
	defer timer.Stop()
	var last TID
	t.onLocked = func(ctx context.Context) error {
		timer.Stop()
		if err := t.m.pipeline.drain(ctx); err != nil {
			return err
		}
		if err := t.m.settle(ctx); err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(ctx, t.m.tunables().Timeouts.Vote) // commits are waiting
		defer cancel()
		through, serial, err := locked(ctx)
		if err != nil {
			return fmt.Errorf("catch up with concurrent commits: %w", err)
		}
		for i := range t.log.ops {
			t.log.ops[i].serial = serial(t.log.ops[i].oid)
		}
		last = through
		return nil
	}
	vote, err := t.Vote(ctx)
	if err != nil {
		return 0, cmp.Or(context.Cause(ctx), err)
	}
	if vote.Last != last { // the vote found a transaction that another program wrote to the backends
		return 0, &UnavailableError{Err: errors.New("the log changed while the rewind held the commit lock; rewind again")}
	}
	if err := voted(ctx); err != nil {
		return 0, err
	}
	t.m.pipeline.lastRewind.Store(uint64(vote.TID))
	return t.finishOwn(ctx)
}

// CheckSources refuses the transactions that are damaged on any backend, because the data may be loaded
// from that one, and would get a valid checksum (rule V16).
func (t *rewindTxn) CheckSources(ctx context.Context, tids []TID) map[TID]past.Refusal {
	damaged := make(map[TID]past.Refusal)
	for _, s := range t.m.view.Load().sessions {
		if _, err := Can[storage.Prover](s.storage); err != nil {
			continue // a ZEO server would scan its file
		}
		// A backend that hangs would cost a timeout for each transaction.
		for rest := tids; len(rest) > 0 && !s.replica.Hangs(guard.OpIterate); {
			rest = s.visitNearby(loadhint.IgnoreBlobs(ctx), rest, func(txn *Transaction) {
				if compare.IsDamaged(txn) {
					damaged[txn.TID] = s.rewindRefusal(txn.TID)
				}
			})
		}
	}
	return damaged
}

func (s *session) rewindRefusal(tid TID) past.Refusal {
	return func() error {
		s.noteMarked(tid)
		reason := "transaction " + tid.String() + " is damaged on backend " + s.Name() + "; run zeoraid verify -repair"
		return &InvalidError{Op: "rewind", Reason: reason}
	}
}

// maxPassed is the number of unwanted transactions after which a search for the next one is cheaper than reading on.
const maxPassed = 4

// visitNearby visits the first of the ascending tids, unless it is unreadable, and those that follow closely in the log.
// It returns the rest.
func (s *session) visitNearby(ctx context.Context, tids []TID, visit func(*Transaction)) []TID {
	visited, passed := 0, 0
	for txn, err := range s.storage.Iterate(ctx, tids[0], tids[len(tids)-1]) {
		if err != nil {
			break
		}
		if txn.TID == tids[visited] {
			visit(txn)
			visited++
			passed = 0
		} else {
			passed++
		}
		if visited == len(tids) || passed == maxPassed {
			break
		}
	}
	return tids[max(visited, 1):]
}
