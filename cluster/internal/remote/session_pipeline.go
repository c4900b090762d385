package remote

import (
	"context"
	"fmt"
	"reflect"

	"github.com/zeoraid/raidstorage"
)

// How commits of a leader on another host overlap. It sends a finish, and the next transaction
// behind it, on the one connection that it has. The server has the next one vote as soon as the
// member has freed its commit lock, which a file does before it waits for the disk. So the leader
// learns that a vote succeeded, and has to be sure that the finish before it was begun: else it
// would finish a transaction without the one that it is based on (L1). ZEO's protocol does not
// tell him. So a view that is lent so refuses a vote that follows anything else.

// capPipelining is what a host adds when it lends a member so.
const capPipelining = "FinishStarter"

// enablePipelining has the view refuse votes that do not follow the last finish, if commits can overlap:
// the member's transactions can be started to finish, and nobody else commits to it, as far as it
// knows.
func (v *session) enablePipelining(ctx context.Context) error {
	if v.Supports(reflect.TypeFor[raidstorage.Notifier]()) {
		return nil
	}
	txn, err := v.Begin(ctx, raidstorage.Meta{})
	if err != nil {
		if raidstorage.Classify(err) != raidstorage.ClassFailure { // it is read-only
			return nil
		}
		return err
	}
	_, v.pipelined = txn.(raidstorage.FinishStarter)
	return txn.Abort(ctx)
}

// noteFinish notes that a transaction, which has the commit lock, is going to finish.
func (v *session) noteFinish(t *txn) {
	if t.registered {
		v.lastFinish.Store(uint64(t.tid))
	}
}

// checkPredecessor returns why a vote is refused, nil if it is not.
func (v *session) checkPredecessor(vote raidstorage.Vote) error {
	if before := raidstorage.TID(v.lastFinish.Load()); v.pipelined && before != 0 && vote.Last != before {
		return fmt.Errorf("vote refused: the last transaction is %v, but the preceding finish was for %v", vote.Last, before)
	}
	return nil
}
