package zeoclient

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// Python's FileStorage lets a transaction's extension override the undo log's own keys, with values
// of any type.
func TestExtensionMayOverrideUndoLogKeys(t *testing.T) {
	t.Parallel()
	f := startFake(t)
	s := connectTo(t, f, nil)
	entry := func(id, user, description, size zeowire.Value) zeowire.Value {
		return zeowire.Dict(zeowire.Entry("id", id), zeowire.Entry("time", zeowire.Text("late")), zeowire.Entry("user_name", user),
			zeowire.Entry("description", description), zeowire.Entry("size", size))
	}
	id, text := zeowire.UndoID(7), zeowire.Text("text")
	f.setHook(func(c *fakeConn, m zeowire.Message) bool {
		if m.Name == zeowire.UndoLog {
			c.reply(m, zeowire.List(entry(id, zeowire.Int(1), zeowire.Int(2), text), entry(text, text, text, zeowire.Int(3)), entry(id, text, text, zeowire.Int(3))))
		}
		return m.Name == zeowire.UndoLog
	})
	log, err := s.UndoLog(bounded(t), 0, 3, nil)
	if err != nil {
		t.Fatal(err)
	}
	for i := range log {
		log[i].Extension, log[i].Status = nil, 0
	}
	u := []byte("text")
	want := []storage.TxnInfo{
		{Meta: storage.Meta{TID: 7, User: []byte{}, Description: []byte{}}}, {Meta: storage.Meta{User: u, Description: u}, Size: 3}, {Meta: storage.Meta{TID: 7, User: u, Description: u}, Size: 3},
	}
	if diff := cmp.Diff(want, log); diff != "" {
		t.Errorf("the undo log is another one (-want +got):\n%s", diff)
	}
	if err := s.Check(bounded(t)); err != nil {
		t.Errorf("the connection was lost: %v", err)
	}
}

// For each object of a copied undo, Python's server scans its file backward for the original data,
// and serves no client meanwhile. Old data is therefore sent in full.
func TestCopyOfAnOldUndoIsSentInFull(t *testing.T) {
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

func TestCommitsDuringASearchOfTheUndoLogRepeatNoEntry(t *testing.T) {
	t.Parallel()
	for _, commits := range []int64{0, 3, undoBatch + 1, 2 * undoBatch, 5 * undoBatch} {
		searchDuringCommits(t, commits)
	}
}

func searchDuringCommits(t *testing.T, commits int64) {
	const all = undoBatch + 10
	f, last := startFake(t), int64(all)
	s := connectTo(t, f, nil)
	f.setHook(func(c *fakeConn, m zeowire.Message) bool {
		if m.Name != zeowire.UndoLog {
			return false
		}
		args, _ := m.Args.Items()
		first, _ := args[0].Int()
		count, _ := args[1].Int()
		var entries []zeowire.Value
		for n := first; n < min(first-count, last); n++ {
			entries = append(entries, zeowire.Dict(zeowire.Entry("id", zeowire.UndoID(storage.TID(last-n)))))
		}
		last += commits
		c.reply(m, zeowire.List(entries...))
		return true
	})
	if log, err := s.UndoLog(bounded(t), 0, 2*all, func(storage.TxnInfo) bool { return true }); err != nil || len(log) != all {
		t.Errorf("%d commits: %d entries, want %d; error %v", commits, len(log), all, err)
	}
}
