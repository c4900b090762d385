package zeowire_test

import (
	"bytes"
	"runtime/debug"
	"testing"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
)

func TestLargeRepliesShareABuffer(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // a collection frees that buffer
	record := bytes.Repeat([]byte("x"), 2_000_000)
	w := zeowire.Writer{Encoding: zeowire.Pickle}
	reply := func(data []byte) {
		if err := w.LoadReply(zeowire.IntID(1), data, tid, 0); err != nil {
			t.Fatal(err)
		}
	}
	reply([]byte("queued"))
	reply(record)
	first, want := &w.Bytes()[0], bytes.Clone(w.Bytes())
	w.Reset()
	reply([]byte("queued"))
	if &w.Bytes()[0] == first {
		t.Error("a small reply holds the large buffer")
	}
	reply(record)
	if isShared, isRight := &w.Bytes()[0] == first, bytes.Equal(w.Bytes(), want); !isShared || !isRight {
		t.Errorf("the buffer is shared: %v; its frames are right: %v", isShared, isRight)
	}
}
