package filestorage_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// A transaction that has lost all its records is still valid.
func TestTheFileIsSoundWhenItsLastTransactionIsEmpty(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	s := openFor(t, path, filestorage.Options{})
	put(t, s, 0, storagetest.Pickled("root"))
	last := put(t, s, 1, storagetest.Pickled("garbage"))
	if err := s.Pack(t.Context(), storage.PackOptions{Through: last, Decided: true, Garbage: []storage.OID{1}}); err != nil {
		t.Fatal(err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	report, err := filestorage.Check(t.Context(), path, filestorage.InspectOptions{})
	if err != nil || report.Findings != 0 {
		t.Errorf("the check returned %+v, %v; want no findings", report, err)
	}
	s = openFor(t, path, filestorage.Options{})
	if got, err := s.LastTID(t.Context()); got != last || err != nil {
		t.Errorf("LastTID = %v, %v, want %v", got, err, last)
	}
	put(t, s, 1, storagetest.Pickled("goes on"))
}

// Garbage that another storage determined is dropped, even if a concurrent transaction references
// or repeats it.
func TestDecidedGarbageIsNotSparedByALaterLink(t *testing.T) {
	t.Parallel()
	s := temp(t)
	put(t, s, 0, storagetest.Pickled("root", 1))
	put(t, s, 1, storagetest.Pickled("child"))
	cut := put(t, s, 0, storagetest.Pickled("root without a child"))
	hooked(s, func() { undoTxn(t, s, cut) })
	if err := s.Pack(t.Context(), storage.PackOptions{Through: cut, Decided: true, Garbage: []storage.OID{1}}); err != nil {
		t.Fatal(err)
	}
	if got := current(t, s, 0); got != storagetest.Pickled("root", 1) {
		t.Errorf("the root is %q", got)
	}
	_, err := s.LoadBefore(t.Context(), 1, storage.MaxTID)
	wantErr[*storage.NotFoundError](t, err)
}

// memstorage and filestorage find the same garbage, and produce the same log from it.
func TestMemoryAndFileFindTheSameGarbage(t *testing.T) {
	t.Parallel()
	mem, file := memstorage.New("memory"), temp(t)
	both := []storage.Storage{mem, file}
	tid := storage.TID(1 << 40)
	write := func(objects map[storage.OID]string) storage.TID {
		tid++
		for _, s := range both {
			commit(t, s, storage.Meta{TID: tid}, func(txn storage.Txn) (err error) {
				for oid, data := range objects {
					err = errors.Join(err, txn.Store(t.Context(), oid, serialOf(t, s, oid), []byte(data)))
				}
				return err
			})
		}
		return tid
	}
	undo := func(which storage.TID) {
		tid++
		for _, s := range both {
			commit(t, s, storage.Meta{TID: tid}, func(txn storage.Txn) error { return storage.Undo(t.Context(), txn, which) })
		}
	}
	write(map[storage.OID]string{0: storagetest.Pickled("root", 1, 5), 1: storagetest.Pickled("child", 2), 2: storagetest.Pickled("grandchild")})
	write(map[storage.OID]string{3: storagetest.Pickled("garbage", 4), 4: storagetest.Pickled("below garbage"), 5: storagetest.Pickled("leaf")})
	unlink := write(map[storage.OID]string{0: storagetest.Pickled("root"), 3: storagetest.Pickled("garbage again", 4)})
	through := write(map[storage.OID]string{1: storagetest.Pickled("unlinked child", 2)})
	write(map[storage.OID]string{3: storagetest.Pickled("written again later")})
	undo(unlink + 1) // a later record that repeats an earlier one
	decide := func(context.Context) error { return nil }
	inMemory, err := mem.FindGarbage(t.Context(), through, decide)
	if err != nil {
		t.Fatal(err)
	}
	inFile, err := file.FindGarbage(t.Context(), through, decide)
	if err != nil || !slices.Equal(inMemory, inFile) || len(inFile) == 0 {
		t.Fatalf("in memory %v is garbage, in the file %v, %v", inMemory, inFile, err)
	}
	for _, s := range both {
		finder, err := storage.Can[storage.GarbageFinder](s)
		if err == nil {
			err = finder.Pack(t.Context(), storage.PackOptions{Through: through, Decided: true, Garbage: inFile})
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	if m, f := mustDump(t, mem), mustDump(t, file); m != f {
		t.Errorf("memory:\n%s\nfile:\n%s", m, f)
	}
}

// fileWithFlippedBit returns a storage whose root references object 7, with one bit flipped at the offset
// that rot returns. The root was written after early. If long is set, it exceeds the read buffer.
func fileWithFlippedBit(t *testing.T, long bool, rot func(content []byte) int) (s *filestorage.Storage, early storage.TID) {
	t.Helper()
	s, err := filestorage.Open(unchecked(t), filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{})
	succeed(t, err)
	t.Cleanup(func() { succeed(t, s.Close()) })
	text := "root"
	if long {
		text = strings.Repeat("root ", 100_000)
	}
	put(t, s, 7, storagetest.Pickled("in use"))
	put(t, s, 0, storagetest.Pickled("the first root"))
	early = put(t, s, 9, storagetest.Pickled("garbage"))
	put(t, s, 0, storagetest.Pickled(text, 7))
	put(t, s, 8, storagetest.Pickled("the last one"))
	flipBitAt(t, s.Name(), rot)
	return s, early
}

// flipBitAt flips one bit of a file, at the offset that place returns.
func flipBitAt(t *testing.T, path string, place func(content []byte) int) {
	t.Helper()
	content := read(t, path)
	at := place(content)
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err == nil {
		_, err = f.WriteAt([]byte{content[at] ^ 0x40}, int64(at))
		err = errors.Join(err, f.Close())
	}
	if err != nil {
		t.Fatal(err)
	}
}

// referenceOffset returns the offset of the last byte of the last root's reference, and oidOffset that of
// its own oid.
func referenceOffset(content []byte) int {
	return bytes.LastIndex(content, []byte("\x00\x00\x00\x00\x00\x00\x00\x07")) + 7
}

func oidOffset(content []byte) int {
	return bytes.LastIndex(content, []byte(storagetest.Pickled("root", 7))) - 42 + 7
}

// A corrupted reference or oid must not make an object count as garbage.
func TestCorruptRecordsDoNotDetermineGarbage(t *testing.T) {
	t.Parallel()
	for what, rot := range map[string]func([]byte) int{"a reference": referenceOffset, "an object id": oidOffset} {
		for _, later := range []bool{false, true} { // whether the root was written after the pack time
			for _, long := range []bool{false, true} {
				if long && what != "a reference" {
					continue
				}
				s, through := fileWithFlippedBit(t, long, rot)
				if !later {
					through = storage.MaxTID
				}
				want := read(t, s.Name())
				_, findErr := s.FindGarbage(t.Context(), through, func(context.Context) error { return nil })
				for call, err := range map[string]error{"FindGarbage": findErr, "Pack": s.Pack(t.Context(), storage.PackOptions{Through: through, GC: true})} {
					if _, ok := errors.AsType[*storage.CorruptError](err); !ok {
						t.Errorf("%s has changed (later %v, long %v): %s returns %v", what, later, long, call, err)
					}
				}
				if !bytes.Equal(read(t, s.Name()), want) {
					t.Errorf("%s has changed (later %v, long %v): the file was packed", what, later, long)
				}
			}
		}
	}
}

// A commit during a staged pack may reference garbage again, so its checksum must be verified too.
func TestRelinkedVerifiesChecksums(t *testing.T) {
	t.Parallel()
	s := openFor(t, filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{})
	put(t, s, 0, storagetest.Pickled("root"))
	through := put(t, s, 7, storagetest.Pickled("garbage"))
	staged, err := s.StagePack(t.Context(), storage.PackOptions{Through: through, Decided: true, Garbage: []storage.OID{7}})
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := staged.End(t.Context()); err != nil {
			t.Error(err)
		}
	}()
	put(t, s, 0, storagetest.Pickled("root", 7))
	flipBitAt(t, s.Name(), referenceOffset)
	linked, err := staged.Relinked(t.Context(), through, func(context.Context) error { return nil })
	if _, ok := errors.AsType[*storage.CorruptError](err); !ok {
		t.Errorf("linked again are %v, %v", linked, err)
	}
}

// A pack that does not determine garbage continues despite a wrong checksum, and must keep it
// wrong. That also holds if an undo repeats the damaged record and its original transaction is
// dropped.
func TestPackPreservesChecksumMismatches(t *testing.T) {
	t.Parallel()
	for _, undone := range []bool{false, true} {
		s, _ := fileWithFlippedBit(t, false, referenceOffset)
		if undone {
			tid := put(t, s, 0, storagetest.Pickled("a mistake"))
			commit(t, s, storage.Meta{}, func(txn storage.Txn) error { return storage.Undo(t.Context(), txn, tid) })
		}
		for n := range 2 {
			put(t, s, 8, storagetest.Pickled(fmt.Sprint("goes on ", n)))
			if err := s.Pack(t.Context(), storage.PackOptions{Through: storage.MaxTID}); err != nil {
				t.Fatal(err)
			}
			err := s.Pack(t.Context(), storage.PackOptions{Through: storage.MaxTID, GC: true})
			if err != nil {
				t.Fatalf("a pack that is redundant: %v", err)
			}
			put(t, s, 8, storagetest.Pickled("more"))
			err = s.Pack(t.Context(), storage.PackOptions{Through: storage.MaxTID, GC: true})
			if _, ok := errors.AsType[*storage.CorruptError](err); !ok {
				t.Errorf("undone %v, after %d packs: %v", undone, n+1, err)
			}
		}
	}
}
