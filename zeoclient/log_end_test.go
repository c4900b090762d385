package zeoclient

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// After a kill between vote and finish, ZODB's FileStorage reports a last tid that its log lacks.
// The server must still accept a transaction with that tid.
func TestServerThatReportsATruncatedTIDAcceptsIt(t *testing.T) {
	t.Parallel()
	const phantom = storage.TID(30)
	f := startFake(t)
	f.log = []fakeTxn{{tid: 10}, {tid: 20}}
	lie := func(c *fakeConn, m zeowire.Message) bool {
		if m.Name != zeowire.Register && m.Name != zeowire.LastTransaction {
			return false
		}
		c.reply(m, zeowire.TID(max(f.last(), phantom)))
		return true
	}
	f.setHook(lie)
	s := connectTo(t, f, nil)
	wantLast := func(want storage.TID) {
		t.Helper()
		if got, err := s.LastTID(bounded(t)); err != nil || got != want {
			t.Errorf("LastTID is %v, %v, want %v", got, err, want)
		}
	}
	wantLast(20)

	// After another restart, the server reports the true last tid, which is not a loss.
	f.stop()
	f.setHook(nil)
	f.listen(t)
	until(t, "reconnection", func() bool { _, err := s.LastTID(bounded(t)); return err == nil })
	wantLast(20)

	f.stop()
	f.setHook(lie)
	f.listen(t)
	until(t, "reconnection", func() bool { _, err := s.LastTID(bounded(t)); return err == nil })
	txn, err := s.Begin(bounded(t), storage.Meta{TID: phantom})
	if err != nil {
		t.Fatal(err)
	}
	if vote, err := txn.Vote(bounded(t)); err != nil || vote.Last != 20 {
		t.Fatalf("Vote returned %v, %v", vote, err)
	}
	if tid, err := txn.Finish(bounded(t)); err != nil || tid != phantom {
		t.Fatalf("Finish returned %v, %v", tid, err)
	}
	wantLast(phantom)
}
