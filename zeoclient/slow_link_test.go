package zeoclient

import (
	"context"
	"errors"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// slowLine is the server's end of a link that carries 64 KiB per second in each direction.
type slowLine struct{ net.Conn }

const slowPiece = 16 << 10 // takes 250 ms

func (l slowLine) Read(p []byte) (int, error) {
	n, err := l.Conn.Read(p[:min(len(p), slowPiece)])
	time.Sleep(time.Duration(n) * time.Second / (64 << 10))
	return n, err
}

func (l slowLine) Write(p []byte) (n int, err error) {
	for n < len(p) && err == nil {
		var more int
		more, err = l.Conn.Write(p[n:min(len(p), n+slowPiece)])
		n += more
		time.Sleep(time.Duration(more) * time.Second / (64 << 10))
	}
	return n, err
}

func fastLine(nc net.Conn) net.Conn { return nc }

// inBubble runs a test with a server and its client, in simulated time.
func inBubble(t *testing.T, line func(net.Conn) net.Conn, change func(*Options), test func(*testing.T, *fake, *Storage)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		f := &fake{encoding: zeowire.Msgpack, conns: map[*fakeConn]bool{}, calls: map[string]int{}, blobs: map[blobKey]string{}}
		opts := Options{Addresses: []string{"server:1"}, TempDir: t.TempDir(), Dial: func(context.Context, string, string) (net.Conn, error) {
			client, server := net.Pipe()
			c := &fakeConn{f: f, nc: line(server), iterators: map[int64]*fakeIterator{}}
			f.mu.Lock()
			f.conns[c] = true
			f.mu.Unlock()
			f.wg.Go(c.serve)
			return client, nil
		}}
		if change != nil {
			change(&opts)
		}
		s, err := Open(t.Context(), opts)
		if err != nil {
			t.Fatal(err)
		}
		defer f.wg.Wait()
		defer func() {
			if err := s.Close(); err != nil {
				t.Error(err)
			}
		}()
		test(t, f, s)
	})
}

// This is the situation of a distant asynchronous replica. The transfer takes more than two
// minutes, but makes steady progress.
func TestALargeTransactionArrivesOverASlowLine(t *testing.T) {
	t.Parallel()
	inBubble(t, func(nc net.Conn) net.Conn { return slowLine{nc} }, nil, func(t *testing.T, f *fake, s *Storage) {
		txn, err := s.Begin(t.Context(), storage.Meta{TID: 10})
		if err != nil {
			t.Fatal(err)
		}
		for oid := range storage.OID(4) {
			if err := txn.Store(t.Context(), oid, 0, make([]byte, 2<<20)); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := txn.Vote(t.Context()); err != nil {
			t.Fatalf("the vote: %v", err)
		}
		if _, err := txn.Finish(t.Context()); err != nil {
			t.Fatalf("the finish: %v", err)
		}
		if f.last() != 10 {
			t.Errorf("the server ends at %v", f.last())
		}
	})
}

// The transfer takes 48 seconds, but makes steady progress.
func TestALargeRecordComesOverASlowLine(t *testing.T) {
	t.Parallel()
	const size = 3 << 20
	for name, read := range map[string]func(context.Context, *Storage) (int, error){
		"load": func(ctx context.Context, s *Storage) (int, error) {
			r, err := s.LoadBefore(ctx, 1, storage.MaxTID)
			return len(r.Data), err
		},
		"started load": func(_ context.Context, s *Storage) (int, error) {
			to := make(answerTo, 1)
			held, _ := s.StartLoad(1, storage.MaxTID, to)
			held.SendLoads()
			a := <-to
			return len(a.rev.Data), a.err
		},
		"iteration": func(ctx context.Context, s *Storage) (n int, err error) {
			for txn, err := range s.Iterate(ctx, 0, storage.MaxTID) {
				if err != nil {
					return n, err
				}
				for r, err := range txn.Records {
					if err != nil {
						return n, err
					}
					n += len(r.Data)
				}
			}
			return n, nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			inBubble(t, func(nc net.Conn) net.Conn { return slowLine{nc} }, nil, func(t *testing.T, f *fake, s *Storage) {
				f.mu.Lock()
				f.log = []fakeTxn{{10, []fakeRecord{{1, make([]byte, size)}}}}
				f.mu.Unlock()
				if n, err := read(t.Context(), s); err != nil || n != size {
					t.Errorf("%d bytes come, %v", n, err)
				}
				if err := s.Check(t.Context()); err != nil {
					t.Errorf("the connection was lost: %v", err)
				}
			})
		})
	}
}

// answerTo receives the result of one started load.
type answerTo chan answered

type answered struct {
	rev storage.Revision
	err error
}

func (a answerTo) Loaded(rev storage.Revision, err error) { a <- answered{rev, err} }
func (a answerTo) Flush()                                 {}

// A server that keeps sending blob data may still hang on a load.
func TestBlobChunksDoNotExtendALoadTimeout(t *testing.T) {
	t.Parallel()
	inBubble(t, func(nc net.Conn) net.Conn { return slowLine{nc} }, nil, func(t *testing.T, f *fake, s *Storage) {
		f.setHook(func(c *fakeConn, m zeowire.Message) bool {
			if m.Name != zeowire.LoadBefore {
				return m.Name == zeowire.SendBlob // the blob is sent once the load has arrived
			}
			c.async(zeowire.ReceiveBlobStart, zeowire.OID(2), zeowire.TID(10))
			for range 20 { // for five minutes
				c.async(zeowire.ReceiveBlobChunk, zeowire.OID(2), zeowire.TID(10), zeowire.Bytes(make([]byte, 1<<20)))
			}
			return true
		})
		go s.OpenBlob(t.Context(), 2, 10) // ends with the client
		time.Sleep(time.Second)
		began := time.Now()
		_, err := s.LoadBefore(t.Context(), 1, storage.MaxTID)
		if late, ok := errors.AsType[*TimeoutError](err); !ok || time.Since(began) > 2*late.After {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
	})
}
