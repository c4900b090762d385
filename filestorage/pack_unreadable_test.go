package filestorage_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/filestorage/internal/logtest"
	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// wantCorruptionStops checks that neither a search for garbage nor a pack accepts the log of s.
func wantCorruptionStops(t *testing.T, s *filestorage.Storage, opts storage.PackOptions) {
	t.Helper()
	want := read(t, s.Name())
	if garbage, err := s.FindGarbage(t.Context(), opts.Through, decideGarbageAtOnce); !errtype.Is[*storage.CorruptError](err) {
		t.Errorf("the garbage is %v, %v; want a CorruptError", garbage, err)
	}
	if err := s.Pack(t.Context(), opts); !errtype.Is[*storage.CorruptError](err) || !bytes.Equal(read(t, s.Name()), want) {
		t.Errorf("the pack returned %v; want a CorruptError and an unchanged file", err)
	}
}

func TestRecordWithUnreadableReferencesStopsCollection(t *testing.T) {
	t.Parallel()
	for _, place := range []string{"before the pack time", "after it", "ahead of a large commit", "committed during the search"} {
		t.Run(place, func(t *testing.T) {
			t.Parallel()
			s := temp(t)
			put(t, s, 3, storagetest.Pickled("item"))
			put(t, s, 1, storagetest.Pickled("parent", 2))
			opts := storage.PackOptions{Through: put(t, s, 0, storagetest.Pickled("root", 1)), GC: true}
			cut := func() storage.TID { return put(t, s, 2, strings.TrimSuffix(storagetest.Pickled("folder", 3), ".")) }
			switch place {
			case "before the pack time":
				opts.Through = cut()
			case "after it":
				cut()
			case "ahead of a large commit":
				cut()
				putFillers(t, s, 5)
			default:
				_, err := s.FindGarbage(t.Context(), opts.Through, func(context.Context) error { cut(); return nil })
				wantErr[*storage.CorruptError](t, err)
			}
			wantCorruptionStops(t, s, opts)
		})
	}
}

func TestUnreadableCommitDuringAPackStopsCollection(t *testing.T) {
	t.Parallel()
	s := temp(t)
	put(t, s, 1, storagetest.Pickled("item"))
	opts := storage.PackOptions{Through: put(t, s, 0, storagetest.Pickled("root")), GC: true}
	hooked(s, func() { put(t, s, 0, strings.TrimSuffix(storagetest.Pickled("root", 1), ".")) })
	wantErr[*storage.CorruptError](t, s.Pack(t.Context(), opts))
	if serialOf(t, s, 1) == 0 {
		t.Error("the item is lost")
	}
}

// The log has no checksums, so only the oid shows the damage.
func TestPackDoesNotFollowABackPointerToAnotherObject(t *testing.T) {
	t.Parallel()
	for _, undoIsPacked := range []bool{false, true} {
		s := temp(t)
		put(t, s, 2, storagetest.Pickled("item"))
		put(t, s, 0, storagetest.Pickled("root", 2))
		through := put(t, s, 0, storagetest.Pickled("mistake"))
		undo := undoTxn(t, s, through)
		content := read(t, s.Name())
		records := offsetsOf(content).Records
		binary.BigEndian.PutUint64(content[records[4][0]+inRecData:], uint64(records[1][0]))
		opts := storage.PackOptions{Through: through, GC: true}
		if undoIsPacked {
			opts = storage.PackOptions{Through: undo}
		}
		wantCorruptionStops(t, openFor(t, fileWith(t, content), filestorage.Options{Durability: filestorage.NoSync}), opts)
	}
}

// Very old ZODB versions undid a transaction by giving it the status 'u'.
func TestPackDoesNotReviveATransactionThatWasUndoneInPlace(t *testing.T) {
	t.Parallel()
	s := temp(t)
	put(t, s, 0, storagetest.Pickled("obsolete"))
	before := put(t, s, 0, storagetest.Pickled("root"))
	put(t, s, 0, storagetest.Pickled("undone"))
	after := put(t, s, 1, storagetest.Pickled("garbage"))
	content := read(t, s.Name())
	content[offsetsOf(content).Txn[3]+inTxnStatus] = 'u'
	for _, through := range []storage.TID{before, after} {
		s := openFor(t, fileWith(t, content), filestorage.Options{Durability: filestorage.NoSync})
		pack(t, s, through, false)
		if got := current(t, s, 0); got != storagetest.Pickled("root") {
			t.Errorf("the root is %q", got)
		}
	}
}

// The checksum does not cover the status. The packed file would have new block sums, and end at that transaction.
func TestPackRefusesACommitThatLooksUnfinished(t *testing.T) {
	t.Parallel()
	s, before := folderSite(t)
	flipInPlace(t, s, offsetsOf(read(t, s.Name())).Txn[6]+inTxnStatus, ' '^'c')
	wantCorruptionStops(t, s, storage.PackOptions{Through: before})
}

func TestIntactSourceDoesNotHideTheDamageOfAnUndo(t *testing.T) {
	t.Parallel()
	s, _ := folderSite(t)
	undone := put(t, s, 2, storagetest.Pickled("mistake"))
	undo := commit(t, s, storage.Meta{Description: []byte("take it back")}, func(txn storage.Txn) error {
		return storage.Undo(t.Context(), txn, undone)
	})
	flipInPlace(t, s, bytes.Index(read(t, s.Name()), []byte("take it back")), 1)
	pack(t, s, undo, false)
	wantCollectionRefused(t, s)
}

// A repair takes a transaction with a proof for the original.
func TestPackGivesNoProofToDataThatItHasCopied(t *testing.T) {
	t.Parallel()
	s, _ := folderSite(t)
	wantProof := func(tid storage.TID, want storage.Proof) {
		t.Helper()
		if got, err := s.Prove(t.Context(), tid, nil); got != want || err != nil {
			t.Errorf("the proof is %v, %v; want %v", got, err, want)
		}
	}
	mistake := storagetest.Commit(t, s, map[storage.OID]string{2: storagetest.Pickled("mistake", 7), 7: storagetest.Pickled("new")})
	undo := undoTxn(t, s, undoTxn(t, s, undoTxn(t, s, mistake))) // it points to data, and then to a deletion
	later := put(t, s, 3, storagetest.Pickled("later"))
	for _, through := range []storage.TID{undo, later} {
		pack(t, s, through, false)
		wantProof(undo, storage.ProofNone)
		wantProof(later, storage.ProofRight)
	}
}

func TestPackStopsIfItCannotRescueTheLastCopyOfABlob(t *testing.T) {
	t.Parallel()
	s, dir := tempBlobs(t, filestorage.Options{Durability: filestorage.NoSync})
	pack(t, s, rewriteBlobs(t, s), false)
	var folders []string
	for oid := range byte(3) {
		folders = append(folders, filepath.Join(dir, filepath.Dir(bushyPath(oid+1, 0))))
		wantPackStep(t, os.RemoveAll(folders[oid]))
	}
	wantPackStep(t, os.Symlink("nowhere", folders[2])) // the directory cannot be created
	through := put(t, s, 0, "changed")
	if s.Pack(t.Context(), storage.PackOptions{Through: through}) == nil {
		t.Error("the pack has succeeded")
	}
	remove(t, folders[2])
	pack(t, s, through, false)
	for oid := range storage.OID(3) {
		wantBlob(t, s, oid+1, serialOf(t, s, oid+1), "new")
	}
}

// The earlier of two revisions that a pack has kept is not in the object's history.
func TestPackRescuesTheBlobOfARevisionThatOnlyAnUndoKeeps(t *testing.T) {
	t.Parallel()
	s, dir := tempBlobs(t, filestorage.Options{Durability: filestorage.NoSync})
	put(t, s, 0, storagetest.Pickled("obsolete"))
	put(t, s, 0, storagetest.Pickled("root", 1))
	first, second := putBlob(t, s, 1, "first"), putBlob(t, s, 1, "second")
	undoTxn(t, s, second)
	pack(t, s, second, true)
	path := filepath.Join(dir, bushyPath(1, first))
	remove(t, path)
	pack(t, s, second, true)
	if got := string(read(t, path)); got != "first" {
		t.Errorf("the blob is %q", got)
	}
}

// A mirror gives its backends these options if it collects no garbage. No intact replica has then been read.
func TestDecidedPackWithoutCollectionKeepsWhatDamageReplaces(t *testing.T) {
	t.Parallel()
	s, _ := folderSite(t)
	tid := serialOf(t, s, 3) + 1
	commit(t, s, storage.Meta{TID: tid, Extension: checksum.MarkDamaged(uint64(tid), nil)}, func(txn storage.Txn) error {
		return txn.Restore(t.Context(), storage.Record{OID: 2, TID: tid, Data: []byte(storagetest.Pickled("misplaced"))})
	})
	wantPackStep(t, s.Pack(t.Context(), storage.PackOptions{Through: tid, Decided: true}))
	if !bytes.Contains(read(t, s.Name()), []byte("full folder")) {
		t.Error("the last intact revision is gone")
	}
}

func TestDamageThatOnlyABlockSumShowsDeterminesNoGarbage(t *testing.T) {
	t.Parallel()
	l := logtest.New(t, filestorage.NoSync)
	put(t, l.Storage, 0, storagetest.Pickled("the first root", 1))
	putFillers(t, l.Storage, 1) // it completes the block
	l.Rot("first")
	wantCorruptionStops(t, l.Storage, storage.PackOptions{Through: storage.MaxTID, GC: true})
}

func TestTornPackOutputIsKeptIfTheDataFileIsEmpty(t *testing.T) {
	t.Parallel()
	content, _, _ := history(t)
	path, torn := fileWith(t, nil), content[:len(content)-3]
	write(t, path+".pack", torn)
	openFor(t, path, filestorage.Options{})
	if got, _ := os.ReadFile(path + ".pack0"); !bytes.Equal(got, torn) {
		t.Errorf("%d of %d bytes were kept", len(got), len(torn))
	}
}

// The sums of the packed file are computed from whatever the pack has read.
func TestPackedFileIsUncomparedUnlessItsSourceWasChecked(t *testing.T) {
	t.Parallel()
	checked, imported := logtest.New(t, filestorage.NoSync), logtest.New(t, filestorage.NoSync)
	put(t, imported.Storage, 1, "imported")
	imported.Restart(func() { remove(t, imported.Path+".sums") })
	for name, s := range map[string]*filestorage.Storage{"checked": checked.Storage, "imported": imported.Storage, "unchecked": temp(t)} {
		put(t, s, 0, "old")
		pack(t, s, put(t, s, 0, "new"), false)
		if c, err := native.Of(s).Sums.Coverage(t.Context()); c.UncomparedImport != (name != "checked") || err != nil {
			t.Errorf("%s: the coverage is %+v, %v", name, c, err)
		}
	}
}
