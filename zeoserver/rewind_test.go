package zeoserver_test

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/mirrortest"
	"github.com/zeoraid/raidstorage/internal/past"
	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

func rewindTo(t *testing.T, s storage.Storage, to storage.TID) storage.TID {
	t.Helper()
	report, err := past.MirrorOf(s).Rewind(t.Context(), past.RewindOptions{To: to})
	if err != nil {
		t.Fatal(err)
	}
	return report.TID
}

func TestWrappedMirrorDoesNotMergeAcrossARewind(t *testing.T) {
	t.Parallel()
	type wrapper struct{ storage.Forwarder }
	m := mirrortest.NewWorld(t, 2).Start()
	c := serve(t, serving(&wrapper{storage.Forwarder{Inner: storage.Forwarder{Inner: m}}})).connect(t)
	to := c.commit(write{1, 0, setOf(5)})
	read := c.commit(write{1, to, setOf(5, 6)})
	rewindTo(t, m, to)
	c.invalidated()
	c.stage(1, write{1, read, setOf(5, 6, 7)})
	c.fails(zeowire.ClassConflict, "vote", number(1))
}
