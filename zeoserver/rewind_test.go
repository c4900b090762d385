package zeoserver_test

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/inspect/past"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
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
	m := mirrorfixture.NewWorld(t, 2).Start()
	c := serve(t, serving(&wrapper{storage.Forwarder{Inner: storage.Forwarder{Inner: m}}})).connect(t)
	to := c.commit(write{1, 0, setOf(5)})
	read := c.commit(write{1, to, setOf(5, 6)})
	rewindTo(t, m, to)
	c.invalidated()
	c.stage(1, write{1, read, setOf(5, 6, 7)})
	c.fails(zeowire.ClassConflict, "vote", number(1))
}

// A new leader opens the mirror as a restart does.
func TestEarlierRewindsAreNotMergedEither(t *testing.T) {
	t.Parallel()
	for _, test := range []struct{ restart, byClient bool }{{true, false}, {true, true}, {false, false}} {
		w := mirrorfixture.NewWorld(t, 2)
		m := w.Start()
		c := serve(t, serving(m)).connect(t)
		to := c.commit(write{1, 0, setOf(5)}, write{2, 0, setOf(5)})
		read := c.commit(write{1, to, setOf(5, 6)})
		restored := rewindTo(t, m, to)
		c.invalidated()
		last := restored
		for range 5 { // more than the first request for the history returns
			last = c.commit(write{1, last, setOf(5, 8)})
		}
		last = c.commit(write{2, to, setOf(5, 8)})
		if test.restart {
			m.Close()
			m = w.Start()
		} else {
			c.commit(write{3, 0, setOf(1)})
			c.commit(write{2, last, setOf(5, 8, 10)})
			rewindTo(t, m, last) // of another object
		}
		cfg := serving(m)
		cfg.ClientConflictResolution = test.byClient
		c = serve(t, cfg).connect(t)
		c.stage(1, write{1, read, setOf(5, 6, 7)})
		c.fails(zeowire.ClassConflict, "vote", number(1))

		c.commit(write{1, restored, setOf(5, 9)}) // it began after the rewind
		if got, _, _ := c.load(1, storage.MaxTID); got != setOf(5, 8, 9) {
			t.Errorf("%+v: merged to %q", test, got)
		}
	}
}
