package zeowire_test

import (
	"bytes"
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
)

func TestBlobChunkFrameEnclosesTheContentsOfAMessage(t *testing.T) {
	t.Parallel()
	for _, enc := range []zeowire.Encoding{zeowire.Pickle, zeowire.Pickle2, zeowire.Msgpack} {
		for _, size := range []int{0, 255, 256, 65535, 65536} {
			contents, want := bytes.Repeat([]byte("x"), size), zeowire.Writer{Encoding: enc}
			call := zeowire.AsyncCall(zeowire.ReceiveBlobChunk, zeowire.OID(1), zeowire.TID(2), zeowire.Bytes(contents))
			if err := want.Message(call); err != nil {
				t.Fatal(err)
			}
			head, tail, err := zeowire.BlobChunkFrame(enc, 1, 2, size)
			if err != nil || !bytes.Equal(slices.Concat(head, contents, tail), want.Bytes()) {
				t.Errorf("%v, %d bytes: the frame is %q ... %q, %v", enc, size, head, tail, err)
			}
		}
	}
}
