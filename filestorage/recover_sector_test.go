package filestorage_test

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// badBlock fails the reads of the bytes between from and to.
type badBlock struct {
	io.ReaderAt
	from, to int64
	failures *int
}

func (r badBlock) ReadAt(b []byte, off int64) (int, error) {
	if off >= r.to || off+int64(len(b)) <= r.from {
		return r.ReaderAt.ReadAt(b, off)
	}
	*r.failures++
	n, _ := r.ReaderAt.ReadAt(b[:max(0, r.from-off)], off)
	return n, syscall.EIO
}

// recoverAround recovers a file whose block at offset bad is unreadable, as is its folio in the page cache.
func recoverAround(t *testing.T, path string, bad int64, whole bool) (fresh string, all []filestorage.Finding) {
	t.Helper()
	const folio = 16 * osfile.DirectBlock
	fresh, failures := filepath.Join(testutil.MemoryDir(t), "Fresh.fs"), 0
	opts := filestorage.InspectOptions{Opaque: true, WholeOnly: whole, Found: func(f filestorage.Finding) { all = append(all, f) }}
	err := filestorage.RecoverThrough(t.Context(), path, fresh, opts, func(file io.ReaderAt, direct bool) io.ReaderAt {
		if direct {
			return badBlock{file, bad, bad + osfile.DirectBlock, &failures}
		}
		return badBlock{file, bad - bad%folio, bad - bad%folio + folio, new(int)}
	})
	if kinds := kindsOf(all); err != nil || failures != 1 || kinds["unreadable"] == 0 {
		t.Fatalf("block at %d: got error %v, %d failed reads and the findings %v", bad, err, failures, kinds)
	}
	return fresh, all
}

// revisionsOf returns the data of each record, and under oid 1<<63 the description of each transaction.
func revisionsOf(t *testing.T, path string) map[[2]uint64]storage.Record {
	s := openFor(t, path, filestorage.Options{ReadOnly: true})
	defer s.Close()
	all := make(map[[2]uint64]storage.Record)
	for txn, err := range s.Iterate(t.Context(), 0, storage.MaxTID) {
		if err != nil {
			t.Fatal(err)
		}
		all[[2]uint64{1 << 63, uint64(txn.TID)}] = storage.Record{Data: bytes.Clone(txn.Description)}
		for r, err := range txn.Records {
			if err != nil {
				t.Fatal(err)
			}
			r.Data = bytes.Clone(r.Data)
			all[[2]uint64{uint64(r.OID), uint64(r.TID)}] = r
		}
	}
	return all
}

// wantOnlyCommittedData checks that fresh has nothing that differs from intact, unless the findings list it as lost.
func wantOnlyCommittedData(t *testing.T, what string, intact, fresh map[[2]uint64]storage.Record, all []filestorage.Finding) {
	t.Helper()
	listed := make(map[[2]uint64]bool)
	for _, f := range all {
		if f.Kind == "lost" && f.Object {
			listed[[2]uint64{uint64(f.OID), uint64(f.TID)}] = true
		}
	}
	for id, r := range fresh {
		want, exists := intact[id]
		mayBeEmpty := id[0] == 1<<63 || want.DataTID != 0 && listed[id]
		if !exists || !bytes.Equal(r.Data, want.Data) && !(len(r.Data) == 0 && mayBeEmpty) {
			t.Errorf("%s: %x has %.30q, want %.30q", what, id, r.Data, want.Data)
		}
	}
}

// Without checksums and pickles, nothing but the read error shows that zeros are not data.
func TestRecoverSkipsABadSectorInAnyBlock(t *testing.T) {
	t.Parallel()
	for seed := range uint64(sized(12, 2)) {
		l := newCheckedLog(t, map[bool]filestorage.Durability{true: filestorage.NoSync}[seed%2 == 0])
		l.edit(rand.New(rand.NewPCG(seed, 7)), 50)
		l.Must(l.Close())
		intact, file := revisionsOf(t, l.Path), read(t, l.Path)
		for bad := 0; bad < len(file); bad += osfile.DirectBlock {
			for _, whole := range []bool{false, true} {
				what := fmt.Sprintf("seed %d, block at %d, whole %v", seed, bad, whole)
				path, all := recoverAround(t, l.Path, int64(bad), whole)
				fresh := revisionsOf(t, path)
				wantOnlyCommittedData(t, what, intact, fresh, all)
				if found, _ := check(t, path, filestorage.InspectOptions{Opaque: true}); len(found) > 0 {
					t.Errorf("%s: the copy has the findings %v", what, found)
				}
				for id := range intact { // only the transactions that touch the block may lack anything
					tid := storage.TID(id[1]).Bytes()
					first, next := bytes.Index(file, tid[:]), bytes.LastIndex(file, tid[:])+10_000
					if _, copied := fresh[id]; !copied && (first >= bad+osfile.DirectBlock || next < bad) {
						t.Errorf("%s: %x is lost", what, id)
					}
				}
			}
		}
	}
}

// The edges of the block cut each field of a transaction header, a record header and a back pointer in turn.
func TestRecoverTrustsNoHeaderThatABadSectorCuts(t *testing.T) {
	t.Parallel()
	for shift := 0; shift < 260; shift += sized(1, 5) {
		l := newCheckedLog(t, filestorage.NoSync)
		put(t, l.Storage, 0x0101, strings.Repeat("a", osfile.DirectBlock-80-shift))
		put(t, l.Storage, 0x0202, "reused")
		undone := put(t, l.Storage, 0x0202, "undone")
		for _, filler := range []int{1, 2 * osfile.DirectBlock} {
			var err error
			undone, err = storage.Update(t.Context(), l.Storage, storage.Meta{Description: []byte("undo")}, func(txn storage.Txn) error {
				if err := txn.(storage.UndoTxn).Undo(t.Context(), undone); err != nil {
					return err
				}
				return txn.Store(t.Context(), storage.OID(0x0300+filler), 0, bytes.Repeat([]byte("z"), filler))
			})
			l.Must(err)
			if filler == 1 {
				undone = put(t, l.Storage, 0x0202, "undone too")
			}
		}
		put(t, l.Storage, 0x0404, "last")
		l.Must(l.Close())
		intact := revisionsOf(t, l.Path)
		for _, bad := range []int64{0, osfile.DirectBlock} {
			path, all := recoverAround(t, l.Path, bad, false)
			wantOnlyCommittedData(t, fmt.Sprintf("shift %d, block at %d", shift, bad), intact, revisionsOf(t, path), all)
		}
	}
}
