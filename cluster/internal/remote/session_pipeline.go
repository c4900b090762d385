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

// overlapWord is what a host adds when it lends a member so.
const overlapWord = "FinishStarter"

// overlap has the view refuse votes that do not follow the last finish, if commits can overlap:
// the member's transactions can be started to finish, and nobody else commits to it, as far as it
// knows.
func (v *view) overlap(ctx context.Context) error {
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
	_, v.overlaps = txn.(raidstorage.FinishStarter)
	return txn.Abort(ctx)
}

// finishing notes that a transaction, which has the commit lock, is going to finish.
func (v *view) finishing(t *txn) {
	if t.known {
		v.finished.Store(uint64(t.tid))
	}
}

// follows returns why a vote is refused, nil if it is not.
func (v *view) follows(vote raidstorage.Vote) error {
	if before := raidstorage.TID(v.finished.Load()); v.overlaps && before != 0 && vote.Last != before {
		return fmt.Errorf("vote refused: the last transaction is %v, but the preceding finish was for %v", vote.Last, before)
	}
	return nil
}
