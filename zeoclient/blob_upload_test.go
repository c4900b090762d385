package zeoclient_test

import (
	"context"
	"io"
	"strings"
	"sync"
	"testing"

	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// stallingBlob is a blob whose second half blocks until a channel is closed.
type stallingBlob struct {
	content string
	reached func() // called when the second half is requested
	goOn    chan struct{}
}

func (h *stallingBlob) ReadAt(p []byte, off int64) (int, error) {
	if off >= int64(len(h.content)/2) {
		h.reached()
		<-h.goOn
	}
	return strings.NewReader(h.content).ReadAt(p, off)
}

// blobClient commits blobs through a server.
type blobClient struct {
	*testing.T
	s *zeoclient.Storage
}

func (c blobClient) take(blobs ...string) []storage.TakenBlob {
	c.Helper()
	all := make([]storage.NewBlob, len(blobs))
	for i, content := range blobs {
		all[i] = storage.NewBlob{OID: storage.OID(100 + i), Bytes: io.NewSectionReader(strings.NewReader(content), 0, int64(len(content)))}
	}
	taken, err := c.s.TakeBlobs(c.Context(), all)
	if err != nil {
		c.Fatal(err)
	}
	return taken
}

// commit stores the taken blobs, or else the given contents, and reads them back.
func (c blobClient) commit(from storage.OID, contents []string, taken []storage.TakenBlob) {
	c.Helper()
	const record = "\x80\x03cZODB.blob\nBlob\n.\x80\x03N."
	tid := storagetest.Transact(c, c.s, storage.Meta{}, func(txn storage.Txn) error {
		for i, content := range contents {
			var blob io.Reader = strings.NewReader(content)
			if taken[i] != nil {
				opened, err := taken[i].Open(c.Context())
				if err != nil {
					return err
				}
				defer opened.Close()
				blob = opened
			}
			if err := storage.StoreBlob(c.Context(), txn, from+storage.OID(i), 0, []byte(record), blob); err != nil {
				return err
			}
		}
		return nil
	})
	for i, content := range contents {
		blob, err := c.s.OpenBlob(c.Context(), from+storage.OID(i), tid)
		if err != nil {
			c.Fatal(err)
		}
		got, err := io.ReadAll(blob)
		blob.Close()
		if err != nil || string(got) != content {
			c.Errorf("the blob has %d bytes instead of %d, or others (%v)", len(got), len(content), err)
		}
	}
}

// testBlobsBeforeVotes applies to every server that keeps a blob uploaded outside a transaction.
func testBlobsBeforeVotes(t *testing.T, s *zeoclient.Storage) {
	t.Helper()
	c := blobClient{t, s}
	large := strings.Repeat("0123456789", 50_000)
	none := make([]storage.TakenBlob, 2)

	// Other transactions commit during the upload.
	reached := make(chan struct{})
	held := &stallingBlob{content: large, reached: sync.OnceFunc(func() { close(reached) }), goOn: make(chan struct{})}
	answer := make(chan []storage.TakenBlob)
	go func() {
		taken, err := s.TakeBlobs(context.Background(), []storage.NewBlob{{OID: 1, Bytes: io.NewSectionReader(held, 0, int64(len(large)))}})
		if err != nil {
			t.Error(err)
		}
		answer <- taken
	}()
	<-reached
	storagetest.Commit(t, s, map[storage.OID]string{7: storagetest.Pickled("small")})
	close(held.goOn)
	taken := <-answer
	if len(taken) != 1 || taken[0] == nil {
		t.Fatalf("the server has not taken the blob: %v", taken)
	}
	c.commit(1, []string{large}, taken)
	c.commit(2, []string{large}, taken) // as after a conflict, the blob is sent again
	taken[0].Release()

	// The server takes one of several blobs in advance; the others are sent with the vote.
	taken = c.take("first", large)
	c.commit(10, []string{"first", large}, taken)

	// A blob that is never stored blocks nothing.
	c.take(large)[0].Release()
	c.commit(20, []string{"one", "two"}, none)
	c.commit(30, []string{"three"}, none)

	// A vote does not wait for an upload in progress.
	reached = make(chan struct{})
	held = &stallingBlob{content: large, reached: sync.OnceFunc(func() { close(reached) }), goOn: make(chan struct{})}
	refused := make(chan error)
	go func() {
		_, err := s.TakeBlobs(context.Background(), []storage.NewBlob{{OID: 1, Bytes: io.NewSectionReader(held, 0, int64(len(large)))}})
		refused <- err
	}()
	<-reached
	c.commit(40, []string{"four"}, none)
	close(held.goOn)
	if err := <-refused; err == nil {
		t.Error("a blob counts as taken that a vote has put out")
	}
	c.commit(50, []string{"five"}, none)
}

func TestBlobsAreSentBeforeTheVote(t *testing.T) {
	t.Parallel()
	opts, _ := sharingServer(t, "")
	opts.SharedBlobDir = ""
	testBlobsBeforeVotes(t, openClosing(t, opts))
}
