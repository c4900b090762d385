//go:build long

package filestorage_test

import (
	"context"
	"fmt"
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// changeAndUndo rewrites every object without references, and undoes that. It returns the tid between.
func (l *graphLog) changeAndUndo() (changed storage.TID) {
	before := make([]int64, len(l.refs))
	l.store(func(oid int) (string, int64) {
		before[oid] = l.index[uint64(oid)]
		if oid == 0 {
			return storagetest.Pickled("changed", l.refs[0]...), 0
		}
		return storagetest.Pickled("changed"), 0
	})
	changed = l.tids[len(l.tids)-1]
	l.store(func(oid int) (string, int64) { return "", before[oid] })
	return changed
}

// A search in the order of the graph would read each object separately, or the file once for each
// level (rule N3).
func TestPackReadsAFewPassesInAnyOrderOfReferences(t *testing.T) {
	t.Parallel()
	for shape, refs := range graphShapes() {
		for _, n := range []int{2000, 10_000} {
			for _, undo := range []string{"no undo", "undo before the pack time", "undo after the pack time"} {
				if undo != "no undo" && shape != "tree" {
					continue
				}
				t.Run(fmt.Sprint(shape, "/", n, "/", undo), func(t *testing.T) {
					t.Parallel()
					l, through := newGraphLog(n, refs), storage.MaxTID
					switch undo {
					case "undo before the pack time":
						l.changeAndUndo()
						l.changeAndUndo() // so that back pointers form chains
					case "undo after the pack time":
						through, l.garbage = l.changeAndUndo(), nil
					}
					s, f := l.open(t)
					garbage, err := s.FindGarbage(t.Context(), through, func(context.Context) error { return nil })
					if err != nil || !slices.Equal(garbage, l.garbage) {
						t.Fatalf("found %d objects, %v; want %d", len(garbage), err, len(l.garbage))
					}
					if err := s.Pack(t.Context(), storage.PackOptions{Through: through, Decided: true, Garbage: garbage}); err != nil {
						t.Fatal(err)
					}
					size := int64(len(l.data))
					if reads, bytes := f.reads.Load(), f.bytes.Load(); reads > 50+size>>14 || bytes > 7*size {
						t.Errorf("%d reads of %d bytes, for a file of %d", reads, bytes, size)
					}
					l.wantLive(t, s)
				})
			}
		}
	}
}

// wantLive checks the data of all objects that are not garbage.
func (l *graphLog) wantLive(t *testing.T, s storage.Storage) {
	t.Helper()
	for oid, refs := range l.refs {
		rev, err := s.LoadBefore(t.Context(), storage.OID(oid), storage.MaxTID)
		if _, garbage := slices.BinarySearch(l.garbage, storage.OID(oid)); garbage != (err != nil) ||
			!garbage && string(rev.Data) != storagetest.Pickled("first", refs...) {
			t.Fatalf("object %d is %q, %v", oid, rev.Data, err)
		}
	}
}
