package zeoserver_test

import (
	"testing"

	"github.com/zeoraid/raidstorage/storage"
)

// TestLoadsShowNothingThatTheClientWasNotTold: a commit is in the storage already, and its
// invalidation is still to come. Two loads that both have a current revision of an object,
// and not the same one, are an error to the cache of ZEO's client.
func TestLoadsShowNothingThatTheClientWasNotTold(t *testing.T) {
	t.Parallel()
	eachWay(t, func(t *testing.T, s *stallStorage, srv *server) {
		writer, reader := srv.connect(t), srv.connect(t)
		first := writer.commit(write{1, 0, "one"})
		reader.invalidated()

		g := newGate(t)
		hold := func(storage.TID) { g.pass() }
		s.finished.Store(&hold)
		writer.stage(5, write{1, first, "two"}, write{2, 0, "new"})
		writer.must("vote", number(5))
		finish := writer.begin("tpc_finish", number(5))
		<-g.arrived
		for _, before := range []storage.TID{first + 1, storage.MaxTID} {
			if got, serial, end := reader.load(1, before); got != "one" || serial != first || end != 0 {
				t.Errorf("before %v: got %q of %v until %v", before, got, serial, end)
			}
		}
		if v, e := reader.call("loadBefore", oid(2), tid(storage.MaxTID)); e == nil && !v.IsNone() {
			t.Errorf("got %v of an object that the client cannot know", v)
		}
		g.release()
		v, _ := writer.wait(finish)
		second, _ := v.TID()
		if got, _ := reader.invalidated(); got != second {
			t.Fatalf("invalidated %v, not %v", got, second)
		}
		if got, serial, _ := reader.load(1, storage.MaxTID); got != "two" || serial != second {
			t.Errorf("got %q of %v", got, serial)
		}
	})
}
