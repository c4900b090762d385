package mirrortests

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/mirrortest"
	"github.com/zeoraid/raidstorage/memstorage"
)

// foretelling returns a world whose first two backends can pre-validate votes.
func foretelling(t *testing.T, n int) *mirrortest.World {
	w := mirrortest.NewWorld(t, n)
	for i, disk := range w.Disks[:2] {
		w.Config.Backends[i].Open = func(context.Context) (raidstorage.Storage, error) { return disk.Another(disk.Name()), nil }
	}
	return w
}

func foretells(m *raidstorage.Mirror, oid raidstorage.OID, serial raidstorage.TID) bool {
	return m.Foretell(m, []raidstorage.Plan{{OID: oid, Serial: serial}}, 10)
}

// A mirror pre-validates votes while it has enough backends and all of them support it.
func TestAMirrorForetells(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := foretelling(t, 3)
		w.Config.WriteQuorum = 2
		m := w.Start()
		tid := w.MustCommit(m, 1, "x")
		if foretells(m, 1, tid) {
			t.Error("though the third one cannot tell")
		}
		if err := m.Disable(t.Context(), "b3", "a test"); err != nil {
			t.Fatal(err)
		}
		if !foretells(m, 1, tid) || foretells(m, 1, tid-1) {
			t.Error("what can commit is not what is foretold")
		}
		if err := m.Disable(t.Context(), "b2", "a test"); err == nil && foretells(m, 1, tid) {
			t.Error("though there are too few backends")
		}
	})
}

// If a pack may rewrite the root object, writes to the root are not pre-validated: the pack could
// come between the early vote and the real one.
func TestNoWriteOfTheRootIsForetoldWherePacksMakeOne(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := foretelling(t, 3)
		w.Config.Backends[2].Role = raidstorage.RoleAsync
		w.MakeZEOLike("b3")
		m := w.Start()
		root, other := w.MustCommit(m, 0, "root"), w.MustCommit(m, 1, "x")
		synctest.Wait() // until b3 is replicating
		if foretells(m, 0, root) || !foretells(m, 1, other) {
			t.Error("all but the root is foretold")
		}
	})
}

// The membership store fails, as it does when the state directory's disk fails. A transaction that
// already has an early vote gets two seconds to commit.
func TestNothingIsForetoldWhereNoTidCanBeGiven(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := foretelling(t, 2)
		m := w.Start()
		tid := w.MustCommit(m, 1, "x")
		for range 40 {
			if !foretells(m, 1, tid) {
				t.Fatal("nothing is foretold, and nothing is wrong")
			}
			time.Sleep(time.Second) // simulated time
			tid = w.MustCommit(m, 1, "x")
		}
		w.Register.Cut()
		seconds := 0
		for ; foretells(m, 1, tid); seconds++ {
			time.Sleep(2 * time.Second) // simulated time
			var err error
			if tid, err = mirrortest.Commit(m, 1, "y"); err != nil {
				t.Fatalf("it was foretold: %v", err)
			}
		}
		time.Sleep(10 * time.Second) // simulated time
		if _, err := mirrortest.Commit(m, 1, "z"); err == nil || seconds == 0 {
			t.Errorf("a tid was given that is not reserved, or no promise outlived the register: %v, %d", err, seconds)
		}
		w.Register.Renew()
		tid = w.MustCommit(m, 1, "z")
		if !foretells(m, 1, tid) {
			t.Error("nothing is foretold any more")
		}
	})
}

// contrary is a storage that pre-validates votes, and can report false conflicts.
type contrary struct {
	*memstorage.Storage
	lies *atomic.Bool
}

func (c contrary) Foretell(_ raidstorage.Storage, plans []raidstorage.Plan, size int64) bool {
	return c.Storage.Foretell(c.Storage, plans, size)
}

func (c contrary) Begin(ctx context.Context, meta raidstorage.Meta) (raidstorage.Txn, error) {
	txn, err := c.Storage.Begin(ctx, meta)
	return contraryTxn{txn, c.lies}, err
}

type contraryTxn struct {
	raidstorage.Txn
	lies *atomic.Bool
}

func (t contraryTxn) Vote(ctx context.Context) (raidstorage.Vote, error) {
	if t.lies.Load() {
		return raidstorage.Vote{}, errors.Join(t.Abort(ctx), &raidstorage.ConflictError{OID: 2, Committed: 99})
	}
	return t.Txn.Vote(ctx)
}

// Commits are stopped because two backends contradict each other.
func TestNothingIsForetoldWhileCommitsAreStopped(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := foretelling(t, 2)
		disk, lies := w.Disks[1], new(atomic.Bool)
		w.Config.Backends[1].Open = func(context.Context) (raidstorage.Storage, error) {
			return contrary{disk.Another(disk.Name()), lies}, nil
		}
		m := w.Start()
		tid := w.MustCommit(m, 1, "x")
		if !foretells(m, 1, tid) {
			t.Fatal("nothing is foretold, and nothing is wrong")
		}
		lies.Store(true)
		_, err := mirrortest.Commit(m, 2, "y")
		mirrortest.WantErr[*raidstorage.ContradictionError](t, "the vote", err)
		if foretells(m, 1, tid) {
			t.Error("a commit is promised that cannot be")
		}
	})
}
