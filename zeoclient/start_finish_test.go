package zeoclient

import (
	"context"
	"errors"
	"sync"
	"testing"

	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// startOn votes on a transaction and starts its finish.
func startOn(t *testing.T, s *Storage, tid storage.TID) (func(context.Context) error, storage.Vote) {
	t.Helper()
	txn, vote, err := restoring(t, s, tid)
	if err != nil {
		t.Fatalf("the vote on %v: %v", tid, err)
	}
	wait, err := txn.(storage.FinishStarter).StartFinish(bounded(t))
	if err != nil {
		t.Fatalf("the finish of %v: %v", tid, err)
	}
	return wait, vote
}

// overlapping opens a storage whose commits overlap.
func overlapping(o *Options) { o.Overlap = true }

// TestVotesDoNotWaitForStartedFinishes: the server answers no finish before all have voted. Nobody
// asks for the last transaction but the first.
func TestVotesDoNotWaitForStartedFinishes(t *testing.T) {
	t.Parallel()
	f := startFake(t)
	var mu sync.Mutex // guards held
	var held []func()
	f.setHook(func(c *fakeConn, m zeowire.Message) bool {
		if m.Name != zeowire.TPCFinish {
			return false
		}
		mu.Lock()
		defer mu.Unlock()
		txn := c.txn
		held = append(held, func() {
			c.f.mu.Lock()
			c.f.log = append(c.f.log, txn)
			c.f.mu.Unlock()
			c.reply(m, zeowire.TID(txn.tid))
		})
		return true
	})
	s := connectTo(t, f, overlapping)
	asked := f.count(zeowire.LastTransaction)
	var waits []func(context.Context) error
	for tid := storage.TID(10); tid <= 50; tid += 10 {
		wait, vote := startOn(t, s, tid)
		if vote.Last != tid-10 {
			t.Errorf("%v votes after %v", tid, vote.Last)
		}
		waits = append(waits, wait)
	}
	if n := f.count(zeowire.LastTransaction) - asked; n != 1 {
		t.Errorf("the last transaction was asked for %d times", n)
	}
	if _, _, err := restoring(t, s, 45); !isOrder(err) {
		t.Errorf("an earlier one: %v", err)
	}
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if err := waits[0](ended); !errors.Is(err, context.Canceled) {
		t.Errorf("who gives up gets %v", err)
	}
	mu.Lock()
	for _, answer := range held {
		answer()
	}
	mu.Unlock()
	for i := len(waits) - 1; i > 0; i-- {
		if err := waits[i](bounded(t)); err != nil {
			t.Errorf("finish %d: %v", i, err)
		}
	}
	if last, err := s.LastTID(bounded(t)); last != 50 || err != nil {
		t.Errorf("LastTID: %v, %v", last, err)
	}
}

func isOrder(err error) bool {
	_, ok := errors.AsType[*storage.TIDOrderError](err)
	return ok
}

// TestNothingIsCommittedAfterAStartedFinishThatFailed, over whatever connection, until the storage
// is opened again. One that was answered before the connection ended has not failed.
func TestNothingIsCommittedAfterAStartedFinishThatFailed(t *testing.T) {
	t.Parallel()
	for name, answer := range map[string]func(*fakeConn, zeowire.Message){
		"an exception": func(c *fakeConn, m zeowire.Message) { c.raise(m, zeowire.ValueError("no")) },
		"no tid":       func(c *fakeConn, m zeowire.Message) { c.reply(m, zeowire.None()) },
		"no answer":    func(c *fakeConn, _ zeowire.Message) { _ = c.nc.Close() },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := startFake(t)
			s := connectTo(t, f, overlapping)
			wait, _ := startOn(t, s, 10)
			if err := wait(bounded(t)); err != nil {
				t.Fatal(err)
			}
			f.cut()
			for { // it notices
				if _, err := s.LastTID(bounded(t)); err == nil {
					break
				}
			}
			f.setHook(func(c *fakeConn, m zeowire.Message) bool {
				if m.Name == zeowire.TPCFinish {
					answer(c, m)
				}
				return m.Name == zeowire.TPCFinish
			})
			wait, vote := startOn(t, s, 20)
			if vote.Last != 10 {
				t.Errorf("after another connection the vote is after %v", vote.Last)
			}
			if err := wait(bounded(t)); err == nil {
				t.Error("nobody says that the finish failed")
			}
			f.setHook(nil)
			for tid := storage.TID(30); tid < 60; tid += 10 {
				if _, _, err := restoring(t, s, tid); err == nil {
					t.Errorf("%v may finish", tid)
				}
			}
			if _, err := s.LastTID(bounded(t)); err != nil {
				t.Errorf("reading: %v", err)
			}
			if n := f.count(zeowire.TPCFinish); n != 2 {
				t.Errorf("%d finishes were sent", n)
			}
		})
	}
}
