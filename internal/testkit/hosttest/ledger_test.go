package hosttest

import (
	"context"
	"errors"
	"iter"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
)

// host serves a database with faults.
type host struct {
	storage.Storage
	down     atomic.Bool
	opens    atomic.Int64
	emptyLog bool
	alter    func(*storage.Revision) error // the result of each load
}

func (h *host) open(context.Context, string) (storage.Storage, error) {
	h.opens.Add(1)
	return h, nil
}

func (h *host) Close() error { return nil }

func (h *host) NewOIDs(ctx context.Context, n int) ([]storage.OID, error) {
	if h.down.Load() {
		return nil, errors.New("down")
	}
	return h.Storage.NewOIDs(ctx, n)
}

func (h *host) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	revision, err := h.Storage.LoadBefore(ctx, oid, before)
	if err == nil && h.alter != nil {
		err = h.alter(&revision)
	}
	return revision, err
}

func (h *host) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	if h.emptyLog {
		through = 0
	}
	return h.Storage.Iterate(ctx, from, through)
}

func staleSerial(r *storage.Revision) error { r.Serial--; return nil }

func TestAuditFindsEachKindOfLoss(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l, intact := NewLedger(t), &host{Storage: memstorage.New("1")}
		l.Start(ClientOptions{Open: intact.open})
		time.Sleep(3*CommitInterval + time.Millisecond)
		if err := l.Audit(t.Context(), intact.open); err != nil {
			t.Fatal(err)
		}
		for name, h := range map[string]*host{
			"an empty database": {Storage: memstorage.New("1")},
			"an empty log":      {Storage: intact, emptyLog: true},
			"another serial":    {Storage: intact, alter: staleSerial},
			"other data":        {Storage: intact, alter: func(r *storage.Revision) error { r.Data = nil; return nil }},
			"a lost object":     {Storage: intact, alter: func(*storage.Revision) error { return &storage.NotFoundError{} }},
		} {
			if missing, err := Missing(t.Context(), h.open, l.Commits()); len(missing) != 3 || err != nil || l.Audit(t.Context(), h.open) == nil {
				t.Errorf("%s: %d commits are missing, want 3 and a failed audit; error: %v", name, len(missing), err)
			}
		}
	})
}

// countingTest counts failures instead of reporting them.
type countingTest struct {
	testing.TB
	failures atomic.Int64
}

func (t *countingTest) Errorf(string, ...any) { t.failures.Add(1) }

func TestStaleReadAfterACommitFailsTheTest(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		counting, h := &countingTest{TB: t}, &host{Storage: memstorage.New("1"), alter: staleSerial}
		NewLedger(counting).Start(ClientOptions{Open: h.open})
		time.Sleep(CommitInterval + time.Millisecond)
		if n := counting.failures.Load(); n != 1 {
			t.Errorf("got %d failures, want 1", n)
		}
	})
}

func TestClientsMeasureAnOutageAndObeyAPause(t *testing.T) {
	t.Parallel()
	for _, reopen := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			const outage = 10 * time.Second
			l, h, began := NewLedger(t), &host{Storage: memstorage.New("1")}, time.Now()
			h.down.Store(true)
			c := l.Start(ClientOptions{Open: h.open, Reopen: reopen})
			time.Sleep(outage + time.Millisecond)
			if c.CommittedSince(began) == nil || (h.opens.Load() > 1) != reopen {
				t.Errorf("Reopen %t: %d commits and %d opens during an outage", reopen, len(l.Commits()), h.opens.Load())
			}
			h.down.Store(false)
			time.Sleep(outage)
			if err, pause := c.CommittedSince(began), c.LongestPause(began); err != nil || pause < outage || pause > outage+2*CommitInterval {
				t.Errorf("Reopen %t: the longest pause is %v, want about %v; error: %v", reopen, pause, outage, err)
			}

			resume, paused := l.Pause(), time.Now()
			time.Sleep(outage)
			if c.CommittedSince(paused) == nil {
				t.Error("a paused client commits")
			}
			resume()
			time.Sleep(CommitInterval)
			if err := c.CommittedSince(paused); err != nil {
				t.Error(err)
			}
		})
	}
}
