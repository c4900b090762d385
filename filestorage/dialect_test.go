package filestorage_test

import (
	"bytes"
	"encoding/binary"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

func TestACopyOfADatabaseOfPython2IsOne(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"python2.fs", "undone.fs"} {
		source := openFor(t, place(t, name, ""), filestorage.Options{})
		path := filepath.Join(t.TempDir(), "Data.fs")
		target := openFor(t, path, filestorage.Options{})
		copyAll(t, source, target)
		if err := target.Close(); err != nil {
			t.Fatal(err)
		}
		if got, want := read(t, path)[:4], golden(t, name)[:4]; !bytes.Equal(got, want) {
			t.Errorf("the copy of %s begins with %q, want %q", name, got, want)
		}
		for _, s := range []storage.Storage{source, openFor(t, path, filestorage.Options{})} {
			if got := storage.HoldsPython2(s); got != (name == "python2.fs") {
				t.Errorf("%s of %s: Python 2 is %v", s.Name(), name, got)
			}
		}
	}
}

// TestTheIndexOfPython2IsRead: as ZODB 3.10 and 4 wrote it, with pickles of protocol 1.
func TestTheIndexOfPython2IsRead(t *testing.T) {
	t.Parallel()
	saved := golden(t, "undone.fs.index")
	positions, end, err := filestorage.ReadIndex(bytes.NewReader(saved), int64(len(saved)))
	if err != nil {
		t.Fatal(err)
	}
	for _, memo := range []bool{false, true} {
		put := func(b []byte, n byte) []byte {
			if memo {
				b = append(b, 'q', n)
			}
			return b
		}
		b := append([]byte("L"), []byte(strconv.FormatInt(end, 10)+"L\n.")...)
		b = put(append(b, "(U\x06\x00\x00\x00\x00\x00\x00"...), 1)
		b = append(b, 'T')
		b = binary.LittleEndian.AppendUint32(b, uint32(8*len(positions)))
		var places []byte
		for oid := range uint64(1 << 16) {
			if pos, there := positions[oid]; there {
				b = binary.BigEndian.AppendUint16(b, uint16(oid))
				places = append(places, binary.BigEndian.AppendUint64(nil, uint64(pos))[2:]...)
			}
		}
		b = put(put(append(b, places...), 2), 3)
		at := len(b)
		if memo { // the tuple is remembered after it is made
			at -= 2
		}
		b = append(b[:at:at], append([]byte{'t'}, b[at:]...)...)
		b = append(b, ".N."...)
		got, gotEnd, err := filestorage.ReadIndex(bytes.NewReader(b), int64(len(b)))
		if err != nil || gotEnd != end || len(got) != len(positions) {
			t.Errorf("memo=%v: %d objects up to %d (%v), want %d up to %d", memo, len(got), gotEnd, err, len(positions), end)
		}
	}
}

// TestTheIndexOfPython2OfALargeFileIsRead: cPickle writes a number of more than 31 bits as text, as an
// int on systems with 64 bits, and as a long on others.
func TestTheIndexOfPython2OfALargeFileIsRead(t *testing.T) {
	t.Parallel()
	for _, number := range []string{"I3221225472\n", "L3221225472L\n"} {
		b := number + ".N."
		_, end, err := filestorage.ReadIndex(strings.NewReader(b), int64(len(b)))
		if err != nil || end != 3<<30 {
			t.Errorf("%q: the index ends at %d (%v), want %d", number, end, err, 3<<30)
		}
	}
}

// TestThePythonOfAFileKnowsTheStringsOfItsIndex: ZODB 4 and 5.1 on Python 2 write the bytes of Python 3 back as calls, and the
// whole file had to be read after that.
func TestThePythonOfAFileKnowsTheStringsOfItsIndex(t *testing.T) {
	t.Parallel()
	for name, want := range map[string]string{"python2.fs": "U\x06\x00\x00\x00\x00\x00\x00U", "undone.fs": "C\x06\x00\x00\x00\x00\x00\x00C"} {
		s := openFor(t, place(t, name, ""), filestorage.Options{})
		if index := read(t, s.Name()+".index"); !bytes.Contains(index, []byte(want)) {
			t.Errorf("%s: the index is %q", name, index)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		if report, err := filestorage.Check(t.Context(), s.Name(), filestorage.InspectOptions{Opaque: true}); err != nil || report.Findings != 0 {
			t.Errorf("%s: %+v (%v)", name, report, err)
		}
	}
}

// TestAnIndexOfZODB39IsNoDamage, nor one of 3.8: a file of Zope 2.11 or Plone 4.0 is whole.
func TestAnIndexOfZODB39IsNoDamage(t *testing.T) {
	t.Parallel()
	for _, begin := range []string{"}q\x01(U\x05index", "ccopy_reg\n__newobj__\nq\x01("} {
		path := place(t, "python2.fs", "")
		write(t, path+".index", []byte(begin))
		report, err := filestorage.Check(t.Context(), path, filestorage.InspectOptions{Opaque: true})
		if err != nil || report.Findings != 0 || report.Warnings != 1 {
			t.Errorf("%q: %+v (%v)", begin, report, err)
		}
	}
}
