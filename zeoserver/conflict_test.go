package zeoserver_test

import (
	"context"
	"encoding/base64"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// setOf is the record of an IISet with small numbers.
func setOf(numbers ...byte) string {
	items := "("
	for _, n := range numbers {
		items += "K" + string([]byte{n})
	}
	if len(numbers) <= 3 { // as picklers write them
		items = items[1:] + string([]byte{0x84 + byte(len(numbers))})
	} else {
		items += "t"
	}
	return "\x80\x03cBTrees.IIBTree\nIISet\nq\x00.\x80\x03" + items + "\x85."
}

func TestConflictsOfBTreesAreMerged(t *testing.T) {
	t.Parallel()
	for _, stageMemory := range []int64{0, 1} { // in memory, in a file
		srv := serve(t, zeoserver.Config{StageMemoryBytes: stageMemory})
		c, other := srv.connect(t), srv.connect(t)
		first := c.commit(write{1, 0, setOf(5)}, write{2, 0, setOf(6)}, write{3, 0, "x"})
		other.commit(write{1, first, setOf(5, 7)}, write{2, first, setOf(6, 7)})
		c.stage(1, write{3, first, "y"}, write{2, first, setOf(1, 6)}, write{1, first, setOf(1, 5)})
		if diff := cmp.Diff(oidsOf(t, c.must("vote", number(1))), []uint64{1, 2}); diff != "" {
			t.Errorf("the client is to forget these (-got +want):\n%s", diff)
		}
		third, _ := c.must("tpc_finish", number(1)).TID()
		for o, want := range map[uint64]string{1: setOf(1, 5, 7), 2: setOf(1, 6, 7), 3: "y"} {
			if got, serial, _ := c.load(o, storage.MaxTID); got != want || serial != third {
				t.Errorf("object %d is %q", o, got)
			}
		}
		for {
			if tid, oids := other.invalidated(); tid == third {
				if diff := cmp.Diff(oids, []uint64{1, 2, 3}); diff != "" {
					t.Errorf("oids invalidated for the other client (-got +want):\n%s", diff)
				}
				break
			}
		}
		if st := srv.Status()["1"]; st.Conflicts != 0 || st.ConflictsResolved != 2 {
			t.Errorf("%d conflicts, %d resolved", st.Conflicts, st.ConflictsResolved)
		}
	}
}

// wordsOf is the record of an IOBucket of a text index. Word i maps to a dict that holds the
// document docs[i].
func wordsOf(docs ...byte) string {
	items := ""
	for i, doc := range docs {
		items += string([]byte{'K', byte(i), '}', 'q', byte(i + 1), '(', 'K', doc, 'K', 1, 'u'})
	}
	return "\x80\x03cBTrees.IOBTree\nIOBucket\nq\x00.\x80\x03(" + items + "t\x85."
}

func TestChangesToDifferentWordsOfATextIndexAreMergedAndUndone(t *testing.T) {
	t.Parallel()
	c := serve(t, zeoserver.Config{}).connect(t)
	first := c.commit(write{1, 0, wordsOf(1, 1, 1)})
	second := c.commit(write{1, first, wordsOf(2, 1, 1)})
	c.commit(write{1, first, wordsOf(1, 1, 3)})
	if got, _, _ := c.load(1, storage.MaxTID); got != wordsOf(2, 1, 3) {
		t.Errorf("merged to %q", got)
	}
	c.stage(1, write{1, first, wordsOf(4, 1, 1)})
	c.fails(zeowire.ClassConflict, "vote", number(1))

	c.tpcBegin(2)
	c.queue("undoa", undoIDOf(second), number(2))
	c.must("vote", number(2))
	c.must("tpc_finish", number(2))
	if got, _, _ := c.load(1, storage.MaxTID); got != wordsOf(1, 1, 3) {
		t.Errorf("after the undo it is %q", got)
	}
}

// menuOf is the record of an IOBucket whose only value is a tuple with a dict of the given keys.
func menuOf(keys string) string {
	items := ""
	for _, key := range []byte(keys) {
		items += string([]byte{'K', key, 'N'})
	}
	return "\x80\x02cBTrees.IOBTree\nIOBucket\n.\x80\x02K\x01}(" + items + "u\x85\x86\x85."
}

// Python's BTrees would take the reordered menu as unchanged, so the client must not be asked to merge.
func TestTheReorderingOfADictIsNotLostInAMergeOrAnUndo(t *testing.T) {
	t.Parallel()
	c := serve(t, zeoserver.Config{ClientConflictResolution: true}).connect(t)
	first := c.commit(write{1, 0, menuOf("ab")})
	reordering := c.commit(write{1, first, menuOf("ba")})
	c.stage(1, write{1, first, menuOf("abc")})
	c.fails(zeowire.ClassConflict, "vote", number(1))

	c.commit(write{1, reordering, menuOf("bac")})
	c.tpcBegin(2)
	c.queue("undoa", undoIDOf(reordering), number(2))
	c.fails(zeowire.ClassMultipleUndo, "vote", number(2))
}

func TestTheOrderOfAPython2DictCausesNoConflict(t *testing.T) {
	t.Parallel()
	c := serve(t, serving(python2{memstorage.New("old")})).dial(t, zeowire.Pickle)
	c.w.Encoding, c.dec.Encoding = zeowire.Pickle2, zeowire.Pickle2
	c.must("register", text("1"), zeowire.Bool(false))
	first := c.commit(write{1, 0, menuOf("ab")})
	c.commit(write{1, first, menuOf("ba")})
	c.commit(write{1, first, menuOf("abc")})
}

func TestOnlyWhatIsNotMergedGoesToTheClient(t *testing.T) {
	t.Parallel()
	srv := serve(t, zeoserver.Config{ClientConflictResolution: true})
	c, other := srv.connect(t), srv.connect(t)
	first := c.commit(write{1, 0, setOf(5)}, write{2, 0, "x"}, write{3, 0, setOf(5)})
	second := other.commit(write{1, first, setOf(5, 7)}, write{2, first, "theirs"}, write{3, first, setOf(5, 7)})
	c.stage(1, write{1, first, setOf(1, 5)}, write{2, first, "mine"}, write{3, first, setOf(5, 7)})
	items, _ := c.must("vote", number(1)).Items()
	if len(items) != 2 { // 3: both have inserted the same key
		t.Fatalf("the client is sent %v", items)
	}
	c.queue("storea", oid(2), tid(second), data("resolved"), number(1))
	c.queue("storea", oid(3), tid(second), data(setOf(5, 7)), number(1))
	if diff := cmp.Diff(oidsOf(t, c.must("vote", number(1))), []uint64{1}); diff != "" {
		t.Errorf("the client is to forget these (-got +want):\n%s", diff)
	}
	c.must("tpc_finish", number(1))
	for o, want := range map[uint64]string{1: setOf(1, 5, 7), 2: "resolved", 3: setOf(5, 7)} {
		if got, _, _ := c.load(o, storage.MaxTID); got != want {
			t.Errorf("object %d is %q", o, got)
		}
	}
}

func TestAConflictThatCannotBeMergedIsAnError(t *testing.T) {
	t.Parallel()
	srv := serve(t, zeoserver.Config{})
	c := srv.connect(t)
	first := c.commit(write{1, 0, setOf(5)}, write{2, 0, setOf(5)})
	second := c.commit(write{1, first, setOf(5, 6)}, write{2, first, setOf(5, 7)})
	c.stage(1, write{1, first, setOf(1, 5)}, write{2, first, setOf(7)})
	conflict, _ := c.fails(zeowire.ClassConflict, "vote", number(1)).Conflict()
	want := zeowire.Conflict{OID: 2, Committed: second, Read: first, ClassName: "BTrees.IIBTree.IISet"}
	if conflict != want {
		t.Errorf("got %+v, want %+v", conflict, want)
	}
	if got, _, _ := c.load(1, storage.MaxTID); got != setOf(5, 6) {
		t.Errorf("a refused transaction has written %q", got)
	}
}

func undoIDOf(tid storage.TID) zeowire.Value {
	b := tid.Bytes()
	return data(base64.StdEncoding.EncodeToString(b[:]))
}

func TestAnUndoOfMergeableChangesIsMerged(t *testing.T) {
	t.Parallel()
	srv := serve(t, zeoserver.Config{})
	c := srv.connect(t)
	first := c.commit(write{1, 0, setOf(5)}, write{3, 0, "x"})
	second := c.commit(write{1, first, setOf(5, 6)}, write{2, 0, "new"}, write{3, first, "y"})
	third := c.commit(write{1, second, setOf(5, 6, 7)})

	c.tpcBegin(1)
	c.queue("undoa", undoIDOf(second), number(1))
	if diff := cmp.Diff(oidsOf(t, c.must("vote", number(1))), []uint64{1, 2, 3}); diff != "" {
		t.Errorf("the client is to forget these (-got +want):\n%s", diff)
	}
	c.must("tpc_finish", number(1))
	for o, want := range map[uint64]string{1: setOf(5, 7), 3: "x"} {
		if got, _, _ := c.load(o, storage.MaxTID); got != want {
			t.Errorf("object %d is %q", o, got)
		}
	}
	c.fails(zeowire.ClassPOSKey, "loadBefore", oid(2), tid(storage.MaxTID))
	if got, _, _ := c.load(1, third+1); got != setOf(5, 6, 7) {
		t.Errorf("history has changed to %q", got)
	}

	// If one object cannot be merged, nothing is undone.
	_, latest, _ := c.load(1, storage.MaxTID)
	fourth := c.commit(write{1, latest, setOf(5, 7, 8)}, write{3, latest, "z"})
	c.commit(write{1, fourth, setOf(5, 7, 8, 9)}, write{3, fourth, "other"})
	c.tpcBegin(2)
	c.queue("undoa", undoIDOf(fourth), number(2))
	c.fails(zeowire.ClassMultipleUndo, "vote", number(2))
	if got, _, _ := c.load(1, storage.MaxTID); got != setOf(5, 7, 8, 9) {
		t.Errorf("a refused undo has written %q", got)
	}
}

func TestUndosOfOneTransactionAreMergedTogether(t *testing.T) {
	t.Parallel()
	for name, undone := range map[string][]int{"latest first": {2, 1}, "earliest first": {1, 2}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := serve(t, zeoserver.Config{}).connect(t)
			tids := []storage.TID{c.commit(write{1, 0, setOf(5)}, write{3, 0, "x"})}
			commit := func(set string, others ...write) {
				last := tids[len(tids)-1]
				tids = append(tids, c.commit(append(others, write{1, last, set})...))
			}
			commit(setOf(5, 6), write{3, tids[0], "y"})
			commit(setOf(5, 6, 7), write{2, 0, "new"})
			commit(setOf(5, 6, 7, 8))

			c.tpcBegin(1)
			for _, i := range undone {
				c.queue("undoa", undoIDOf(tids[i]), number(1))
			}
			if diff := cmp.Diff(oidsOf(t, c.must("vote", number(1))), []uint64{1, 2, 3}); diff != "" {
				t.Errorf("the client is to forget these (-got +want):\n%s", diff)
			}
			c.must("tpc_finish", number(1))
			for o, want := range map[uint64]string{1: setOf(5, 8), 3: "x"} {
				if got, _, _ := c.load(o, storage.MaxTID); got != want {
					t.Errorf("object %d is %q", o, got)
				}
			}
			c.fails(zeowire.ClassPOSKey, "loadBefore", oid(2), tid(storage.MaxTID))
		})
	}
}

func TestManyUndosAreMerged(t *testing.T) {
	t.Parallel()
	const undos = 150
	for name, memory := range map[string]int64{"in memory": 0, "spilled": 1 << 10} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := serve(t, zeoserver.Config{StageMemoryBytes: memory}).connect(t)
			set := []byte{0}
			tids := []storage.TID{c.commit(write{1, 0, setOf(set...)})}
			for n := range byte(undos + 1) {
				set = append(set, n+1)
				tids = append(tids, c.commit(write{1, tids[n], setOf(set...)}))
			}
			c.tpcBegin(1)
			for i := undos; i > 0; i-- {
				c.queue("undoa", undoIDOf(tids[i]), number(1))
			}
			c.must("vote", number(1))
			c.must("tpc_finish", number(1))
			if got, _, _ := c.load(1, storage.MaxTID); got != setOf(0, undos+1) {
				t.Errorf("the set is %q", got)
			}
		})
	}
}

func TestUndosThatCannotAllBeMergedChangeNothing(t *testing.T) {
	t.Parallel()
	c := serve(t, zeoserver.Config{}).connect(t)
	first := c.commit(write{1, 0, setOf(5)}, write{3, 0, "x"})
	second := c.commit(write{1, first, setOf(5, 6)}, write{3, first, "y"})
	third := c.commit(write{1, second, setOf(5, 6, 7)}, write{2, 0, setOf(1)})
	c.commit(write{2, third, setOf(1, 2)}, write{3, second, "z"})
	fifth := c.commit(write{1, third, setOf(5, 6, 7, 8)})
	c.commit(write{1, fifth, setOf(5, 6, 7, 8, 9)})
	for n, undone := range [][]storage.TID{
		{third, second},    // "y" was changed
		{third, first},     // an object is created and changed
		{fifth, fifth + 1}, // there is no such transaction
	} {
		id := number(int64(n) + 1)
		c.tpcBegin(int64(n) + 1)
		for _, tid := range undone {
			c.queue("undoa", undoIDOf(tid), id)
		}
		c.fails(zeowire.ClassMultipleUndo, "vote", id)
		for o, want := range map[uint64]string{1: setOf(5, 6, 7, 8, 9), 2: setOf(1, 2), 3: "z"} {
			if got, _, _ := c.load(o, storage.MaxTID); got != want {
				t.Errorf("%v: a refused undo has written %q", undone, got)
			}
		}
	}
}

// TestBackendsGetTheSameMergedRecord serves a mirror with one backend that would merge conflicts
// itself.
func TestBackendsGetTheSameMergedRecord(t *testing.T) {
	t.Parallel()
	world := mirrorfixture.NewWorld(t, 2)
	behind := serve(t, zeoserver.Config{ClientConflictResolution: true})
	world.Config.Backends = append(world.Config.Backends, storage.Backend{Name: "remote",
		Open: func(ctx context.Context) (storage.Storage, error) {
			return zeoclient.Open(ctx, zeoclient.Options{Addresses: []string{behind.addr}, Storage: "1", TempDir: t.TempDir()})
		}})
	mirror, err := raidstorage.Open(t.Context(), world.Config)
	if err != nil {
		t.Fatal(err)
	}
	c := serve(t, serving(mirror)).connect(t)
	first := c.commit(write{1, 0, setOf(5)})
	var ten storage.TID
	for n := byte(6); n < 20; n++ {
		if tid := c.commit(write{1, first, setOf(5, n)}); n == 10 {
			ten = tid
		}
	}
	want, _, _ := c.load(1, storage.MaxTID)
	if want != setOf(5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19) {
		t.Errorf("merged to %q", want)
	}
	for _, disk := range world.Disks {
		if rev, err := disk.LoadBefore(t.Context(), 1, storage.MaxTID); err != nil || string(rev.Data) != want {
			t.Errorf("%s has %q %v", disk.Name(), rev.Data, err)
		}
	}
	behindIt := behind.connect(t)
	if got, _, _ := behindIt.load(1, storage.MaxTID); got != want {
		t.Errorf("the server behind has %q", got)
	}

	c.tpcBegin(1)
	c.queue("undoa", undoIDOf(ten), number(1))
	c.must("vote", number(1))
	c.must("tpc_finish", number(1))
	want = setOf(5, 6, 7, 8, 9, 11, 12, 13, 14, 15, 16, 17, 18, 19)
	for _, reader := range []*client{c, behindIt} {
		if got, _, _ := reader.load(1, storage.MaxTID); got != want {
			t.Errorf("after an undo it is %q", got)
		}
	}
	if st := behind.Status()["1"]; st.ConflictsResolved != 0 {
		t.Errorf("the server behind has merged %d conflicts of the mirror", st.ConflictsResolved)
	}
	if st := mirror.Status(); len(st.Membership.InSync) != 3 {
		t.Errorf("in sync: %v", st.Membership.InSync)
	}
}
