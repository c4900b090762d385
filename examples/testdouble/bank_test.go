package testdouble

import (
	"fmt"
	"math"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

const (
	alice raidstorage.OID = 1
	bob   raidstorage.OID = 2
)

// bank is the test double: an in-memory mirror with 100 on each account.
type bank struct{ *storagetest.Mirror }

func newBank(t *testing.T, backends ...string) *bank {
	t.Helper()
	b := &bank{storagetest.NewMirror(t, backends...)}
	b.put(t, alice, 100)
	b.put(t, bob, 100)
	return b
}

// put sets an account.
func (b *bank) put(t *testing.T, account raidstorage.OID, balance uint64) {
	t.Helper()
	storagetest.Commit(t, b, map[raidstorage.OID]string{account: string(encode(balance))})
}

// want checks the accounts.
func (b *bank) want(t *testing.T, wantAlice, wantBob uint64) {
	t.Helper()
	for account, want := range map[raidstorage.OID]uint64{alice: wantAlice, bob: wantBob} {
		if got, err := Balance(t.Context(), b, account); err != nil || got != want {
			t.Errorf("account %v has %d, %v; want %d", account, got, err, want)
		}
	}
}

func TestTransfer(t *testing.T) {
	t.Parallel()
	b := newBank(t, "a", "b")
	if err := Transfer(t.Context(), b, alice, bob, 30); err != nil {
		t.Fatal(err)
	}
	b.want(t, 70, 130)
	if err := Transfer(t.Context(), b, alice, bob, 71); err == nil {
		t.Error("more was transferred than there was")
	}
	b.want(t, 70, 130)
}

// TestABackendFails checks that the failure of any call to one backend is invisible to a transfer.
func TestABackendFails(t *testing.T) {
	t.Parallel()
	for _, call := range []storagetest.Call{storagetest.CallLoad, storagetest.CallBegin, storagetest.CallStore,
		storagetest.CallVote, storagetest.CallFinish} {
		for _, kind := range []storagetest.Kind{storagetest.Fail, storagetest.LoseReply, storagetest.Disconnect} {
			t.Run(fmt.Sprintf("%v %s", kind, call), func(t *testing.T) {
				t.Parallel()
				b := newBank(t, "a", "b")
				faulty := b.Backend("a")
				faulty.Inject(storagetest.Fault{Call: call, Kind: kind, Times: 1})
				if err := Transfer(t.Context(), b, alice, bob, 30); err != nil {
					t.Fatal(err)
				}
				if faulty.Fired() == 0 {
					t.Errorf("no such call was made")
				}
				b.want(t, 70, 130)
			})
		}
	}
}

// TestTransferIsRetriedAfterAConflict uses the hook of a fault to commit during the transfer's read, so
// that the transfer is retried after a conflict.
func TestTransferIsRetriedAfterAConflict(t *testing.T) {
	t.Parallel()
	b := newBank(t, "a")
	faulty := b.Backend("a")
	faulty.Inject(storagetest.Fault{Call: storagetest.CallLoad, Kind: storagetest.Observe, Times: 1,
		Hook: func() { b.put(t, alice, 50) }})
	if err := Transfer(t.Context(), b, alice, bob, 30); err != nil {
		t.Fatal(err)
	}
	b.want(t, 20, 130)
	var conflicts int
	for _, c := range faulty.Calls() {
		if c.Call == storagetest.CallVote && c.Err != nil {
			conflicts++
		}
	}
	if conflicts != 1 {
		t.Errorf("%d votes met a conflict, want 1", conflicts)
	}
}

// TestAllRepliesAreLost checks that a transfer is not repeated if both backends commit it and
// neither reply arrives.
func TestAllRepliesAreLost(t *testing.T) {
	t.Parallel()
	b := newBank(t, "a", "b")
	fault := storagetest.Fault{Call: storagetest.CallFinish, Kind: storagetest.LoseReply, Times: 1}
	b.Backend("a").Inject(fault)
	b.Backend("b").Inject(fault)
	if err := Transfer(t.Context(), b, alice, bob, 30); err != nil {
		t.Fatal(err)
	}
	b.want(t, 70, 130)
}

// TestNoBackendFinishes checks that a transfer fails without effect if both backends keep failing
// at the last step.
func TestNoBackendFinishes(t *testing.T) {
	t.Parallel()
	b := newBank(t, "a", "b")
	b.Backend("a").Inject(storagetest.Fault{Call: storagetest.CallFinish})
	b.Backend("b").Inject(storagetest.Fault{Call: storagetest.CallFinish})
	if err := Transfer(t.Context(), b, alice, bob, 30); err == nil {
		t.Error("a transfer that cannot have happened succeeded")
	}
	b.Heal("a")
	b.Heal("b")
	if err := b.WaitFor(t.Context(), raidstorage.Optimal); err != nil {
		t.Fatal(err)
	}
	b.want(t, 100, 100)
}

// TestNoTransferMakesMoney tries a transfer to the same account, and an amount that would overflow.
func TestNoTransferMakesMoney(t *testing.T) {
	t.Parallel()
	b := newBank(t, "a")
	if err := Transfer(t.Context(), b, alice, alice, 30); err != nil {
		t.Error(err)
	}
	b.want(t, 100, 100)
	if err := Transfer(t.Context(), b, alice, bob, math.MaxUint64-29); err == nil {
		t.Error("more was transferred than there was")
	}
	b.want(t, 100, 100)
}
