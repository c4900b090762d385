package zeoserver_test

import (
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestAnUndoDoesNotDiscardALaterChangeOfABlob(t *testing.T) {
	t.Parallel()
	c := serve(t, serving(storagetest.NewMirror(t, "a", "b"))).connect(t)
	prefix := strings.Repeat("x", 100_000)
	var last storage.TID
	finish := func() storage.TID {
		c.must("vote", number(1))
		last, _ = c.must("tpc_finish", number(1)).TID()
		return last
	}
	edit := func(contents string) storage.TID {
		c.tpcBegin(1)
		c.storeBlob(1, 1, last, "record", []byte(prefix+contents))
		return finish()
	}
	undo := func(tids ...storage.TID) {
		c.tpcBegin(1)
		for _, tid := range tids {
			c.queue("undoa", undoIDOf(tid), number(1))
		}
	}
	want := func(contents string) {
		t.Helper()
		if got := strings.TrimPrefix(string(c.loadBlob(1, last)), prefix); got != contents {
			t.Errorf("the blob ends in %.20q, want %q", got, contents)
		}
	}
	a, b, third, d := edit("a"), edit("b"), edit("c"), edit("d")
	for _, tids := range [][]storage.TID{{a}, {third}, {d, b}} {
		undo(tids...)
		c.fails(zeowire.ClassMultipleUndo, "vote", number(1))
	}
	undo(d, third)
	finish()
	want("b")
	undo(b) // its contents are current again
	finish()
	want("a")
}
