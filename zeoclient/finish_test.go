package zeoclient

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// restoring votes on a copy of a transaction.
func restoring(t *testing.T, s *Storage, tid storage.TID) (storage.FinishSender, storage.Vote, error) {
	t.Helper()
	txn, err := s.Begin(bounded(t), storage.Meta{TID: tid})
	if err != nil {
		t.Fatal(err)
	}
	if err := txn.Restore(bounded(t), storage.Record{OID: storage.OID(tid), TID: tid, Data: []byte("data")}); err != nil {
		t.Fatal(err)
	}
	vote, err := txn.Vote(bounded(t))
	return txn.(storage.FinishSender), vote, err
}

// The server answers a finish only after the next vote has arrived. That vote must be sent without
// waiting for the reply, but must return after it.
func TestNextVoteIsPipelinedBehindAFinish(t *testing.T) {
	t.Parallel()
	f := startFake(t)
	var mu sync.Mutex // guards order and finish
	var order []string
	var finish *zeowire.Message
	f.setHook(func(c *fakeConn, m zeowire.Message) bool {
		mu.Lock()
		defer mu.Unlock()
		switch m.Name {
		case zeowire.TPCBegin, zeowire.TPCAbort:
			order = append(order, m.Name)
		case zeowire.TPCFinish:
			order = append(order, m.Name)
			if finish == nil {
				finish = &m
				c.f.mu.Lock()
				c.f.log = append(c.f.log, c.txn)
				c.f.mu.Unlock()
				return true // it is answered below
			}
		case zeowire.Vote:
			order = append(order, m.Name)
			if finish != nil && len(order) > 5 {
				c.reply(*finish, zeowire.TID(10))
			}
		}
		return false
	})
	s := connectTo(t, f, nil)
	first, _, err := restoring(t, s, 10)
	if err != nil {
		t.Fatal(err)
	}
	wait, err := first.SendFinish(bounded(t))
	if err != nil {
		t.Fatal(err)
	}
	second, vote, err := restoring(t, s, 20)
	if err != nil || vote.Last != 10 {
		t.Fatalf("the second vote: %v, last %v", err, vote.Last)
	}
	if err := wait(bounded(t)); err != nil {
		t.Errorf("the first finish: %v", err)
	}
	if tid, err := second.Finish(bounded(t)); tid != 20 || err != nil {
		t.Errorf("the second finish: %v, %v", tid, err)
	}
	mu.Lock()
	asked := slices.Clone(order)
	mu.Unlock()
	want := []string{zeowire.TPCBegin, zeowire.Vote, zeowire.TPCFinish, zeowire.TPCAbort, zeowire.TPCBegin, zeowire.Vote, zeowire.TPCFinish}
	if !slices.Equal(asked, want) {
		t.Errorf("the server was asked %v, want %v", asked, want)
	}
	if last, err := s.LastTID(bounded(t)); last != 20 || err != nil {
		t.Errorf("LastTID: %v, %v", last, err)
	}
	third, _, err := restoring(t, s, 30)
	if err != nil {
		t.Fatal(err)
	}
	if wait, err = third.SendFinish(bounded(t)); err != nil || wait(bounded(t)) != nil {
		t.Fatalf("the third finish: %v", err)
	}
	if s.pending == nil || s.pending.k.decode != nil {
		t.Error("the data of a finish that was answered is kept")
	}
}

// The server rejects a finish that was sent. The next vote must fail regardless of its reply, and
// the connection must close.
func TestFailedFinishFailsThePipelinedVote(t *testing.T) {
	t.Parallel()
	for name, answer := range map[string]func(*fakeConn, zeowire.Message){
		"an exception": func(c *fakeConn, m zeowire.Message) { c.raise(m, zeowire.ValueError("no")) },
		"no tid":       func(c *fakeConn, m zeowire.Message) { c.reply(m, zeowire.None()) },
		"another tid":  func(c *fakeConn, m zeowire.Message) { c.reply(m, zeowire.TID(11)) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := startFake(t)
			f.setHook(func(c *fakeConn, m zeowire.Message) bool {
				if m.Name == zeowire.TPCFinish {
					answer(c, m)
				}
				return m.Name == zeowire.TPCFinish
			})
			s := connectTo(t, f, nil)
			first, _, err := restoring(t, s, 10)
			if err != nil {
				t.Fatal(err)
			}
			wait, err := first.SendFinish(bounded(t))
			if err != nil {
				t.Fatal(err)
			}
			if _, _, err := restoring(t, s, 20); err == nil {
				t.Error("the vote behind it succeeded")
			}
			if err := wait(bounded(t)); err == nil {
				t.Error("waiting for the failed finish returned no error")
			}
			if n := f.count(zeowire.TPCFinish); n != 1 {
				t.Errorf("%d finishes were sent", n)
			}
			if _, _, err := restoring(t, s, 30); err != nil { // over a new connection
				t.Errorf("the vote after that: %v", err)
			}
		})
	}
}

// The connection is lost before the next vote, which uses a new one. That vote must fail, because
// the finish may have failed.
func TestTheVoteAfterALostFinishFails(t *testing.T) {
	t.Parallel()
	f := startFake(t)
	f.setHook(func(_ *fakeConn, m zeowire.Message) bool { return m.Name == zeowire.TPCFinish })
	s := connectTo(t, f, nil)
	first, _, err := restoring(t, s, 10)
	if err != nil {
		t.Fatal(err)
	}
	wait, err := first.SendFinish(bounded(t))
	if err != nil {
		t.Fatal(err)
	}
	f.cut()
	if err := wait(bounded(t)); err == nil {
		t.Error("waiting for the lost finish returned no error")
	}
	if _, _, err := restoring(t, s, 20); err == nil {
		t.Error("the vote behind it succeeded")
	}
	if _, vote, err := restoring(t, s, 30); err != nil || vote.Last != 0 {
		t.Errorf("the vote after that: %v, last %v", err, vote.Last)
	}
}

// A vote that fails by itself has not waited for the previous finish, so the next vote must.
func TestVoteAfterAFailedVoteAwaitsThePendingFinish(t *testing.T) {
	t.Parallel()
	f := startFake(t)
	var mu sync.Mutex // guards finish and votes
	var finish *zeowire.Message
	votes := 0
	f.setHook(func(c *fakeConn, m zeowire.Message) bool {
		mu.Lock()
		defer mu.Unlock()
		switch m.Name {
		case zeowire.TPCFinish:
			finish = &m
			return true // it is answered below
		case zeowire.Vote:
			switch votes++; votes {
			case 2:
				c.raise(m, zeowire.ValueError("not this one"))
				return true
			case 3:
				c.raise(*finish, zeowire.ValueError("the disk is full"))
			}
		}
		return false
	})
	s := connectTo(t, f, nil)
	first, _, err := restoring(t, s, 10)
	if err != nil {
		t.Fatal(err)
	}
	wait, err := first.SendFinish(bounded(t))
	if err != nil {
		t.Fatal(err)
	}
	if _, _, err := restoring(t, s, 20); err == nil {
		t.Fatal("the second vote was to be refused")
	}
	if _, _, err := restoring(t, s, 30); err == nil {
		t.Error("the third vote succeeded, and the finish before it had failed")
	}
	if err := wait(bounded(t)); err == nil {
		t.Error("waiting for the failed finish returned no error")
	}
}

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

// overlapping enables overlapping commits.
func overlapping(o *Options) { o.Overlap = true }

// The server answers no finish until all transactions have voted. Only the first one requests the
// last tid.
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
		t.Errorf("the canceled wait returned %v, want context.Canceled", err)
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

// After a failed finish, no connection commits until the storage is reopened. A finish that was
// answered before the disconnect has not failed.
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
			for { // until the client notices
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
				t.Error("waiting for the failed finish returned no error")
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
