package zeoclient

import (
	"context"
	"io"
	"strings"
	"sync"
	"testing"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// forgetsBlobs imitates the server of the first release. It discards an uploaded blob when a
// transaction begins, and disconnects when an async call fails.
func forgetsBlobs(c *fakeConn, m zeowire.Message) bool {
	switch m.Name {
	case zeowire.TPCBegin:
		c.blob = nil
	case zeowire.StoreBlobChunk, zeowire.StoreBlobEnd:
		if c.blob == nil && m.Flag == zeowire.Async {
			_ = c.nc.Close()
			return true
		} else if c.blob == nil {
			c.raise(m, zeowire.NewException(zeowire.ClassAssertionError, zeowire.Text("no blob is being stored")))
			return true
		}
	}
	return false
}

// Such a server still gets each blob with its vote.
func TestAServerThatDropsBlobsWithoutATransaction(t *testing.T) {
	t.Parallel()
	f := startFake(t)
	f.setHook(forgetsBlobs)
	s := connectTo(t, f, nil)
	for range 2 {
		blob := io.NewSectionReader(strings.NewReader("content"), 0, 7)
		taken, err := s.TakeBlobs(t.Context(), []storage.NewBlob{{OID: 1, Bytes: blob}})
		if err != nil || len(taken) != 1 || taken[0] != nil {
			t.Fatalf("the server has taken a blob, or the client has failed: %v, %v", taken, err)
		}
		if err := workload(t.Context(), s); err != nil {
			t.Fatal(err)
		}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.log) != 2 {
		t.Errorf("%d transactions", len(f.log))
	}
}

// readerAt is a blob whose bytes come from a function.
type readerAt func(p []byte, off int64) (int, error)

func (f readerAt) ReadAt(p []byte, off int64) (int, error) { return f(p, off) }

// Other goroutines use the connection before the client has learned that the server discards blobs.
// The connection must survive, even if the upload is abandoned.
func TestFirstBlobUploadToAnOldServerAllowsConcurrentCalls(t *testing.T) {
	t.Parallel()
	for _, givesUp := range []bool{false, true} {
		f := startFake(t)
		f.setHook(forgetsBlobs)
		s := connectTo(t, f, nil)
		before, err := s.connection(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		var once sync.Once
		blob := readerAt(func(p []byte, off int64) (int, error) {
			if givesUp {
				return 0, io.ErrUnexpectedEOF
			}
			once.Do(func() {
				if err := workload(context.WithoutCancel(t.Context()), s); err != nil {
					t.Errorf("a commit with a blob beside it: %v", err)
				}
			})
			return strings.NewReader("content").ReadAt(p, off)
		})
		taken, err := s.TakeBlobs(t.Context(), []storage.NewBlob{{OID: 1, Bytes: io.NewSectionReader(blob, 0, 7)}})
		if len(taken) > 0 && taken[0] != nil || givesUp && err == nil {
			t.Errorf("the server accepted the blob, or the truncated upload returned no error: %v, %v", taken, err)
		}
		for range 2 { // by then, the upload's cleanup has run
			if err := workload(t.Context(), s); err != nil {
				t.Errorf("gives up %v: a later commit: %v", givesUp, err)
			}
		}
		if after, err := s.connection(t.Context()); err != nil || after != before {
			t.Errorf("gives up %v: the connection, which others use, has ended: %v", givesUp, before.failure())
		}
	}
}
