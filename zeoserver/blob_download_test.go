package zeoserver_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
)

const mebibyte = 1 << 20

// sizedBlobs is a storage in which the oid of a blob is its size.
type sizedBlobs struct {
	*memstorage.Storage
	failure error // follows the contents
	opened  atomic.Int64
}

func newSizedBlobs() *sizedBlobs { return &sizedBlobs{Storage: memstorage.New("mem"), failure: io.EOF} }

func blobOfSize(size int) []byte { return bytes.Repeat([]byte("pattern"), size/7+1)[:size] }

func (s *sizedBlobs) OpenBlob(_ context.Context, size storage.OID, _ storage.TID) (io.ReadCloser, error) {
	s.opened.Add(1)
	return io.NopCloser(io.MultiReader(bytes.NewReader(blobOfSize(int(size))), iotest.ErrReader(s.failure))), nil
}

// download fetches a blob of a sizedBlobs, and returns the number of its chunks.
func (c *client) download(size int, serial storage.TID) int {
	c.t.Helper()
	c.must("sendBlob", oid(uint64(size)), tid(serial))
	return c.received(size)
}

// received checks the messages of a download that has ended, and returns the number of its chunks.
func (c *client) received(size int) int {
	c.t.Helper()
	var names []string
	var contents []byte
	for _, m := range c.async {
		names = append(names, m.Name)
		if args, _ := m.Args.Items(); m.Name == "receiveBlobChunk" {
			chunk, _ := args[2].Bytes()
			contents = append(contents, chunk...)
		}
	}
	c.async = nil
	chunks := len(names) - 2
	want := slices.Concat([]string{"receiveBlobStart"}, slices.Repeat([]string{"receiveBlobChunk"}, chunks), []string{"receiveBlobStop"})
	if !slices.Equal(names, want) || !bytes.Equal(contents, blobOfSize(size)) {
		c.t.Errorf("a blob of %d bytes arrived as %v, with %d bytes", size, names, len(contents))
	}
	return chunks
}

// ZEO's client would keep the chunks before a disconnect, and append its next attempt to them.
func TestBlobOfUpTo16MiBIsOneMessage(t *testing.T) {
	t.Parallel()
	cfg := serving(newSizedBlobs())
	cfg.MemoryBytes = mebibyte
	c := serve(t, cfg).connect(t)
	for size, want := range map[int]int{0: 0, 1: 1, 4096: 1, 4097: 1, mebibyte + 1: 1, 16 * mebibyte: 1, 16*mebibyte + 1: 65} {
		if got := c.download(size, 1); got != want {
			t.Errorf("a blob of %d bytes has %d chunks, want %d", size, got, want)
		}
	}
}

func TestUnreadableBlobIsNotSentPartially(t *testing.T) {
	t.Parallel()
	blobs := newSizedBlobs()
	blobs.failure = errors.Join(io.ErrUnexpectedEOF, io.EOF)
	c := serve(t, serving(blobs)).connect(t)
	for _, size := range []uint64{4, 3 * mebibyte, 18 * mebibyte} {
		c.fails(zeowire.ClassStorage, "sendBlob", oid(size), tid(1))
		if len(c.async) > 0 {
			t.Fatalf("the client was sent %d messages of a blob that fails after %d bytes", len(c.async), size)
		}
	}
}

func TestClientsThatDoNotReadDelayNoDownloadAndNoCommit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const size = 2 * mebibyte
		cfg := serving(newSizedBlobs())
		cfg.MemoryBytes = mebibyte
		srv := serveOnPipes(t, cfg)
		start := time.Now()
		for range 4 {
			srv.connect(t).begin("sendBlob", oid(size), tid(1))
		}
		synctest.Wait()

		other := srv.connect(t)
		other.download(mebibyte, 1)
		other.download(size, 1)
		other.commit(write{1, 0, strings.Repeat("x", size)})
		if waited := time.Since(start); waited >= time.Second {
			t.Errorf("two downloads and a commit have waited for %v", waited)
		}
	})
}

// scriptedBlobs is a storage whose blobs come from a function. It gets the number of the call, counted from 1.
type scriptedBlobs struct {
	*sizedBlobs
	open func(call int64) io.Reader
}

func (s scriptedBlobs) OpenBlob(context.Context, storage.OID, storage.TID) (io.ReadCloser, error) {
	return io.NopCloser(s.open(s.opened.Add(1))), nil
}

// The test is not parallel, because it measures the memory of the process.
func TestDownloadsOfClientsThatDoNotReadTakeLittleMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size, clients = 15 * mebibyte, 8
		contents := blobOfSize(size)
		srv := serveOnPipes(t, serving(scriptedBlobs{newSizedBlobs(), func(int64) io.Reader { return bytes.NewReader(contents) }}))
		heap := func() int64 {
			var stats runtime.MemStats
			runtime.GC()
			runtime.ReadMemStats(&stats)
			return int64(stats.HeapAlloc)
		}
		before := heap()
		for range clients {
			srv.connect(t).begin("sendBlob", oid(size), tid(1))
		}
		synctest.Wait()
		if used := heap() - before; used > clients*mebibyte {
			t.Errorf("%d downloads hold %d bytes", clients, used)
		}
	})
}

// The client pauses for most of the write timeout, and the server has other messages for it.
func TestSlowClientGetsItsDownloadAndTheMessagesBehindIt(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const size = 2 * mebibyte
		cfg := serving(newSizedBlobs())
		cfg.MemoryBytes = mebibyte
		cfg.WriteTimeout = time.Minute
		srv := serveOnPipes(t, cfg)
		slow, other := srv.connect(t), srv.connect(t)
		other.commit(write{1, 0, "before"})
		time.Sleep(time.Second) // the invalidation is being written
		id := slow.begin("sendBlob", oid(size), tid(1))
		synctest.Wait()
		slow.invalidated()
		synctest.Wait()
		last := other.commit(write{2, 0, "during"})
		time.Sleep(20 * time.Second)
		if _, err := slow.wait(id); err != nil {
			t.Fatal(err)
		}
		downloaded := slices.Clone(slow.async[:3])
		slow.async = slow.async[3:]
		if got, _ := slow.invalidated(); got != last {
			t.Errorf("the invalidation is %v, want %v", got, last)
		}
		slow.async = downloaded
		slow.received(size)
	})
}

// The client would take what follows an incomplete message for the rest of the blob.
func TestBlobThatFailsWithinItsMessageDisconnectsTheClient(t *testing.T) {
	t.Parallel()
	const size = 2 * mebibyte
	contents := blobOfSize(size + 1)
	failsAfter := func(n int) io.Reader {
		return io.MultiReader(bytes.NewReader(contents[:n]), iotest.ErrReader(syscall.EIO))
	}
	for name, second := range map[string]io.Reader{
		"error in the middle": failsAfter(mebibyte),
		"error at the end":    failsAfter(size),
		"shorter":             bytes.NewReader(contents[:size-1]),
		"longer":              bytes.NewReader(contents),
	} {
		t.Run(name, func(t *testing.T) {
			srv := serve(t, serving(scriptedBlobs{newSizedBlobs(), func(call int64) io.Reader {
				if call == 1 {
					return bytes.NewReader(contents[:size])
				}
				return second
			}}))
			c := srv.dial(t, zeowire.Msgpack) // its message ends with the last byte of the blob
			c.must("register", text("1"), zeowire.Bool(true))
			c.begin("sendBlob", oid(size), tid(1))
			c.closed()
			if slices.ContainsFunc(c.async, func(m zeowire.Message) bool { return m.Name != "receiveBlobStart" }) {
				t.Error("the client has received contents")
			}
			srv.logged(t, "cannot complete the download of a blob")
		})
	}
}

// slowBlobs pauses each blob for a second after 3 MiB.
type slowBlobs struct{ *sizedBlobs }

type pause struct{}

func (pause) Read([]byte) (int, error) {
	time.Sleep(time.Second)
	return 0, io.EOF
}

func (s slowBlobs) OpenBlob(ctx context.Context, size storage.OID, serial storage.TID) (io.ReadCloser, error) {
	blob, err := s.sizedBlobs.OpenBlob(ctx, size, serial)
	return io.NopCloser(io.MultiReader(io.LimitReader(blob, 3*mebibyte), pause{}, blob)), err
}

// The shutdown would cut the download short, and ZEO's client would keep the part.
func TestShutdownDuringTheCheckOfABlobSendsNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		srv := serveOnPipes(t, serving(slowBlobs{newSizedBlobs()}))
		c := srv.connect(t)
		c.begin("sendBlob", oid(17*mebibyte), tid(1))
		synctest.Wait()
		stopped := make(chan error)
		go func() { stopped <- srv.Shutdown(t.Context()) }()
		c.closed()
		if err := <-stopped; err != nil || len(c.async) > 0 {
			t.Errorf("the client was sent %d messages; the shutdown returns %v", len(c.async), err)
		}
	})
}

// A mirror gets each blob of a ZEO backend whole, and has nothing to gain from a check before the download, on either side.
func TestLargeBlobOfAnotherServerIsReadOnce(t *testing.T) {
	t.Parallel()
	blobs := newSizedBlobs()
	origin := serve(t, serving(blobs))
	serial := origin.connect(t).commit(write{1, 0, "record"})
	open := func(ctx context.Context) (storage.Storage, error) {
		return zeoclient.Open(ctx, zeoclient.Options{Addresses: []string{origin.addr}, TempDir: t.TempDir(), MaxFrameBytes: 2 * mebibyte})
	}
	backends := []raidstorage.Backend{{Name: "origin", Open: open}}
	mirror, err := raidstorage.Open(t.Context(), raidstorage.Config{Backends: backends, StateDir: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	c := serve(t, serving(mirror)).connect(t)
	for _, size := range []int{3 * mebibyte, 17 * mebibyte} {
		c.download(size, serial)
		if n := blobs.opened.Swap(0); n != 1 {
			t.Errorf("a blob of %d bytes was opened %d times", size, n)
		}
	}
}
