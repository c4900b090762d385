package filestorage_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// badSector is a file with a range that cannot be read, or cannot be written.
type badSector struct {
	filestorage.File
	from, to int64
	writes   bool // only writes fail
}

var errSector = errors.New("bad sector")

func (f *badSector) ReadAt(b []byte, off int64) (int, error) {
	if !f.writes && off < f.to && off+int64(len(b)) > f.from {
		return 0, errSector
	}
	return f.File.ReadAt(b, off)
}

func (f *badSector) WriteAt(b []byte, off int64) (int, error) {
	if f.writes && off < f.to && off+int64(len(b)) > f.from {
		return 0, errSector
	}
	return f.File.WriteAt(b, off)
}

// A repair journal never prevents Open, even if it is unreadable, or its record cannot be read or
// written.
func TestRepairJournalNeverPreventsOpen(t *testing.T) {
	t.Parallel()
	for what, c := range map[string]struct {
		f    func(r *damagedDatabase) *badSector
		note func(t *testing.T, path string)
		kept string // where the journal ends up
	}{
		"the record cannot be read": {f: func(r *damagedDatabase) *badSector {
			return &badSector{from: int64(r.at + 1000), to: int64(r.at + 1512)}
		}, kept: ".mending"},
		"the record cannot be written": {f: func(r *damagedDatabase) *badSector {
			return &badSector{from: int64(r.at), to: int64(r.at + 512), writes: true}
		}, kept: ".mending"},
		"the note is a directory": {f: func(r *damagedDatabase) *badSector { return &badSector{} }, note: func(t *testing.T, path string) {
			remove(t, path)
			if err := os.Mkdir(path, 0o700); err != nil {
				t.Fatal(err)
			}
		}, kept: ".damaged0"},
	} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			r := newDamagedDatabase(t, func(b []byte) { clear(b[:600]) })
			s := openFor(t, r.path, filestorage.Options{Durability: filestorage.NoSync})
			kept, err := r.repairRecord(s)
			if err != nil {
				t.Fatal(err)
			}
			for i := range 400 { // so that Open's other reads avoid the bad sector
				put(t, s, storage.OID(10+i), storagetest.Pickled(strings.Repeat("later ", 100)))
			}
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
			if err := os.Rename(kept, r.path+".mending"); err != nil {
				t.Fatal(err)
			}
			b := read(t, r.path)
			copy(b[r.at:], r.damaged)
			write(t, r.path, b)
			if c.note != nil {
				c.note(t, r.path+".mending")
			}
			s, err = filestorage.OpenWith(t.Context(), r.path, filestorage.Options{}, func(under filestorage.File) filestorage.File {
				f := c.f(r)
				f.File = under
				return f
			})
			if err != nil {
				t.Fatalf("the repair journal prevents opening the file: %v", err)
			}
			put(t, s, 4, storagetest.Pickled("it goes on"))
			if _, err := os.Lstat(r.path + ".mending"); err == nil && c.note == nil { // only one repair may be pending
				other, err := s.LoadBefore(t.Context(), 400, storage.MaxTID)
				if err != nil {
					t.Fatal(err)
				}
				good := append(slices.Clone(other.Data[:len(other.Data)-1]), '#')
				_, err = s.MendRecord(t.Context(), 400, other.Serial, other.Data, good)
				wantErr[*storage.BusyError](t, err)
			}
			if err := s.Close(); err != nil {
				t.Error(err)
			}
			if _, err := os.Lstat(r.path + c.kept); err != nil {
				t.Errorf("the note is gone: %v", err)
			}
		})
	}
}

// A repair and a pack, from its staging to its end, exclude each other.
func TestRecordRepairIsRefusedDuringAPack(t *testing.T) {
	t.Parallel()
	r := newDamagedDatabase(t, flipBit(7))
	before := read(t, r.path)
	s := openFor(t, r.path, filestorage.Options{})
	staged, err := s.StagePack(t.Context(), storage.PackOptions{Through: r.tid, Decided: true})
	if err != nil {
		t.Fatal(err)
	}
	_, err = r.repairRecord(s)
	wantErr[*storage.BusyError](t, err)
	if !bytes.Equal(read(t, r.path), before) {
		t.Error("the refused repair changed the file")
	}
	_ = staged.End(t.Context())
	if _, err := r.repairRecord(s); err != nil {
		t.Error(err)
	}
}

func TestCheckRecord(t *testing.T) {
	t.Parallel()
	s := openFor(t, filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{})
	sound := storagetest.Pickled("text", 1, 2)
	for what, c := range map[string]struct {
		data       string
		whole, bad bool
	}{
		"two pickles":              {data: sound, whole: true},
		"a blob's":                 {data: blobPickle, whole: true},
		"an unknown persistent id": {data: "\x80\x03N.\x80\x03K\x01Q.", whole: true},
		"something left over":      {data: sound + "x"},
		"one pickle":               {data: "\x80\x03N.", bad: true},
		"cut off":                  {data: sound[:len(sound)-1], bad: true},
		"no pickle":                {data: "text", bad: true},
		"nothing":                  {bad: true},
	} {
		if whole, err := s.CheckRecord([]byte(c.data)); whole != c.whole || (err != nil) != c.bad {
			t.Errorf("%s: %v, %v", what, whole, err)
		}
	}
}
