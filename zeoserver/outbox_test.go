package zeoserver_test

import (
	"net"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// connectUnix is like connect, but uses a Unix socket, whose small kernel buffers fill quickly.
func (s *server) connectUnix(t *testing.T) *client {
	t.Helper()
	l, err := net.Listen("unix", filepath.Join(testutil.ShortDir(t), "s"))
	if err != nil {
		t.Fatal(err)
	}
	s.alsoServe(t, l)
	nc, err := net.Dial("unix", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	return shakeHands(t, nc, zeowire.Pickle).registered()
}

func TestRecordLargerThanTheSendBufferIsSentDespiteCommitsAndPings(t *testing.T) {
	t.Parallel()
	const size, commits = 4 << 20, 50
	s := memstorage.New("mem")
	fill(t, s, 1, size)
	srv := serve(t, zeoserver.Config{Storages: map[string]storage.Storage{"1": s}, SendBufferBytes: 64 << 10})
	slow, other := srv.connectUnix(t), srv.connect(t)
	load := slow.begin("loadBefore", oid(1), tid(storage.MaxTID))
	srv.until(t, "a load", func(st zeoserver.Status) bool { return st.Loads > 0 })
	ping := slow.begin("ping")
	last := storage.TID(0)
	for range commits {
		last = other.commit(write{2, last, "x"})
	}
	record, pinged, seen := 0, false, storage.TID(0)
	for record == 0 || !pinged || seen < last {
		m := slow.message()
		switch {
		case m.IsReply() && m.ID == load:
			data, _, _ := revision(t, m.Args)
			record = len(data)
		case m.IsReply() && m.ID == ping:
			pinged = true
		case m.Name == "invalidateTransaction":
			seen, _ = invalidationOf(t, m)
		}
	}
	if record != size {
		t.Errorf("got %d bytes", record)
	}
}

// Transactions that finish concurrently with the large one are published at the same moment.
func TestLargeTransactionDoesNotDisconnectReaders(t *testing.T) {
	t.Parallel()
	const objects = 20_000
	s := newStall()
	cfg := serving(s)
	cfg.SendBufferBytes = 64 << 10
	srv := serve(t, cfg)
	large, small, reader := srv.connect(t), srv.connect(t), srv.connect(t)
	g := newGate(t)
	hold := func(storage.TID) { g.pass() }
	s.finished.Store(&hold)
	writes := make([]write, objects)
	for i := range writes {
		writes[i] = write{uint64(i + 1), 0, "x"}
	}
	large.stage(1, writes...)
	large.must("vote", number(1))
	first := large.begin("tpc_finish", number(1))
	<-g.arrived
	small.stage(1, write{objects + 1, 0, "x"})
	small.must("vote", number(1))
	second := small.begin("tpc_finish", number(1))
	srv.until(t, "two commits", func(st zeoserver.Status) bool { return st.Commits == 1 && st.ActiveTxns == 1 })
	g.release()
	for c, id := range map[*client]zeowire.ID{large: first, small: second} {
		if _, e := c.wait(id); e != nil {
			t.Error(e)
		}
	}
	for _, want := range []int{objects, 1} {
		if _, oids := reader.invalidated(); len(oids) != want {
			t.Errorf("the invalidation lists %d objects, want %d", len(oids), want)
		}
	}
}
