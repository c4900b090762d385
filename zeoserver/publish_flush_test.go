package zeoserver_test

import (
	"io"
	"log/slog"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// maxInvalidationDelay is the maximum delay of an invalidation, with a hundred clients.
const maxInvalidationDelay = 5 * time.Millisecond

// bubble is a server on pipes, in a synctest bubble.
type bubble struct {
	t   *testing.T
	srv *zeoserver.Server
	all sync.WaitGroup // connections and listeners
}

func inBubble(t *testing.T, sendBuffer int, f func(*bubble)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := memstorage.New("mem")
		defer s.Close()
		srv, err := zeoserver.New(zeoserver.Config{
			Storages: map[string]storage.Storage{"1": s}, SendBufferBytes: sendBuffer,
			TempDir: t.TempDir(), Logger: slog.New(slog.DiscardHandler),
		})
		if err != nil {
			t.Fatal(err)
		}
		b := &bubble{t: t, srv: srv}
		f(b)
		if err := srv.Close(); err != nil {
			t.Error(err)
		}
		b.all.Wait()
	})
}

// connect registers a client that answers the server's greeting with hello.
func (b *bubble) connect(enc zeowire.Encoding, hello string) (*client, *countedReads) {
	ours, theirs := net.Pipe()
	b.all.Go(func() { b.srv.ServeConn(theirs) })
	nc := &countedReads{Conn: ours}
	b.t.Cleanup(func() { ours.Close() })
	c := &client{t: b.t, nc: nc, enc: enc, frames: zeowire.NewFrameReader(nc, 0)}
	c.w.Encoding, c.dec.Encoding = enc, enc
	if _, err := c.frames.Next(); err != nil {
		b.t.Fatal(err)
	}
	c.w.Raw([]byte(hello))
	c.flush()
	c.must("register", text("1"), zeowire.Bool(false))
	return c, nc
}

// countedReads counts the server's writes: a pipe delivers one write per read.
type countedReads struct {
	net.Conn
	left  []byte
	count int
}

func (c *countedReads) Read(p []byte) (int, error) {
	if len(c.left) == 0 {
		buf := make([]byte, 64<<10)
		n, err := c.Conn.Read(buf)
		if err != nil {
			return 0, err
		}
		c.left = buf[:n]
		c.count++
	}
	n := copy(p, c.left)
	c.left = c.left[n:]
	return n, nil
}

// timedInvalidation is an invalidation and its arrival time.
type timedInvalidation struct {
	tid  storage.TID
	oids []uint64
	at   time.Time
}

// listen returns the invalidations that an idle client receives until its connection closes.
func (c *client) listen() (all []timedInvalidation) {
	for {
		m, err := c.receive()
		if err != nil {
			if err != io.EOF && err != io.ErrUnexpectedEOF {
				c.t.Error(err)
			}
			return all
		}
		args, _ := m.Args.Items()
		if m.Name != "invalidateTransaction" || len(args) != 2 {
			c.t.Errorf("got %v", m)
			return all
		}
		h := timedInvalidation{at: time.Now()}
		h.tid, _ = args[0].TID()
		items, _ := args[1].Items()
		for _, i := range items {
			if pair, ok := i.Items(); ok { // the format of protocols with versions
				i = pair[0]
			}
			oid, _ := i.OID()
			h.oids = append(h.oids, uint64(oid))
		}
		all = append(all, h)
	}
}

// A reply flushes the pending invalidations before it, without waiting for the batch timer.
func TestReplyFlushesPendingInvalidations(t *testing.T) {
	inBubble(t, 0, func(b *bubble) {
		writer, _ := b.connect(zeowire.Pickle, "Z5")
		reader, _ := b.connect(zeowire.Pickle, "Z5")
		for range 100 {
			c, _ := b.connect(zeowire.Msgpack, "M5")
			b.all.Go(func() { c.listen() })
		}
		last, mine := storage.TID(0), uint64(1)
		ask := []func(){
			func() { reader.must("ping") },
			func() { reader.must("lastTransaction") },
			func() {
				if _, serial, end := reader.load(1, storage.MaxTID); serial != last || end != 0 {
					t.Errorf("loaded %v until %v, want %v", serial, end, last)
				}
			},
			func() { mine++; reader.commit(write{mine, 0, "x"}) },
		}
		start := time.Now()
		for i := range 40 {
			last = writer.commit(write{1, last, "x"})
			ask[i%len(ask)]()
			var got []storage.TID
			for _, m := range reader.async {
				if m.Name == "invalidateTransaction" {
					tid, _ := invalidationOf(t, m)
					got = append(got, tid)
				}
			}
			reader.async = nil
			if len(got) != 1 || got[0] != last {
				t.Fatalf("question %d: before its answer came %v, want %v", i, got, last)
			}
		}
		if d := time.Since(start); d != 0 {
			t.Errorf("the answers took %v", d)
		}
	})
}

// Bursts are batched for few clients too, because writing to each costs more than a commit.
func TestInvalidationBurstsAreBatchedForFewClients(t *testing.T) {
	inBubble(t, 0, func(b *bubble) {
		const commits = 100
		writer, _ := b.connect(zeowire.Pickle, "Z5")
		reader, conn := b.connect(zeowire.Msgpack, "M5")
		before := conn.count
		var got []timedInvalidation
		b.all.Go(func() { got = reader.listen() })
		var last []time.Time
		for n := range uint64(commits) {
			writer.commit(write{n + 1, 0, "x"})
			last = append(last, time.Now())
			time.Sleep(100 * time.Microsecond)
		}
		time.Sleep(time.Second)
		b.srv.Close()
		synctest.Wait()
		if len(got) != commits {
			t.Fatalf("heard of %d commits of %d", len(got), commits)
		}
		for i, h := range got {
			if late := h.at.Sub(last[i]); late > time.Millisecond {
				t.Errorf("heard of commit %d after %v", i, late)
			}
		}
		if n := conn.count - before; n > commits/5 {
			t.Errorf("was written to %d times for %d commits", n, commits)
		}
	})
}

// A client that has voted gets invalidations with its next reply, or after 10 ms without one.
func TestInvalidationsWaitBrieflyForTheReplyToACommit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		srv := serveOnPipes(t, serving(inMemory(t)))
		voter, writer := srv.connect(t), srv.connect(t)
		writer.commit(write{1, 0, "first"})
		time.Sleep(time.Second)
		voter.stage(10, write{2, 0, "slow"})
		voter.must("vote", number(10))
		writer.commit(write{3, 0, "after a pause"})
		synctest.Wait()
		if _, err := voter.receive(); err != nil {
			t.Fatal(err)
		}
		synctest.Wait() // a write that is still in progress would continue with the next invalidation
		writer.commit(write{4, 0, "in a burst"})
		committed := time.Now()
		m, err := voter.receive()
		if late := time.Since(committed); err != nil || m.Name != "invalidateTransaction" || late < maxInvalidationDelay || late > 11*time.Millisecond {
			t.Errorf("received %v, %v after %v, want an invalidation after about 10 ms", m.Name, err, late)
		}
	})
}
