package oidindex

import (
	"bytes"
	"errors"
	"io"
	"maps"
	"os"
	"path/filepath"
	"testing"

	"pgregory.net/rapid"

	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/storage"
)

// golden returns an index file that Python wrote.
func golden(t testing.TB, name string) []byte {
	t.Helper()
	b, err := os.ReadFile(filepath.Join("..", "..", "..", "filestorage", "testdata", name))
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func indexOf(entries map[uint64]int64) *Index {
	x := New()
	for oid, pos := range entries {
		x.Set(storage.OID(oid), pos)
	}
	x.Sort()
	return x
}

func mapOf(x *Index) map[uint64]int64 {
	entries := make(map[uint64]int64)
	for e := range x.From(0) {
		entries[uint64(e.OID)] = e.Pos
	}
	return entries
}

func writeMap(w io.Writer, entries map[uint64]int64, end int64) error {
	return Write(w, indexOf(entries).From(0), end, false)
}

func readMap(r io.Reader, size int64) (entries map[uint64]int64, end int64, err error) {
	x, end, err := Read(r, size, 0)
	if err != nil {
		return nil, 0, err
	}
	return mapOf(x), end, nil
}

// genEntries generates index entries with dense runs, like real oids.
func genEntries(t *rapid.T) map[uint64]int64 {
	entries := map[uint64]int64{}
	for range rapid.IntRange(0, 20).Draw(t, "runs") {
		base := rapid.Uint64().Draw(t, "base") >> rapid.IntRange(0, 63).Draw(t, "shift")
		for i := range rapid.Uint64Range(0, 600).Draw(t, "length") {
			entries[base+i] = rapid.Int64Range(27, 1<<40).Draw(t, "pos")
		}
	}
	return entries
}

func TestIndexFilesRoundTrip(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		want, end := genEntries(t), rapid.Int64Range(1<<40+1, 1<<48-1).Draw(t, "end")
		var b bytes.Buffer
		if err := writeMap(&b, want, end); err != nil {
			t.Fatal(err)
		}
		got, gotEnd, err := readMap(bytes.NewReader(b.Bytes()), int64(b.Len()))
		if err != nil || gotEnd != end || !maps.Equal(got, want) {
			t.Fatalf("got %d entries up to %d (%v), want %d up to %d", len(got), gotEnd, err, len(want), end)
		}
	})
}

func TestIndexEndsOfAllWidths(t *testing.T) {
	t.Parallel()
	for shift := range 46 {
		for _, end := range []int64{4<<shift - 1, 4 << shift, 4<<shift + 1} {
			if end < 4 {
				continue
			}
			var b bytes.Buffer
			if err := writeMap(&b, nil, end); err != nil {
				t.Fatal(err)
			}
			if _, got, err := readMap(&b, int64(b.Len())); err != nil || got != end {
				t.Errorf("end %d comes back as %d (%v)", end, got, err)
			}
		}
	}
}

func TestIndexAgreesWithAMap(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		x, model := New(), map[storage.OID]int64{}
		shift := rapid.SampledFrom([]int{0, 4, 6, 40}).Draw(t, "shift") // varies the number of oids per page
		for range rapid.IntRange(0, 3000).Draw(t, "steps") {
			oid := storage.OID(rapid.Uint64Range(0, 5000).Draw(t, "oid")) << shift
			if rapid.IntRange(0, 3).Draw(t, "what") == 0 {
				x.Remove(oid)
				delete(model, oid)
				continue
			}
			pos := rapid.Int64Range(1, 1<<48-1).Draw(t, "pos")
			x.Set(oid, pos)
			model[oid] = pos
		}
		for oid := range storage.OID(5001) {
			oid <<= shift
			if got := x.Get(oid); got != model[oid] {
				t.Fatalf("oid %v is at %d, want %d", oid, got, model[oid])
			}
		}
		from := storage.OID(rapid.Uint64Range(0, 5000).Draw(t, "from")) << shift
		all, last := 0, from
		x.Sort()
		for e := range x.From(from) {
			oid, pos := e.OID, e.Pos
			if oid < last || model[oid] != pos {
				t.Fatalf("oid %v at %d after %v, want %d", oid, pos, last, model[oid])
			}
			all, last = all+1, oid
		}
		for oid := range model {
			if oid >= from {
				all--
			}
		}
		if all != 0 || x.Len() != len(model) {
			t.Fatalf("%d entries too many, %d in all, want %d", all, x.Len(), len(model))
		}
	})
}

func FuzzIndex(f *testing.F) {
	seeded.Add(f, 500, golden(f, "packed.fs.index"))
	seeded.Add(f, 500, golden(f, "undone.fs.index"))
	// These seeds are protocol 1, as Python 2 wrote it, and a bucket whose length exceeds the
	// input.
	f.Add([]byte("M\xff\x01.(U\x06\x00\x00\x00\x00\x00\x00U\x08\x00\x01\x00\x00\x00\x00\x00\x1bt.N."))
	f.Add([]byte("\x80\x03K\x7f.\x80\x03C\x06\x00\x00\x00\x00\x00\x00B\x00\x00\x08\x00"))
	f.Fuzz(func(t *testing.T, b []byte) {
		entries, end, err := readMap(bytes.NewReader(b), int64(len(b)))
		if err != nil {
			return
		}
		for oid, pos := range entries {
			if pos < 27 || pos >= end {
				t.Fatalf("oid %x is at %d, the end at %d", oid, pos, end)
			}
		}
		var again bytes.Buffer
		if err := writeMap(&again, entries, end); err != nil {
			t.Fatal(err)
		}
		back, _, err := readMap(&again, int64(again.Len()))
		if err != nil || !maps.Equal(back, entries) {
			t.Fatalf("written and read again it differs: %v", err)
		}
	})
}

func TestChecksumCoversEntriesAndTrailer(t *testing.T) {
	t.Parallel()
	const trailer = "trailer"
	var file bytes.Buffer
	if err := WriteSummed(&file, indexOf(map[uint64]int64{1: 100}).From(0), 200, false, func() []byte { return []byte(trailer) }); err != nil {
		t.Fatal(err)
	}
	read := func(b []byte) error {
		_, _, err := Read(bytes.NewReader(b), int64(len(b)), len(trailer))
		return err
	}
	if err := read(file.Bytes()); err != nil {
		t.Fatal(err)
	}
	for _, at := range []int{bytes.IndexByte(file.Bytes(), 100), file.Len() - 1} {
		damaged := bytes.Clone(file.Bytes())
		damaged[at] ^= 1
		if err := read(damaged); !errors.Is(err, ErrInvalid) {
			t.Errorf("byte %d changed: got %v, want ErrInvalid", at, err)
		}
	}
}

func TestSnapshotHidesLaterChanges(t *testing.T) {
	t.Parallel()
	want := map[uint64]int64{1: 100, 2: 200}
	x := indexOf(want)
	x.BeginSnapshot(300)
	x.Set(1, 300)
	x.Set(1, 400)
	x.Set(3, 500)
	got := make(map[uint64]int64)
	for e := range x.From(0) {
		if e, existed := x.AtSnapshot(e); existed {
			got[uint64(e.OID)] = e.Pos
		}
	}
	if !maps.Equal(got, want) || x.SnapshotLost() {
		t.Errorf("got %v (lost: %v), want %v", got, x.SnapshotLost(), want)
	}
	if x.Remove(2); !x.SnapshotLost() {
		t.Error("the snapshot survived a removal")
	}
	x.BeginSnapshot(600)
	if x.Set(1, 300); !x.SnapshotLost() {
		t.Error("the snapshot survived a truncation")
	}
}

// A fill adds millions of objects while a large index is saved.
func TestSnapshotSurvivesAnyNumberOfNewObjects(t *testing.T) {
	t.Parallel()
	x := indexOf(map[uint64]int64{0: 100})
	x.BeginSnapshot(200)
	for oid := range storage.OID(2 << 20) {
		x.Set(oid, 200+int64(oid))
	}
	if x.SnapshotLost() {
		t.Error("the snapshot is lost")
	}
}

func TestMarksReturnEachObjectOnce(t *testing.T) {
	t.Parallel()
	const objects = 3 * maxQueue // marking half of them overflows the queue
	x, want := New(), make(map[uint64]int64)
	for i := range uint64(objects) {
		x.Set(storage.OID(i), int64(100+i))
	}
	x.Set(1<<40, 99) // in the sparse part
	m := NewMarks(x)
	marker := m.Marker()
	for i := uint64(0); i < objects; i += 2 {
		marker.Mark(storage.OID(i))
		marker.Mark(storage.OID(i))
		want[i] = int64(100 + i)
	}
	marker.Mark(1 << 50) // dangling
	m.Merge(marker)
	got, n := make(map[uint64]int64), 0
	for m.Pending() {
		for _, e := range m.Next(nil, x) {
			got[uint64(e.OID)] = e.Pos
			n++
		}
	}
	if n != len(want) || m.Len() != n || !maps.Equal(got, want) {
		t.Errorf("%d objects marked and %d returned, want %d", m.Len(), n, len(want))
	}
	if got := len(m.Unmarked(nil)); got != x.Len()-n {
		t.Errorf("%d objects are unmarked, want %d", got, x.Len()-n)
	}
	x.Retain(m)
	if x.Sort(); x.Len() != n || !maps.Equal(mapOf(x), want) {
		t.Errorf("%d objects were retained, want %d", x.Len(), n)
	}
}
