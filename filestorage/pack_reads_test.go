//go:build long

package filestorage_test

import (
	"encoding/binary"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// graphLog is a log with a graph of objects, whose records are in random order.
type graphLog struct {
	rawLog
	refs    [][]storage.OID // by oid
	garbage []storage.OID
}

// newGraphLog returns a log of n objects. refs returns the references of one of them.
func newGraphLog(n int, refs func(oid, n int) []int) *graphLog {
	l := &graphLog{rawLog: rawLog{data: []byte("FS30"), index: make(map[uint64]int64)}, refs: make([][]storage.OID, n)}
	for oid := range n {
		for _, ref := range refs(oid, n) {
			l.refs[oid] = append(l.refs[oid], storage.OID(ref))
		}
	}
	reached := map[storage.OID]bool{0: true}
	for todo := []storage.OID{0}; len(todo) > 0; todo = todo[1:] {
		for _, ref := range l.refs[todo[0]] {
			if int(ref) < n && !reached[ref] {
				reached[ref], todo = true, append(todo, ref)
			}
		}
	}
	for oid := range storage.OID(n) {
		if !reached[oid] {
			l.garbage = append(l.garbage, oid)
		}
	}
	l.store(func(oid int) (string, int64) { return storagetest.Pickled("first", l.refs[oid]...), 0 })
	return l
}

// store writes every object, in random order. record returns its data or its back pointer.
func (l *graphLog) store(record func(oid int) (data string, back int64)) {
	be := binary.BigEndian
	for oids := range slices.Chunk(rand.New(rand.NewPCG(1, uint64(len(l.tids)))).Perm(len(l.refs)), 100) {
		tid, pos := risingTIDs(len(l.tids)), len(l.data)
		b := append(be.AppendUint64(be.AppendUint64(l.data, uint64(tid)), 0), " \x00\x00\x00\x00\x00\x00"...)
		for _, oid := range oids {
			data, back := record(oid)
			at := int64(len(b))
			for _, field := range []uint64{uint64(oid), uint64(tid), uint64(l.index[uint64(oid)]), uint64(pos)} {
				b = be.AppendUint64(b, field)
			}
			if b = append(be.AppendUint64(append(b, 0, 0), uint64(len(data))), data...); data == "" {
				b = be.AppendUint64(b, uint64(back))
			}
			l.index[uint64(oid)] = at
		}
		be.PutUint64(b[pos+8:], uint64(len(b)-pos))
		l.data, l.tids = be.AppendUint64(b, uint64(len(b)-pos)), append(l.tids, tid)
	}
}

type tallyFile struct {
	filestorage.File
	reads, bytes atomic.Int64
}

func (f *tallyFile) ReadAt(b []byte, off int64) (int, error) {
	f.reads.Add(1)
	f.bytes.Add(int64(len(b)))
	return f.File.ReadAt(b, off)
}

func (l *graphLog) open(t *testing.T) (*filestorage.Storage, *tallyFile) {
	t.Helper()
	f, path := &tallyFile{}, filepath.Join(t.TempDir(), "Data.fs")
	write(t, path, l.data)
	s, err := filestorage.OpenWith(t.Context(), path, filestorage.Options{Durability: filestorage.NoSync}, func(file filestorage.File) filestorage.File {
		f.File = file
		return f
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })
	f.reads.Store(0)
	f.bytes.Store(0)
	return s, f
}

// graphShapes returns graphs in which a tenth or more of the objects are garbage.
func graphShapes() map[string]func(oid, n int) []int {
	return map[string]func(oid, n int) []int{
		"chain": func(oid, n int) []int { return []int{(oid + 1) % (n - n/10)} },
		"tree":  func(oid, n int) []int { return []int{3*oid + 1, 3*oid + 2, max(3*oid+3, n*((oid+1)%2)), oid / 3} },
		"dense": func(oid, n int) (refs []int) {
			for r := rand.New(rand.NewPCG(2, uint64(oid))); len(refs) < 8; {
				refs = append(refs, r.IntN(max(oid, n-n/10)))
			}
			return refs
		},
	}
}

func TestGarbageIsFoundIfTheReferencesDoNotFitInMemory(t *testing.T) {
	t.Parallel()
	for shape, refs := range graphShapes() {
		l := newGraphLog(3000, refs)
		s, _ := l.open(t)
		for _, limit := range []int64{1, 5000} {
			garbage, err := filestorage.FindGarbageWithin(t.Context(), s, storage.MaxTID, limit)
			if err != nil || !slices.Equal(garbage, l.garbage) {
				t.Errorf("%s in %d bytes: found %d objects, %v; want %d", shape, limit, len(garbage), err, len(l.garbage))
			}
		}
	}
}
