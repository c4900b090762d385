package zeoserver_test

import (
	"context"
	"iter"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// slowReads also runs the loaded hook in histories and record iterations.
type slowReads struct{ *stallStorage }

func (s slowReads) stall(oid storage.OID) {
	if f := s.loaded.Load(); f != nil {
		(*f)(oid)
	}
}

func (s slowReads) History(ctx context.Context, oid storage.OID, limit int) ([]storage.TxnInfo, error) {
	defer s.stall(oid)
	return s.Storage.History(ctx, oid, limit)
}

func (s slowReads) CurrentRecords(ctx context.Context, from storage.OID) iter.Seq2[storage.Record, error] {
	return func(yield func(storage.Record, error) bool) {
		for rec, err := range s.Storage.CurrentRecords(ctx, from) {
			if s.stall(rec.OID); !yield(rec, err) {
				return
			}
		}
	}
}

// TestRepliesAreNotOlderThanInvalidations commits after the storage has answered a call and
// before the reply is sent.
func TestRepliesAreNotOlderThanInvalidations(t *testing.T) {
	t.Parallel()
	whole := func(v zeowire.Value) zeowire.Value { return v }
	newest := func(v zeowire.Value) zeowire.Value {
		items, _ := v.Items()
		v, _ = items[0].Get("tid")
		return v
	}
	record := func(v zeowire.Value) zeowire.Value {
		items, _ := v.Items()
		return items[1]
	}
	for _, c := range []struct {
		name, method string
		exists       bool
		commits      int // one during each read
		serial       func(reply zeowire.Value) zeowire.Value
	}{
		{"getTid", "getTid", true, 1, whole},
		{"getTid of a new object", "getTid", false, 1, whole},
		{"getTid of an object that changes during every retry", "getTid", true, 17, whole},
		{"history", "history", true, 1, newest},
		{"history of a new object", "history", false, 1, newest},
		{"record_iternext", "record_iternext", true, 1, record},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			s := slowReads{newStall()}
			srv := serve(t, serving(s))
			writer, reader := srv.connect(t), srv.connect(t)
			var last storage.TID
			if c.exists {
				last = writer.commit(write{1, 0, "first"})
				reader.invalidated()
			}
			arm := func() *gate {
				g := newGate(t)
				hold := func(storage.OID) { g.pass() }
				s.loaded.Store(&hold)
				return g
			}
			g := arm()
			id := reader.begin(c.method, oid(1))
			for i := range c.commits {
				select {
				case <-g.arrived:
				case <-time.After(patience):
					t.Fatalf("there was no read number %d", i+1)
				}
				last = writer.commit(write{1, last, "next"})
				reader.invalidated()
				held := g
				if i+1 < c.commits {
					g = arm()
				}
				held.release()
			}
			reply, e := reader.wait(id)
			if e != nil {
				t.Fatalf("after the invalidation of %v: %v", last, e)
			}
			if got, _ := c.serial(reply).TID(); got != last {
				t.Errorf("the reply has tid %v after the invalidation of %v", got, last)
			}
		})
	}
}
