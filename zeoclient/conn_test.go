package zeoclient

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// bounded returns a context with the timeout for expected events.
func bounded(t testing.TB) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	t.Cleanup(cancel)
	return ctx
}

// connectTo opens a client that is closed when the test ends.
func connectTo(t testing.TB, f *fake, change func(*Options)) *Storage {
	t.Helper()
	opts := Options{Addresses: []string{f.address}, TempDir: t.TempDir()}
	if change != nil {
		change(&opts)
	}
	s, err := Open(bounded(t), opts)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})
	return s
}

// until polls until ok returns true. Each call may wait for a connection attempt.
func until(t testing.TB, what string, ok func() bool) {
	t.Helper()
	testutil.Eventually(t, 30*time.Second, 2*time.Millisecond, what, ok)
}

func wantError[E error](t testing.TB, what string, err error) E {
	t.Helper()
	got, ok := errors.AsType[E](err)
	if !ok {
		t.Fatalf("%s: got error %v (%T)", what, err, err)
	}
	return got
}

// workload makes every kind of call, and stops at the first error.
func workload(ctx context.Context, s *Storage) error {
	oids, err := s.NewOIDs(ctx, 2)
	if err != nil {
		return fmt.Errorf("new oids: %w", err)
	}
	txn, err := s.Begin(ctx, storage.Meta{})
	if err != nil {
		return err
	}
	defer func() { _ = txn.Abort(ctx) }()
	if err := txn.Store(ctx, oids[0], 0, []byte("data")); err != nil {
		return err
	}
	const blobRecord = "\x80\x03cZODB.blob\nBlob\n.\x80\x03N."
	content := strings.Repeat("blob", 40000)
	if err := storage.StoreBlob(ctx, txn, oids[1], 0, []byte(blobRecord), strings.NewReader(content)); err != nil {
		return err
	}
	if _, err := txn.Vote(ctx); err != nil {
		return fmt.Errorf("vote: %w", err)
	}
	tid, err := txn.Finish(ctx)
	if err != nil {
		return fmt.Errorf("finish: %w", err)
	}
	r, err := s.LoadBefore(ctx, oids[0], storage.MaxTID)
	if err != nil {
		return fmt.Errorf("load: %w", err)
	}
	if string(r.Data) != "data" || r.Serial != tid {
		return fmt.Errorf("loaded %q of %v", r.Data, r.Serial)
	}
	for txn, err := range s.Iterate(ctx, tid, tid) {
		if err != nil {
			return fmt.Errorf("iterate: %w", err)
		}
		for rec, err := range txn.Records {
			if err != nil {
				return fmt.Errorf("records: %w", err)
			}
			if rec.OpenBlob == nil {
				continue
			}
			blob, err := rec.OpenBlob(ctx)
			if err != nil {
				return fmt.Errorf("open blob: %w", err)
			}
			got, err := io.ReadAll(blob)
			if err = errors.Join(err, blob.Close()); err != nil || string(got) != content {
				return fmt.Errorf("the blob has %d bytes, %w", len(got), err)
			}
		}
	}
	if _, err := s.UndoLog(ctx, 0, 5, nil); err != nil {
		return fmt.Errorf("undo log: %w", err)
	}
	if _, err := s.LastTID(ctx); err != nil {
		return fmt.Errorf("last tid: %w", err)
	}
	return nil
}

func TestWorkload(t *testing.T) {
	t.Parallel()
	for _, encoding := range []zeowire.Encoding{zeowire.Pickle, zeowire.Msgpack} {
		f := startFake(t)
		f.speak(encoding)
		if err := workload(bounded(t), connectTo(t, f, nil)); err != nil {
			t.Errorf("%v: %v", encoding, err)
		}
	}
}

func TestHostileMessages(t *testing.T) {
	t.Parallel()
	oid, tid := zeowire.OID(1), zeowire.TID(1000)
	for name, hostile := range map[string]func(*fakeConn, zeowire.Message){
		"a reply to an unknown request": func(c *fakeConn, _ zeowire.Message) { c.send(zeowire.ValueReply(zeowire.IntID(1<<40), oid)) },
		"a reply with a load's id":      func(c *fakeConn, _ zeowire.Message) { c.send(zeowire.ValueReply(zeowire.LoadID(1, 2), oid)) },
		"a call that wants a reply":     func(c *fakeConn, _ zeowire.Message) { c.send(zeowire.Call(zeowire.IntID(1), zeowire.Ping)) },
		"an unknown method":             func(c *fakeConn, _ zeowire.Message) { c.async("evil", oid) },
		"an error reply without an exception": func(c *fakeConn, m zeowire.Message) {
			c.send(zeowire.Message{ID: m.ID, Flag: zeowire.Error, Name: zeowire.Reply, Args: oid})
		},
		"an invalidation without arguments": func(c *fakeConn, _ zeowire.Message) { c.async(zeowire.InvalidateTransaction) },
		"an invalidation with strings as oids": func(c *fakeConn, _ zeowire.Message) {
			c.async(zeowire.InvalidateTransaction, tid, zeowire.List(zeowire.Text("x")))
		},
		"an invalidation with an old tid": func(c *fakeConn, _ zeowire.Message) {
			c.async(zeowire.InvalidateTransaction, zeowire.TID(1), zeowire.List())
		},
		"an unrequested blob":          func(c *fakeConn, _ zeowire.Message) { c.async(zeowire.ReceiveBlobStart, oid, tid) },
		"a blob chunk without a start": func(c *fakeConn, _ zeowire.Message) { c.async(zeowire.ReceiveBlobChunk, oid, tid, zeowire.Bytes(nil)) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := startFake(t)
			f.log = []fakeTxn{{tid: 10, records: []fakeRecord{{1, []byte("x")}}}}
			s := connectTo(t, f, nil)
			f.setHook(func(c *fakeConn, m zeowire.Message) bool {
				if m.Name == zeowire.LoadBefore {
					hostile(c, m)
					return true
				}
				return false
			})
			_, err := s.LoadBefore(bounded(t), 1, storage.MaxTID)
			wantError[*ProtocolError](t, "LoadBefore", err)
			f.setHook(nil)
			until(t, "a good connection", func() bool { return workload(bounded(t), s) == nil })
		})
	}
}

func TestHandshakesThatFail(t *testing.T) {
	t.Parallel()
	f := startFake(t)
	f.setHook(func(c *fakeConn, m zeowire.Message) bool {
		if m.Name == zeowire.Register {
			c.raise(m, zeowire.ValueError("unknown storage: 2"))
			return true
		}
		return false
	})
	_, err := Open(bounded(t), Options{Addresses: []string{f.address}, Storage: "2"})
	wantError[*storage.InvalidError](t, "Open of an unknown storage", err)
	f.setHook(func(*fakeConn, zeowire.Message) bool { return true })
	_, err = Open(bounded(t), Options{Addresses: []string{f.address}, DialTimeout: 50 * time.Millisecond})
	if err == nil || storage.Classify(err) != storage.ClassFailure {
		t.Errorf("Open at a silent server returned %v", err)
	}
	f.stop()
	_, err = Open(bounded(t), Options{Addresses: []string{f.address}})
	if err == nil || storage.Classify(err) != storage.ClassFailure {
		t.Errorf("Open without a server returned %v", err)
	}
	f.speak('X')
	f.listen(t)
	_, err = Open(bounded(t), Options{Addresses: []string{f.address}})
	wantError[*ProtocolError](t, "Open of something else", err)
	_, err = Open(bounded(t), Options{CacheBytes: -1, ReadOnly: true, ReadOnlyFallback: true})
	wantError[*storage.InvalidError](t, "Open with wrong options", err)
}

func TestTimeouts(t *testing.T) {
	t.Parallel()
	inBubble(t, fastLine, func(o *Options) { o.CallTimeout = 2 * time.Second }, func(t *testing.T, f *fake, s *Storage) {
		if err := workload(bounded(t), s); err != nil {
			t.Fatal(err)
		}
		f.setHook(func(*fakeConn, zeowire.Message) bool { return true })
		_, err := s.LastTID(bounded(t))
		if got := wantError[*TimeoutError](t, "LastTID", err); got.Call != zeowire.LastTransaction {
			t.Errorf("the error is about %s", got.Call)
		}
		f.setHook(nil)
		// The client has disconnected if the server was completely silent.
		until(t, "reconnection", func() bool { return workload(bounded(t), s) == nil })
		if n := f.count(zeowire.Register); n < 2 {
			t.Errorf("registered %d times, want a second connection", n)
		}
	})
}

func TestLateRepliesAreDropped(t *testing.T) {
	t.Parallel()
	f := startFake(t)
	f.log = []fakeTxn{{tid: 10, records: []fakeRecord{{1, []byte("x")}}}}
	s := connectTo(t, f, nil)
	came := make(chan zeowire.Message, 1)
	var held *fakeConn
	f.setHook(func(c *fakeConn, m zeowire.Message) bool {
		if m.Name != zeowire.LoadBefore {
			return false
		}
		held = c
		came <- m
		return true
	})
	ctx, cancel := context.WithCancel(bounded(t))
	failed := make(chan error, 1)
	go func() {
		_, err := s.LoadBefore(ctx, 1, storage.MaxTID)
		failed <- err
	}()
	late := <-came
	cancel()
	if err := <-failed; !errors.Is(err, context.Canceled) {
		t.Errorf("LoadBefore returned %v", err)
	}
	held.reply(late, zeowire.Text("not even a revision"))
	f.setHook(nil)
	if r, err := s.LoadBefore(bounded(t), 1, storage.MaxTID); err != nil || string(r.Data) != "x" {
		t.Errorf("LoadBefore = %q, %v", r.Data, err)
	}
	if n := f.count(zeowire.Register); n != 1 {
		t.Errorf("registered %d times, want once", n)
	}
}

func TestTransactionIsSentInOneWrite(t *testing.T) {
	t.Parallel()
	f := startFake(t)
	s := connectTo(t, f, nil)
	if _, err := s.LastTID(bounded(t)); err != nil {
		t.Fatal(err)
	}
	txn, err := s.Begin(bounded(t), storage.Meta{})
	if err != nil {
		t.Fatal(err)
	}
	for oid := range storage.OID(100) {
		if err := txn.Store(bounded(t), oid, 0, []byte("data")); err != nil {
			t.Fatal(err)
		}
	}
	f.mu.Lock()
	before := f.turns
	f.mu.Unlock()
	if _, err := txn.Vote(bounded(t)); err != nil {
		t.Fatal(err)
	}
	f.mu.Lock()
	turns := f.turns - before
	f.mu.Unlock()
	if turns > 2 {
		t.Errorf("the server read %d times", turns)
	}
	if _, err := txn.Finish(bounded(t)); err != nil {
		t.Fatal(err)
	}
}

// A server accepts records of up to 4 GiB.
func TestClientAcceptsTheLargestStorableRecord(t *testing.T) {
	t.Parallel()
	f := startFake(t)
	s := connectTo(t, f, nil)
	f.setHook(func(c *fakeConn, m zeowire.Message) bool {
		if m.Name == zeowire.LoadBefore {
			c.raw(string(binary.BigEndian.AppendUint32(nil, min(0xf0000000, math.MaxInt)))) // only the length
			_ = c.nc.Close()
		}
		return m.Name == zeowire.LoadBefore
	})
	_, err := s.LoadBefore(bounded(t), 1, storage.MaxTID)
	if !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("instead of a message that breaks off there is %v", err)
	}
}

// TestCloseDrainsTheServersOutput closes a storage while the server has much to send. The server must
// see EOF, none of its writes may fail, and Close must wait for it to finish. A voting transaction
// and a call in progress fail at once.
func TestCloseDrainsTheServersOutput(t *testing.T) {
	t.Parallel()
	f := startFake(t)
	type parting struct{ read, write error }
	parted := make(chan parting, 1)
	callEnded := make(chan error, 1)
	asked := make(chan struct{})
	chunk := string(make([]byte, 64<<10))
	f.atEnd = func(c *fakeConn, err error) {
		p := parting{read: err, write: <-callEnded}
		if errors.Is(p.write, storage.ErrClosed) {
			p.write = nil
		}
		for range 100 { // more than the socket buffers hold
			if p.write == nil {
				c.w.Reset()
				_ = c.w.Message(zeowire.AsyncCall(zeowire.Info, zeowire.Text(chunk)))
				_, p.write = c.nc.Write(c.w.Bytes())
			}
		}
		parted <- p
	}
	f.setHook(func(_ *fakeConn, m zeowire.Message) bool {
		if m.Name == zeowire.LastTransaction {
			close(asked)
			return true
		}
		return false
	})
	s, err := Open(bounded(t), Options{Addresses: []string{f.address}, closeTimeout: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	go func() {
		_, err := s.LastTID(bounded(t))
		callEnded <- err
	}()
	<-asked
	if err := s.Close(); err != nil {
		t.Error(err)
	}
	select {
	case p := <-parted:
		if p.read != io.EOF || p.write != nil {
			t.Errorf("the server read %v, and its writes ended with %v", p.read, p.write)
		}
	default:
		t.Error("Close did not wait for what the server sends")
	}
}

// TestCloseTimesOutIfTheServerStaysConnected closes a storage whose server does not close its end.
func TestCloseTimesOutIfTheServerStaysConnected(t *testing.T) {
	t.Parallel()
	f := startFake(t)
	left := make(chan struct{})
	defer close(left)
	f.atEnd = func(*fakeConn, error) { <-left }
	s, err := Open(bounded(t), Options{Addresses: []string{f.address}})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	closed := make(chan error, 2)
	for range 2 { // both wait
		go func() { closed <- s.Close() }()
	}
	for range 2 {
		select {
		case err := <-closed:
			if err != nil {
				t.Error(err)
			}
		case <-ctx.Done():
			t.Fatal("Close waits for the server")
		}
	}
}
