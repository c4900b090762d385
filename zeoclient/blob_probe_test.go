package zeoclient

import (
	"context"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// fillWithBlobs commits 4 transactions of 10 objects. Every fifth object has a blob.
func fillWithBlobs(f *fake, data func(storage.OID) string) (blobs []storage.OID) {
	for tid := storage.TID(1); tid <= 4; tid++ {
		var records []fakeRecord
		for i := range storage.OID(10) {
			oid := storage.OID(tid-1)*10 + i
			records = append(records, fakeRecord{oid, []byte(data(oid))})
			if oid%5 == 4 {
				f.mu.Lock()
				f.blobs[blobKey{oid, tid}] = "blob " + oid.String()
				f.mu.Unlock()
				blobs = append(blobs, oid)
			}
		}
		f.commit(tid, records...)
	}
	return blobs
}

func encrypted(oid storage.OID) string { return ".e" + oid.String() }

// blobsInLog returns the objects that have a blob according to Iterate.
func blobsInLog(ctx context.Context, t *testing.T, s *Storage) (oids []storage.OID) {
	t.Helper()
	for txn, err := range s.Iterate(ctx, 0, storage.MaxTID) {
		if err != nil {
			t.Fatal(err)
		}
		for r, err := range txn.Records {
			if err != nil {
				t.Fatal(err)
			}
			if r.OpenBlob != nil {
				oids = append(oids, r.OID)
			}
		}
	}
	return oids
}

func TestBlobsOfEncryptedRecordsAreFound(t *testing.T) {
	inBubble(t, fastLine, nil, func(t *testing.T, f *fake, s *Storage) {
		want := fillWithBlobs(f, encrypted)
		if got := blobsInLog(t.Context(), t, s); !slices.Equal(got, want) {
			t.Errorf("the log has blobs for %v, want %v", got, want)
		}
		var current []storage.OID
		for r, err := range s.CurrentRecords(t.Context(), 0) {
			if err != nil {
				t.Fatal(err)
			}
			if r.OpenBlob != nil {
				current = append(current, r.OID)
			}
		}
		if !slices.Equal(current, want) {
			t.Errorf("the current records have blobs for %v, want %v", current, want)
		}
	})
}

func TestServerIsAskedAboutBlobsOnlyWhenNeeded(t *testing.T) {
	inBubble(t, fastLine, nil, func(t *testing.T, f *fake, s *Storage) {
		fillWithBlobs(f, func(storage.OID) string { return "\x80\x03cm\nC\n.N." })
		blobsInLog(t.Context(), t, s)
		f.commit(5, fakeRecord{1, []byte(encrypted(1))})
		blobsInLog(loadhint.IgnoreBlobs(t.Context()), t, s)
		for range s.Iterate(t.Context(), 0, storage.MaxTID) { // only the metadata
		}
		if n := f.count(zeowire.SendBlob); n != 0 {
			t.Errorf("%d probes", n)
		}
	})
}

// distantLine is the server's end of a link on which each of the client's flights takes 10 ms.
type distantLine struct {
	net.Conn
	arrived chan []byte
	rest    []byte
}

func newDistantLine(nc net.Conn) net.Conn {
	l := &distantLine{Conn: nc, arrived: make(chan []byte, 1000)}
	go func() { // ends with the connection
		defer close(l.arrived)
		for {
			b := make([]byte, 64<<10)
			n, err := nc.Read(b)
			if err != nil {
				return
			}
			l.arrived <- b[:n]
		}
	}()
	return l
}

func (l *distantLine) Read(p []byte) (int, error) {
	if len(l.rest) == 0 {
		var open bool
		if l.rest, open = <-l.arrived; !open {
			return 0, io.EOF
		}
		time.Sleep(10 * time.Millisecond)
		for len(l.arrived) > 0 {
			l.rest = append(l.rest, <-l.arrived...)
		}
	}
	n := copy(p, l.rest)
	l.rest = l.rest[n:]
	return n, nil
}

func TestProbesShareTheRoundTripsOfTheIteration(t *testing.T) {
	inBubble(t, newDistantLine, nil, func(t *testing.T, f *fake, s *Storage) {
		var records []fakeRecord
		for oid := range storage.OID(100) {
			records = append(records, fakeRecord{oid, []byte(encrypted(oid))})
		}
		f.commit(1, records...)
		took := func(ctx context.Context) time.Duration {
			began := time.Now()
			blobsInLog(ctx, t, s)
			return time.Since(began)
		}
		if without, with := took(loadhint.IgnoreBlobs(t.Context())), took(t.Context()); with > without*5/4 || f.count(zeowire.SendBlob) != 100 {
			t.Errorf("%d probes make an iteration take %v instead of %v", f.count(zeowire.SendBlob), with, without)
		}
	})
}

func TestRecordThatEqualsThatOfABlobNeedsNoProbe(t *testing.T) {
	inBubble(t, fastLine, nil, func(t *testing.T, f *fake, s *Storage) {
		f.blobs[blobKey{1, 1}] = "blob"
		f.commit(1, fakeRecord{1, []byte(".eblob")}, fakeRecord{2, []byte(".eblob")}, fakeRecord{3, []byte(".eblob")})
		if got := blobsInLog(t.Context(), t, s); len(got) != 3 || f.count(zeowire.SendBlob) != 1 {
			t.Errorf("%d probes find blobs for %v", f.count(zeowire.SendBlob), got)
		}
	})
}

// withLargeBlobs runs a test with three encrypted blobs, each of which takes 16 s to transfer.
func withLargeBlobs(t *testing.T, timeout time.Duration, test func(t *testing.T, s *Storage, content string)) {
	slow := func(nc net.Conn) net.Conn { return slowLine{newDistantLine(nc)} }
	inBubble(t, slow, func(o *Options) { o.CallTimeout = timeout }, func(t *testing.T, f *fake, s *Storage) {
		content := strings.Repeat("x", 1<<20)
		f.mu.Lock()
		for tid := storage.TID(1); tid <= 3; tid++ {
			f.blobs[blobKey{1, tid}] = content
			f.log = append(f.log, fakeTxn{tid, []fakeRecord{{1, fmt.Append(nil, ".e", tid)}}})
		}
		f.mu.Unlock()
		test(t, s, content)
	})
}

func TestProbeOfALargeBlobDoesNotTimeOut(t *testing.T) {
	withLargeBlobs(t, 5*time.Second, func(t *testing.T, s *Storage, _ string) {
		ctx, progress := deadline.WithProgress(t.Context(), 5*time.Second)
		if got := blobsInLog(ctx, t, s); len(got) != 3 || progress.Remaining(0) <= 0 {
			t.Errorf("blobs for %v, with %v left", got, progress.Remaining(0))
		}
	})
}

func TestBlobCanBeOpenedWhileItIsProbed(t *testing.T) {
	withLargeBlobs(t, time.Hour, func(t *testing.T, s *Storage, content string) {
		opened := make(chan string, 1)
		go func() {
			time.Sleep(8 * time.Second) // simulated; the first probe is half done
			var got []byte
			if blob, err := s.OpenBlob(t.Context(), 1, 1); err == nil {
				got, _ = io.ReadAll(blob)
				blob.Close()
			}
			opened <- string(got)
		}()
		if found, got := blobsInLog(t.Context(), t, s), <-opened; len(found) != 3 || got != content {
			t.Errorf("blobs for %v, the first of which has %d bytes", found, len(got))
		}
	})
}

func TestUnansweredOrFailedProbeFailsTheIteration(t *testing.T) {
	for _, answers := range []bool{true, false} {
		inBubble(t, fastLine, nil, func(t *testing.T, f *fake, s *Storage) {
			f.commit(1, fakeRecord{1, []byte(encrypted(1))})
			f.setHook(func(c *fakeConn, m zeowire.Message) bool {
				if m.Name == zeowire.SendBlob && answers {
					c.raise(m, zeowire.ValueError("disk error"))
				}
				return m.Name == zeowire.SendBlob
			})
			for txn, err := range s.Iterate(t.Context(), 1, 1) {
				if err != nil {
					break
				}
				for r, err := range txn.Records {
					if err == nil {
						t.Errorf("object %v is yielded, although it may have a blob", r.OID)
					}
				}
			}
			synctest.Wait()
		})
	}
}
