package mirrortests

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// The vote completes after Close has already looked for voted transactions.
func TestCloseDuringAVoteAbortsIt(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		b1 := w.Backend("b1")
		votes := count(b1, storagetest.CallVote)
		b1.Inject(storagetest.Fault{Call: storagetest.CallVote, Kind: storagetest.Observe, Delay: time.Second, Times: 1})
		txn := begin(t, m, raidstorage.Meta{}, 1, 0)
		voted := make(chan error, 1)
		go func() { _, err := txn.Vote(t.Context()); voted <- err }()
		if err := b1.WaitFor(t.Context(), storagetest.CallVote, votes+1); err != nil {
			t.Fatal(err)
		}
		closed := make(chan error, 1)
		go func() { closed <- m.Close() }()
		if err := <-voted; !errors.Is(err, raidstorage.ErrClosed) {
			t.Errorf("Vote: got %v, want ErrClosed", err)
		}
		select {
		case err := <-closed:
			if err != nil {
				t.Errorf("Close: %v", err)
			}
		case <-time.After(time.Hour): // simulated time
			t.Error("Close waits for an abandoned transaction")
			txn.Abort(t.Context())
			<-closed
		}
		for i := range 2 {
			w.MustCommit(w.Disks[i].Another("after"), 2, "the commit lock is free")
		}
	})
}

// The opener ignores its context, as on a dead network mount.
func TestCloseDoesNotWaitForAnOpenerThatHangs(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		const openTimeout = 12 * time.Second
		w.Config.Timeouts.Open = openTimeout
		m := w.Start()
		w.MustCommit(m, 1, "x")
		if err := m.Close(); err != nil {
			t.Fatal(err)
		}
		goOn := make(chan struct{})
		w.Config.Backends[1].Open = func(context.Context) (raidstorage.Storage, error) {
			<-goOn
			return nil, mirrorfixture.ErrDown
		}
		start := time.Now()
		m = w.Start()
		if took := time.Since(start); took > openTimeout {
			t.Errorf("Open took %v, more than one deadline", took)
		}
		mirrorfixture.WantData(t, m, 1, "x")
		closed := make(chan error, 1)
		start = time.Now()
		go func() { closed <- m.Close() }()
		select {
		case err := <-closed:
			if !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("Close: got %v, want DeadlineExceeded for the hung call", err)
			}
			if took := time.Since(start); took > 2*openTimeout {
				t.Errorf("Close took %v, more than two deadlines", took)
			}
			close(goOn)
		case <-time.After(time.Hour): // simulated time
			t.Error("Close waits for the opener")
			close(goOn)
			<-closed
		}
	})
}

// wantCloseReportsHungBackend closes m while its backend f hangs, checks the error, and releases
// f.
func wantCloseReportsHungBackend(t *testing.T, m *raidstorage.Mirror, f *storagetest.FaultyStorage, limit time.Duration) {
	t.Helper()
	start := time.Now()
	closed := make(chan error, 1)
	go func() { closed <- m.Close() }()
	select {
	case err := <-closed:
		if !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Close: got %v, want DeadlineExceeded for the hung backend", err)
		}
		if took := time.Since(start); took > limit {
			t.Errorf("Close took %v, more than %v", took, limit)
		}
		f.Release()
	case <-time.After(time.Hour): // simulated time
		t.Error("Close waits for a backend that hangs")
		f.Release()
		<-closed
	}
}

// If the mirror closes while a change updates the record, it also closes the removed storages,
// although their supervisors have exited.
func TestCloseDuringAChangeClosesRemovedBackends(t *testing.T) {
	changing(t, 3, 1, func(t *testing.T, w *world, m *raidstorage.Mirror) {
		removed, replaced := w.Backend("b2"), w.Backend("b3")
		closed := make(chan error, 1)
		w.Register.On(func(next raidstorage.Membership) mirrorfixture.RegisterFault {
			if strings.HasPrefix(next.Reason, "change: ") {
				go func() { closed <- m.Close() }()
				<-time.After(time.Second) // simulated time; Close waits for the commit slot
			}
			return mirrorfixture.RegisterWorks
		})
		c := w.Only(m, "b1", "b3")
		c.Backends[1].Open = w.All[3].Open
		c.WriteQuorum, c.StartQuorum = 1, 1
		if err := m.Change(t.Context(), c); !errors.Is(err, raidstorage.ErrClosed) {
			t.Errorf("Change: %v", err)
		}
		if err := <-closed; err != nil {
			t.Error(err)
		}
		for _, s := range []*storagetest.FaultyStorage{removed, replaced} {
			if _, err := s.LastTID(t.Context()); !errors.Is(err, raidstorage.ErrClosed) {
				t.Errorf("a storage was left open: %v", err)
			}
		}
	})
}

// The caller of a second, concurrent Close may reopen the mirror or exit as soon as it returns.
func TestASecondCloseWaitsForTheFirst(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		b2 := w.Backend("b2")
		b2.Inject(storagetest.Fault{Call: storagetest.CallClose, Kind: storagetest.HangHard})
		closed := make(chan error, 2)
		go func() { closed <- m.Close() }()
		synctest.Wait()
		go func() { closed <- m.Close() }()
		synctest.Wait()
		if n := len(closed); n > 0 {
			t.Errorf("%d calls of Close have returned while a storage is being closed", n)
		}
		b2.Release()
		for range 2 {
			if err := <-closed; err != nil {
				t.Error(err)
			}
		}
	})
}
