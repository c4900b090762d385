package zeoserver_test

import (
	"bytes"
	"math/rand/v2"
	"os"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// spooledBlob returns a blob that begins with text, and is too large to stay in memory.
func spooledBlob(text string) []byte {
	return append([]byte(text), make([]byte, zeoserver.UploadBuffer)...)
}

// The blobs share one buffer while they arrive, so each has other contents.
func TestOnlyBlobsThatDoNotFitIntoMemoryGetAFile(t *testing.T) {
	t.Parallel()
	const buffer = zeoserver.UploadBuffer
	for name, test := range map[string]struct {
		cfg   zeoserver.Config
		sizes []int
		files int
	}{
		"the scales of an image":            {sizes: []int{0, 1, 59_000, 59_001, buffer}},
		"an image with its scales":          {sizes: []int{100, buffer + 1, 100, 5 * buffer, 100}, files: 2},
		"above the transaction's limit":     {zeoserver.Config{StageMemoryBytes: 100_000}, []int{40_000, 40_000, 40_000, 100}, 1},
		"above half of all clients' memory": {zeoserver.Config{MemoryBytes: 4 * buffer}, []int{200_000, 200_000, 200_000, 200_000}, 2},
		"with memory for only the buffer":   {zeoserver.Config{MemoryBytes: buffer}, []int{200_000}, 1},
		"without memory for the buffer":     {zeoserver.Config{MemoryBytes: buffer - 1}, []int{0, 100, 200_000}, 2},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test.cfg.TempDir = t.TempDir()
			srv := serve(t, test.cfg)
			c := srv.connect(t)
			c.tpcBegin(1)
			var blobs [][]byte
			for i, size := range test.sizes {
				blob := make([]byte, size)
				rand.NewChaCha8([32]byte{byte(i)}).Read(blob)
				blobs = append(blobs, blob)
				c.storeBlob(1, uint64(i+1), 0, "record", blob)
			}
			c.must("ping")
			if files, err := os.ReadDir(test.cfg.TempDir); err != nil || len(files) != test.files {
				t.Errorf("the temporary directory has %v, want %d files: %v", files, test.files, err)
			}
			c.must("vote", number(1))
			serial, _ := c.must("tpc_finish", number(1)).TID()
			for i, want := range blobs {
				if got := c.loadBlob(uint64(i+1), serial); !bytes.Equal(got, want) {
					t.Errorf("blob %d of %d bytes reads as %d other bytes", i, len(want), len(got))
				}
			}
		})
	}
}

func TestUploadsReturnTheirMemory(t *testing.T) {
	t.Parallel()
	srv := serve(t, zeoserver.Config{})
	c := srv.connect(t)
	scale := make([]byte, 100_000)
	c.tpcBegin(1)
	c.storeBlob(1, 1, 0, "record", scale)
	c.storeBlob(1, 2, 0, "record", spooledBlob("image"))
	c.must("vote", number(1))
	c.must("tpc_finish", number(1))

	for txn := int64(2); txn <= 3; txn++ { // the second upload replaces the first, and ends with the connection
		c.tpcBegin(txn)
		c.storeBlob(txn, 3, 0, "record", scale)
		c.queue("storeBlobStart")
		c.queue("storeBlobChunk", zeowire.Bytes(scale[:1000]))
		c.must("tpc_abort", number(txn))
	}
	if got := zeoserver.ChargedMemory(srv.Server); got < zeoserver.UploadBuffer {
		t.Errorf("%d bytes are charged during an upload", got)
	}
	c.nc.Close()
	testutil.Eventually(t, time.Minute, time.Millisecond, "the memory is free", func() bool { return zeoserver.ChargedMemory(srv.Server) == 0 })
}
