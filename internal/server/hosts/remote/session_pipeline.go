package remote

import (
	"context"
	"fmt"
	"reflect"

	"github.com/zeoraid/raidstorage/storage"
)

// A leader on another host pipelines its commits: it sends a finish and then the next transaction
// on the same connection, without waiting. The next transaction votes as soon as the backend has
// released its commit lock, which a file does before its fsync.
//
// When that vote succeeds, the leader must be sure that the preceding finish has begun. Otherwise
// it could finish a transaction without its predecessor (rule L1). The ZEO protocol does not report
// this, so a pipelined session refuses any vote that does not follow the last finish.

// enablePipelining turns pipelining on if the backend's transactions are FinishStarters and it has
// no other writers. A backend that is a Notifier may have other writers.
func (s *session) enablePipelining(ctx context.Context) error {
	if s.Supports(reflect.TypeFor[storage.Notifier]()) {
		return nil
	}
	txn, err := s.Begin(ctx, storage.Meta{})
	if err != nil {
		if storage.Classify(err) != storage.ClassFailure { // read-only
			return nil
		}
		return err
	}
	_, s.pipelined = txn.(storage.FinishStarter)
	return txn.Abort(ctx)
}

// noteFinish records that t, which holds the commit lock, is about to finish.
func (s *session) noteFinish(t *txn) {
	if t.registered {
		s.lastFinish.Store(uint64(t.tid))
		s.rewrites.appended.Store(uint64(t.tid))
	}
}

// checkPredecessor returns an error if a pipelined vote does not follow the last finish.
func (s *session) checkPredecessor(vote storage.Vote) error {
	if before := storage.TID(s.lastFinish.Load()); s.pipelined && before != 0 && vote.Last != before {
		return fmt.Errorf("vote refused: the last transaction is %v, but the preceding finish was for %v", vote.Last, before)
	}
	return nil
}
