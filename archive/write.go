package archive

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
)

func (s *session) lockLog(ctx context.Context) (unlock func(), err error) {
	select {
	case s.writing <- struct{}{}:
		return func() { <-s.writing }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// flush archives the transactions that the source has committed so far. It returns errDiverged if
// the source's log no longer continues the run.
func (s *session) flush(ctx context.Context) error {
	started := time.Now()
	last, err := s.source.Storage.LastTID(ctx)
	if err = cmp.Or(s.checkGeneration(), err); err != nil {
		return err
	}
	if last != s.seen {
		unlock, err := s.lockLog(ctx)
		if err != nil {
			return err
		}
		defer unlock()
		s.state.behind(started)
		if err := s.writeLog(ctx, last); err != nil {
			return err
		}
		s.seen = last
	}
	s.state.caughtUp()
	return nil
}

func (s *session) writeLog(ctx context.Context, last storage.TID) error {
	after := s.position()
	if found, _, err := compare.FirstFrom(ctx, s.source.Storage, after, after); err != nil {
		return err
	} else if found != after || last < after {
		return fmt.Errorf("%w: transaction %v is no longer in the log", errDiverged, after)
	}
	var c *copier
	defer func() { c.close() }()
	commit := func() error {
		seg, err := c.commit(func() (segment, error) { return s.appendLog(ctx, c.builder) })
		if err == nil {
			s.archived.Store(uint64(seg.through))
			s.state.advanced(seg.through, c.lost)
			c.close()
			c = nil
		}
		return err
	}
	for txn, err := range verifiedLog(ctx, s.source.Storage, after+1, last) {
		if err != nil {
			return err
		}
		if txn.Status == storage.StatusPacked || txn.TID <= after { // rule B5
			return fmt.Errorf("%w: transaction %v was packed before it was archived, or is out of order", errDiverged, txn.TID)
		}
		after = txn.TID
		if c == nil {
			s.state.waiting(txn.TID)
			if c, err = s.newCopier(ctx, s.overtaken); err != nil {
				return err
			}
		}
		if err = c.add(ctx, txn); err == nil && c.full() {
			err = commit()
		}
		if err != nil {
			return err
		}
	}
	if c == nil {
		return nil
	}
	return commit()
}

// overtaken fails if a pack may have removed the blob of r. An iterator can keep reading the file
// that a pack has replaced, so the transaction's status does not show it.
func (s *session) overtaken(ctx context.Context, r storage.Record) (bool, error) {
	_, packed, err := compare.FirstFrom(ctx, s.source.Storage, r.TID, storage.MaxTID)
	if err == nil && packed {
		err = fmt.Errorf("%w: the blob of object %v was packed before it was archived", errDiverged, r.OID)
	}
	return false, err
}

// packHorizon follows the last packed transaction of a source.
type packHorizon struct {
	source storage.Storage
	tid    storage.TID
}

// update notices a pack. Finding the horizon scans the log, so that is repeated only after another one.
func (h *packHorizon) update(ctx context.Context) error {
	_, moved, err := compare.FirstFrom(ctx, h.source, h.tid+1, storage.MaxTID)
	if moved {
		h.tid, err = compare.PackHorizon(ctx, h.source)
	}
	return err
}

// packedAway reports whether a pack has removed a record since the iterator was opened.
func (h *packHorizon) packedAway(ctx context.Context, r storage.Record) (bool, error) {
	if err := h.update(ctx); err != nil {
		return false, err
	}
	return compare.Superseded(ctx, h.source, r.OID, r.TID, h.tid)
}
