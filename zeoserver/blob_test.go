package zeoserver_test

import (
	"context"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"

	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// TestSeveralLargeBlobsOfOneTransaction: the clients of Plone 5.1 and 5.2 say that a blob begins while most of
// the one before it is still to come.
func TestSeveralLargeBlobsOfOneTransaction(t *testing.T) {
	t.Parallel()
	srv := serve(t, zeoserver.Config{})
	c := srv.connect(t)
	blobs := []string{"the first one", "", "the third one"}
	end := func(o uint64) { c.queue("storeBlobEnd", oid(o), tid(0), data("record"), number(1)) }
	c.tpcBegin(1)
	c.queue("storeBlobStart")
	c.queue("storeBlobChunk", data(blobs[0][:5]))
	c.queue("storeBlobStart")
	c.queue("storeBlobStart")
	c.queue("storeBlobChunk", data(blobs[0][5:]))
	end(1)
	end(2)
	c.queue("storeBlobChunk", data(blobs[2]))
	end(3)
	c.must("vote", number(1))
	serial, _ := c.must("tpc_finish", number(1)).TID()
	for i, want := range blobs {
		if got := c.loadBlob(uint64(i+1), serial); string(got) != want {
			t.Errorf("blob %d is %q, want %q", i+1, got, want)
		}
	}
}

// TestABlobOnItsWayIsSentBeforeTheServerEnds: ZEO's client keeps what it has got of one that breaks off, and
// puts all of it behind that when it asks again.
func TestABlobOnItsWayIsSentBeforeTheServerEnds(t *testing.T) {
	inBubble(t, 0, func(b *bubble) {
		const size = 4 << 20
		c, _ := b.connect(zeowire.Pickle, "Z5")
		c.tpcBegin(1)
		c.storeBlob(1, 1, 0, "record", make([]byte, size))
		c.must("vote", number(1))
		serial, _ := c.must("tpc_finish", number(1)).TID()
		id := c.begin("sendBlob", oid(1), tid(serial))
		c.nextAsync("receiveBlobStart")
		b.all.Go(func() {
			if err := b.srv.Shutdown(b.t.Context()); err != nil {
				t.Error(err)
			}
		})
		synctest.Wait()
		got := 0
		for m := c.message(); m.ID != id || !m.IsReply(); m = c.message() {
			if args, _ := m.Args.Items(); m.Name == "receiveBlobChunk" {
				part, _ := args[2].Bytes()
				got += len(part)
			}
		}
		if got != size {
			t.Errorf("got %d bytes of %d", got, size)
		}
		c.closed()
	})
}

// brokenBlobs is a storage whose blobs come over a connection that breaks off.
type brokenBlobs struct{ *memstorage.Storage }

func (brokenBlobs) OpenBlob(context.Context, storage.OID, storage.TID) (io.ReadCloser, error) {
	return io.NopCloser(io.MultiReader(strings.NewReader("half"), iotest.ErrReader(io.ErrUnexpectedEOF))), nil
}

func TestHalfABlobIsNotTakenForAllOfIt(t *testing.T) {
	t.Parallel()
	c := serve(t, serving(brokenBlobs{memstorage.New("mem")})).connect(t)
	c.fails(zeowire.ClassStorage, "sendBlob", oid(1), tid(1))
	if len(c.async) > 0 {
		t.Errorf("the client was sent %v", c.async) // it would keep it, and put what comes next behind it
	}
}

// TestABlobOfAMegabyteComesAsAWhole, or not at all: what is left of one in the client's cache stays there.
func TestABlobOfAMegabyteComesAsAWhole(t *testing.T) {
	t.Parallel()
	c := serve(t, zeoserver.Config{}).connect(t)
	c.tpcBegin(1)
	c.storeBlob(1, 1, 0, "record", make([]byte, 1<<20))
	c.must("vote", number(1))
	serial, _ := c.must("tpc_finish", number(1)).TID()
	c.async = nil
	c.must("sendBlob", oid(1), tid(serial))
	var got []string
	for _, m := range c.async {
		got = append(got, m.Name)
	}
	if want := []string{"receiveBlobStart", "receiveBlobChunk", "receiveBlobStop"}; !slices.Equal(got, want) {
		t.Errorf("it comes as %v", got)
	}
}

// A client that cannot read on in its file begins the next blob without ending this one. What there is of
// it must not get into the next one.
func TestABlobThatBreaksOffIsNotPutBeforeTheNext(t *testing.T) {
	t.Parallel()
	srv := serve(t, zeoserver.Config{})
	c := srv.connect(t)
	c.tpcBegin(1)
	c.queue("storeBlobStart")
	c.queue("storeBlobChunk", data("AAAA"))
	c.queue("storeBlobStart")
	c.queue("storeBlobChunk", data("BBBB"))
	c.queue("storeBlobEnd", oid(2), tid(0), data("record"), number(1))
	if _, refused := c.call("vote", number(1)); refused == nil {
		t.Error("the transaction was accepted")
	}
}
