package raidstorage

import (
	"context"
	"errors"
	"iter"
	"testing"

	"github.com/zeoraid/raidstorage/memstorage"
)

// shortLog returns a log in which transaction 10 writes object 1, 20 and 40 write object 2, and 50 writes object 3.
func shortLog(t *testing.T, packedThrough TID) Storage {
	s := memstorage.New("log")
	t.Cleanup(func() { s.Close() })
	for _, r := range []Record{{TID: 10, OID: 1}, {TID: 20, OID: 2}, {TID: 40, OID: 2}, {TID: 50, OID: 3}} {
		r.Data = []byte("data")
		if _, err := Update(t.Context(), s, Meta{TID: r.TID}, func(txn Txn) error { return txn.Restore(t.Context(), r) }); err != nil {
			t.Fatal(err)
		}
	}
	if packedThrough > 0 {
		if err := s.Pack(t.Context(), PackOptions{Through: packedThrough}); err != nil {
			t.Fatal(err)
		}
	}
	return s
}

// oneFailedRead fails the read that follows a number of others.
type oneFailedRead struct {
	Storage
	after int
}

func (s *oneFailedRead) next() error {
	if s.after--; s.after == -1 {
		return errors.New("connection reset")
	}
	return nil
}

func (s *oneFailedRead) LoadBefore(ctx context.Context, oid OID, before TID) (Revision, error) {
	if err := s.next(); err != nil {
		return Revision{}, err
	}
	return s.Storage.LoadBefore(ctx, oid, before)
}

func (s *oneFailedRead) Iterate(ctx context.Context, from, through TID) iter.Seq2[*Transaction, error] {
	if err := s.next(); err != nil {
		return func(yield func(*Transaction, error) bool) { yield(nil, err) }
	}
	return s.Storage.Iterate(ctx, from, through)
}

// A backend that passes for complete is served, and the others are made equal to it (rule S8).
func TestOnlyAPackExcusesAMissingOrDifferentTransaction(t *testing.T) {
	t.Parallel()
	lost := func(tid, before TID, oid OID) *Landmark {
		return &Landmark{TID: tid, Before: before, OIDs: []OID{oid}, Digest: "other"}
	}
	for name, c := range map[string]struct {
		packed     TID
		record     membership
		closedAt   TID
		isComplete bool
	}{
		"it differs":                             {0, membership{Last: lost(20, 10, 2)}, 0, false},
		"it differs, after the last pack":        {10, membership{Last: lost(20, 10, 2)}, 0, false},
		"it differs, and was packed":             {40, membership{Last: lost(40, 20, 2)}, 0, true},
		"it differs, after a pack of the mirror": {0, membership{Last: lost(40, 20, 2), PackHorizon: 40}, 0, true},

		"a later revision has replaced it": {40, membership{Last: lost(20, 10, 2), First: &Landmark{TID: 10}}, 0, true},
		"an earlier revision is current":   {40, membership{Last: lost(30, 20, 1)}, 0, false},
		"the log begins too early":         {40, membership{Last: lost(20, 10, 2), First: &Landmark{TID: 15}}, 0, false},
		"a forced start discarded the log": {40, membership{Last: lost(20, 10, 2), GivenUp: &Tail{20, 45}}, 0, false},
		"the log follows a forced start":   {40, membership{Last: lost(20, 10, 2), GivenUp: &Tail{20, 30}}, 0, true},

		"it was garbage":                     {10, membership{Last: lost(15, 10, 9)}, 0, true},
		"its object remains":                 {10, membership{Last: lost(15, 10, 1)}, 0, false},
		"its predecessor is not packed":      {10, membership{Last: lost(30, 20, 9)}, 0, false},
		"only the mirror has packed the log": {10, membership{Last: lost(15, 10, 9), PackHorizon: 10}, 0, false},

		"it ends with the clean shutdown":    {0, membership{}, 50, true},
		"it ends before the clean shutdown":  {0, membership{}, 60, false},
		"the last transactions were garbage": {50, membership{}, 60, true},
	} {
		isComplete := func(s Storage) bool {
			reason, err := c.record.lacks(t.Context(), s, c.record.Last)
			if reason == "" && err == nil {
				reason, err = c.record.endsEarly(t.Context(), s, 50, c.closedAt)
			}
			return reason == "" && err == nil
		}
		log := shortLog(t, c.packed)
		if got := isComplete(log); got != c.isComplete {
			t.Errorf("%s: the backend counts as complete: %v", name, got)
		}
		for reads := 0; ; reads++ {
			s := &oneFailedRead{log, reads}
			if got := isComplete(s); s.after >= 0 {
				break
			} else if got {
				t.Errorf("%s: the backend counts as complete although read %d has failed", name, reads)
			}
		}
	}
}
