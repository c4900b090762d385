package filestorage_test

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// unsyncedFile saves the time of fsyncs in a storage that writes checksums.
type unsyncedFile struct{ filestorage.File }

func (unsyncedFile) Sync() error { return nil }

// unchecked returns a context for a storage that ignores its block sums, so that only the checksums of its transactions show damage.
func unchecked(t *testing.T) context.Context {
	return openargs.With(t.Context(), func(a *openargs.Args) { a.OnDamage = func(uint64) {} })
}

// folderSite returns a storage in which only the sixth transaction refers to object 4. It writes
// object 2. Transaction before precedes it, and object 3 changes after it.
func folderSite(t *testing.T) (s *filestorage.Storage, before storage.TID) {
	t.Helper()
	s, err := filestorage.OpenWith(unchecked(t), filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{},
		func(f filestorage.File) filestorage.File { return unsyncedFile{f} })
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })
	put(t, s, 0, storagetest.Pickled("obsolete root"))
	put(t, s, 0, storagetest.Pickled("root", 2, 3))
	put(t, s, 2, storagetest.Pickled("empty folder"))
	put(t, s, 3, storagetest.Pickled("neighbour"))
	before = put(t, s, 4, storagetest.Pickled("item"))
	put(t, s, 2, storagetest.Pickled("full folder", 4))
	put(t, s, 3, storagetest.Pickled("changed neighbour"))
	return s, before
}

// flipInPlace flips bits of one byte in the file of the open storage s.
func flipInPlace(t *testing.T, s *filestorage.Storage, at int, bits byte) {
	t.Helper()
	f, err := os.OpenFile(s.Name(), os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.WriteAt([]byte{read(t, s.Name())[at] ^ bits}, int64(at)); err != nil {
		t.Fatal(err)
	}
}

func wantCollectionRefused(t *testing.T, s *filestorage.Storage) {
	t.Helper()
	put(t, s, 9, storagetest.Pickled("so that the pack is not redundant"))
	if err := s.Pack(t.Context(), storage.PackOptions{Through: storage.MaxTID, GC: true}); !errtype.Is[*storage.CorruptError](err) {
		t.Errorf("a pack with garbage collection returned %v, want a CorruptError", err)
	}
	if serialOf(t, s, 4) == 0 {
		t.Error("the item is lost")
	}
}

// Without rule K19: A pack takes a record with a flipped oid for an old revision of another object, and
// drops it with its checksum. The next pack deletes what only that record referred to.
func TestNoPackHidesAFlippedField(t *testing.T) {
	t.Parallel()
	reference := inRecData + strings.Index(storagetest.Pickled("full folder", 4), "\x00\x00\x04") + 2
	for name, field := range map[string]struct {
		inRecord bool
		at       int
		bits     byte
	}{
		"tid": {false, 7, 1}, "length": {false, 15, 1}, "status": {false, 16, ' ' ^ 'u'}, "extension length": {false, 22, 1},
		"extension": {false, 23, 1}, "checksum": {true, -2, 1}, "oid of a neighbour": {true, 7, 1}, "unused oid": {true, 6, 1},
		"serial": {true, inRecTID + 7, 1}, "previous record": {true, inRecPrev + 7, 1}, "transaction pointer": {true, inRecTxn + 7, 1},
		"size": {true, inRecSize + 7, 1}, "reference": {true, reference, 1},
	} {
		for _, opts := range []storage.PackOptions{{}, {Decided: true, GC: true}} {
			t.Run(fmt.Sprint(name, "/decided=", opts.Decided), func(t *testing.T) {
				t.Parallel()
				s, before := folderSite(t)
				offsets := offsetsOf(read(t, s.Name()))
				start := offsets.Txn[6]
				if field.inRecord {
					start = offsets.Records[6][0]
				}
				flipInPlace(t, s, start+field.at, field.bits)
				if err := s.Pack(t.Context(), storage.PackOptions{Through: before, GC: true}); !errtype.Is[*storage.CorruptError](err) {
					t.Errorf("a pack to before the damage returned %v, want a CorruptError", err)
				}
				for _, opts.Through = range []storage.TID{before, storage.MaxTID} {
					if err := s.Pack(t.Context(), opts); err != nil && !errtype.Is[*storage.CorruptError](err) {
						t.Fatal(err)
					}
					wantCollectionRefused(t, s)
				}
				if rev, _ := s.LoadBefore(t.Context(), 2, storage.MaxTID); bytes.Contains(rev.Data, []byte("empty")) {
					t.Error("the folder has returned to an old revision")
				}
			})
		}
	}
}

// In a copy, nothing but the mark shows that a record may belong to another object.
func TestPackKeepsWhatCopiedDamageReplaces(t *testing.T) {
	t.Parallel()
	s, _ := folderSite(t)
	tid := serialOf(t, s, 3) + 1
	commit(t, s, storage.Meta{TID: tid, Extension: checksum.MarkDamaged(uint64(tid), nil)}, func(txn storage.Txn) error {
		return txn.Restore(t.Context(), storage.Record{OID: 2, TID: tid, Data: []byte(storagetest.Pickled("misplaced"))})
	})
	commit(t, s, storage.Meta{TID: tid + 1}, func(txn storage.Txn) error {
		return txn.Restore(t.Context(), storage.Record{OID: 2, TID: tid + 1})
	})
	for range 2 {
		if err := s.Pack(t.Context(), storage.PackOptions{Through: storage.MaxTID}); err != nil {
			t.Fatal(err)
		}
		for data, want := range map[string]bool{"empty folder": false, "full folder": true, "misplaced": true} {
			if got := bytes.Contains(read(t, s.Name()), []byte(data)); got != want {
				t.Errorf("the file holds %q: %v, want %v", data, got, want)
			}
		}
		if serialOf(t, s, 2) != 0 {
			t.Error("the deleted object is back")
		}
		wantCollectionRefused(t, s)
	}
}

func TestUndoDoesNotHideDamageFromAPack(t *testing.T) {
	t.Parallel()
	for _, description := range []int{0, 10_000} { // a transaction with long metadata has no checksum
		s, _ := folderSite(t)
		undone := put(t, s, 2, storagetest.Pickled("mistake"))
		commit(t, s, storage.Meta{Description: bytes.Repeat([]byte("x"), description)}, func(txn storage.Txn) error {
			return storage.Undo(t.Context(), txn, undone)
		})
		flipInPlace(t, s, bytes.Index(read(t, s.Name()), []byte("full folder")), 1)
		err := s.Pack(t.Context(), storage.PackOptions{Through: storage.MaxTID, Decided: true, GC: true})
		if refused := err != nil; refused != (description > 0) {
			t.Errorf("with a description of %d bytes, the pack returned %v", description, err)
		}
		wantCollectionRefused(t, s)
	}
}
