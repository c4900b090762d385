package zeoserver_test

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/inspect/past"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoserver"
)

func (s *server) connectView(t *testing.T, name string) (*client, storage.TID) {
	t.Helper()
	c := s.dial(t, zeowire.Pickle)
	last, _ := c.must("register", text(name), zeowire.Bool(true)).TID()
	return c, last
}

func (c *client) failsWith(class, reason, name string, args ...zeowire.Value) {
	c.t.Helper()
	if e := c.fails(class, name, args...); !strings.Contains(e.Error(), reason) {
		c.t.Errorf("%s: %v, want %q", name, e, reason)
	}
}

// Without rule E1: A commit in progress has an earlier tid and appears in the view without an
// invalidation. The client's cache mixes two states.
func TestViewOmitsACommitThatWasInProgress(t *testing.T) {
	t.Parallel()
	srv := serve(t, zeoserver.Config{})
	live := srv.connect(t)
	first := live.commit(write{1, 0, "first"})
	live.stage(1, write{1, first, "in progress"})
	live.must("vote", number(1))
	at := storage.TIDFromTime(time.Now())
	view, _ := srv.connectView(t, "1@"+at.String())
	if voted, _ := live.must("tpc_finish", number(1)).TID(); voted > at {
		t.Fatalf("the commit %v is later than the view's time %v", voted, at)
	}
	if got, serial, end := view.load(1, storage.MaxTID); got != "first" || serial != first || end != 0 {
		t.Errorf("current revision = %q, %v, %v, want the first without an end", got, serial, end)
	}
}

func TestViewServesThePast(t *testing.T) {
	t.Parallel()
	srv := serve(t, zeoserver.Config{})
	live := srv.connect(t)
	first := live.commit(write{1, 0, "first"})
	second := live.commit(write{1, first, "second"})
	later := live.commit(write{1, second, "later"}, write{2, 0, "created later"})
	for range 20 {
		later = live.commit(write{1, later, "later"})
	}
	c, last := srv.connectView(t, "1@"+second.String())
	live.commit(write{1, later, "while the view is open"})

	if again, _ := c.must("lastTransaction").TID(); last != second || again != second {
		t.Errorf("last transaction = %v and %v, want %v", last, again, second)
	}
	if got, serial, end := c.load(1, storage.MaxTID); got != "second" || serial != second || end != 0 {
		t.Errorf("current revision = %q, %v, %v", got, serial, end)
	}
	if got, _, end := c.load(1, second); got != "first" || end != second {
		t.Errorf("earlier revision = %q until %v", got, end)
	}
	c.fails(zeowire.ClassPOSKey, "loadBefore", oid(2), tid(storage.MaxTID))
	c.fails(zeowire.ClassPOSKey, "loadSerial", oid(1), tid(later))
	c.fails(zeowire.ClassPOSKey, "history", oid(2), number(1))
	if entries, _ := c.must("history", oid(1), number(5)).Items(); len(entries) != 2 {
		t.Errorf("history = %v, want 2 entries", entries)
	}
	iterator, n := c.must("iterator_start", zeowire.None(), zeowire.None()), 0
	for !c.must("iterator_next", iterator).IsNone() {
		n++
	}
	if n != 2 {
		t.Errorf("iterated over %d transactions, want 2", n)
	}
	if !c.must("getInvalidations", tid(first)).IsNone() {
		t.Error("a cache from another time was not dropped")
	}
	c.fails(zeowire.ClassReadOnly, "new_oids")
	c.fails(zeowire.ClassReadOnly, "pack", zeowire.Float(1), zeowire.Bool(true))
	c.fails(zeowire.ClassReadOnly, "tpc_begin", number(1), data(""), data(""), zeowire.Dict(), zeowire.None(), text(" "))
}

func TestViewNames(t *testing.T) {
	t.Parallel()
	main, odd := memstorage.New("main"), memstorage.New("odd")
	first := storagetest.Commit(t, main, map[storage.OID]string{1: "main"})
	oddLast := storagetest.Commit(t, odd, map[storage.OID]string{1: "odd"})
	srv := serve(t, zeoserver.Config{Storages: map[string]storage.Storage{"1": main, "1@now": odd}})
	for name, want := range map[string]storage.TID{
		"1@" + first.String(): first, "1@" + time.Now().Format(time.RFC3339Nano): first, "1@now": oddLast, "1@now@now": oddLast,
	} {
		if _, last := srv.connectView(t, name); last != want {
			t.Errorf("%s ends at %v, want %v", name, last, want)
		}
	}
	c := srv.dial(t, zeowire.Pickle)
	for name, reason := range map[string]string{
		"1@": "expected a time", "1@soon": "expected a time", "2@now": "unknown storage", "1@2001-01-01": "before the first transaction",
		"1@2999-01-01": "in the future", "1@" + storage.TIDFromTime(time.Now().Add(time.Hour)).String(): "in the future",
	} {
		c.failsWith(zeowire.ClassValueError, reason, "register", text(name), zeowire.Bool(true))
	}
	c.failsWith(zeowire.ClassReadOnly, "open it read-only", "register", text("1@"+first.String()), zeowire.Bool(false))
}

// Without rule E2: A revision that the pack removed is taken for an object that did not exist yet.
func TestE2ViewFailsAfterAPack(t *testing.T) {
	t.Parallel()
	file, err := filestorage.Open(t.Context(), filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { file.Close() })
	for _, s := range []storage.Storage{file, storagetest.NewMirror(t, "a", "b").Mirror} {
		srv := serve(t, serving(s))
		live := srv.connect(t)
		old := live.commit(write{0, 0, storagetest.Pickled("old")})
		next := live.commit(write{0, old, storagetest.Pickled("new")})
		c, _ := srv.connectView(t, "1@"+old.String())
		pack := storage.Forwarder{Inner: s}.Pack
		if err := pack(t.Context(), storage.PackOptions{Through: old, GC: true}); err != nil {
			t.Fatal(err)
		}
		if got, _, _ := c.load(0, storage.MaxTID); got != storagetest.Pickled("old") {
			t.Errorf("%s: after a pack to the view's time, the root is %q", s.Name(), got)
		}
		if err := pack(t.Context(), storage.PackOptions{Through: next, GC: true}); err != nil {
			t.Fatal(err)
		}
		c.failsWith(zeowire.ClassStorage, "was packed", "loadBefore", oid(0), tid(storage.MaxTID))
		c.failsWith(zeowire.ClassStorage, "was packed", "history", oid(0), number(1))
		c.failsWith(zeowire.ClassStorage, "was packed", "iterator_next", c.must("iterator_start", zeowire.None(), zeowire.None()))
		srv.dial(t, zeowire.Pickle).failsWith(zeowire.ClassValueError, "was packed", "register", text("1@"+old.String()), zeowire.Bool(true))
	}
}

// Without rule E5: A catalog entry for a reverted object is merged into the restored catalog.
func TestE5ConflictsWithARewindAreNotResolved(t *testing.T) {
	t.Parallel()
	for _, byClient := range []bool{false, true} {
		m := mirrorfixture.NewWorld(t, 2).Start()
		cfg := serving(m)
		cfg.ClientConflictResolution = byClient
		c := serve(t, cfg).connect(t)
		to := c.commit(write{1, 0, setOf(5)})
		read := c.commit(write{1, to, setOf(5, 6)})
		report, err := past.MirrorOf(m).Rewind(t.Context(), past.RewindOptions{To: to})
		if err != nil {
			t.Fatal(err)
		}
		if got, _ := c.invalidated(); got != report.TID {
			t.Errorf("invalidation of %v, want %v", got, report.TID)
		}
		c.stage(1, write{1, read, setOf(5, 6, 7)})
		c.fails(zeowire.ClassConflict, "vote", number(1))

		c.commit(write{1, report.TID, setOf(5, 8)})
		c.commit(write{1, report.TID, setOf(5, 9)}) // later conflicts are merged again
		if got, _, _ := c.load(1, storage.MaxTID); got != setOf(5, 8, 9) {
			t.Errorf("merged to %q", got)
		}
	}
}
