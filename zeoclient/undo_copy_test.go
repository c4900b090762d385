package zeoclient

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// TestACopyOfAnUndoDoesNotSendTheServerThroughItsLog: Python's server looks for the transaction whose
// data an undo repeats from the end of its file on, for each object anew, and answers nobody
// meanwhile. What is long ago is sent as data instead.
func TestACopyOfAnUndoDoesNotSendTheServerThroughItsLog(t *testing.T) {
	t.Parallel()
	f := startFake(t)
	f.log = []fakeTxn{{10, []fakeRecord{{1, []byte("old")}, {2, []byte("old")}}}}
	s := connectTo(t, f, nil)
	from := make(chan storage.TID, 10)
	f.setHook(func(_ *fakeConn, m zeowire.Message) bool {
		if m.Name == zeowire.RestoreA {
			args, _ := m.Args.Items()
			tid, _ := args[3].TID()
			from <- tid
		}
		return false
	})
	restore := func(tid storage.TID, r storage.Record) storage.TID {
		t.Helper()
		txn, err := s.Begin(bounded(t), storage.Meta{TID: tid})
		if err != nil {
			t.Fatal(err)
		}
		r.TID = tid
		if err := txn.Restore(bounded(t), r); err != nil {
			t.Fatal(err)
		}
		if _, err := txn.Vote(bounded(t)); err != nil {
			t.Fatal(err)
		}
		if _, err := txn.Finish(bounded(t)); err != nil {
			t.Fatal(err)
		}
		return <-from
	}
	restore(20, storage.Record{OID: 3, Data: []byte("new")})
	if got := restore(30, storage.Record{OID: 3, Data: []byte("new"), DataTID: 20}); got != 20 {
		t.Errorf("what was just copied is sent with %v", got)
	}
	if got := restore(40, storage.Record{OID: 1, Data: []byte("old"), DataTID: 10}); got != 0 {
		t.Errorf("what is long ago is looked for: %v", got)
	}
}
