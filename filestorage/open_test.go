package filestorage_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func wantLocked(t testing.TB, path string) {
	t.Helper()
	_, err := filestorage.Open(t.Context(), path, filestorage.Options{})
	if locked := wantErr[*filestorage.LockedError](t, err); locked.Path != path+".lock" {
		t.Errorf("the lock file is %q", locked.Path)
	}
}

func TestOneWriterAtATime(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	s := openFor(t, path, filestorage.Options{})
	wantLocked(t, path)
	if got, want := string(read(t, path+".lock")), " "+strconv.Itoa(os.Getpid())+"\n"; got != want {
		t.Errorf("the lock file holds %q, want %q", got, want)
	}
	put(t, s, 1, "one")
	r := openFor(t, path, filestorage.Options{ReadOnly: true})
	if got := current(t, r, 1); got != "one" {
		t.Errorf("the reader sees %q", got)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	openFor(t, path, filestorage.Options{})
}

func TestOpenRefusesWhatItCannotServe(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	missing := filepath.Join(dir, "missing.fs")
	for _, opts := range []filestorage.Options{{MustExist: true}, {ReadOnly: true}} {
		if _, err := filestorage.Open(t.Context(), missing, opts); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("Open(%+v) = %v, want fs.ErrNotExist", opts, err)
		}
	}
	if names, err := os.ReadDir(dir); err != nil || len(names) != 0 {
		t.Errorf("a refused open left %v (%v)", names, err)
	}
	_, err := filestorage.Open(t.Context(), missing, filestorage.Options{Durability: 7})
	wantErr[*storage.InvalidError](t, err)
	for _, content := range []string{"GIF89a", "F", "FS29", "FS", "x"} {
		path := filepath.Join(t.TempDir(), "Data.fs")
		write(t, path, []byte(content))
		_, err := filestorage.Open(t.Context(), path, filestorage.Options{})
		if content == "F" || content == "FS" { // its creation was interrupted
			if err != nil {
				t.Errorf("%q: %v", content, err)
			}
			continue
		}
		wantErr[*storage.CorruptError](t, err)
		if got := string(read(t, path)); got != content {
			t.Errorf("%q became %q", content, got)
		}
	}
}

func TestOpenEndsWithItsContext(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	path := place(t, "packed.fs", "")
	if _, err := filestorage.Open(ctx, path, filestorage.Options{}); !errors.Is(err, context.Canceled) {
		t.Errorf("Open = %v, want context.Canceled", err)
	}
	openFor(t, path, filestorage.Options{}) // the lock is free
}

func TestReadOnlyOpenChangesNothing(t *testing.T) {
	t.Parallel()
	torn := append(golden(t, "packed.fs"), "torn"...)
	for name, content := range map[string][]byte{
		"whole": golden(t, "packed.fs"), "empty": {}, "torn": torn,
	} {
		path := filepath.Join(t.TempDir(), "Data.fs")
		write(t, path, content)
		s := openFor(t, path, filestorage.Options{ReadOnly: true})
		_, err := s.NewOIDs(t.Context(), 1)
		wantErr[*storage.ReadOnlyError](t, err)
		if repair := s.Repaired(); (repair != nil) != (name == "torn") || repair != nil && repair.Kept != "" {
			t.Errorf("%s: Repaired = %+v", name, repair)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		if !bytes.Equal(read(t, path), content) {
			t.Errorf("%s: the file changed", name)
		}
		if names, err := os.ReadDir(filepath.Dir(path)); err != nil || len(names) != 1 {
			t.Errorf("%s: there are %v (%v)", name, names, err)
		}
	}
}

// beforeFirstRead is a file that calls run once, when Open has already taken its size.
type beforeFirstRead struct {
	filestorage.File
	run func()
}

func (f beforeFirstRead) ReadAt(b []byte, off int64) (int, error) {
	f.run()
	return f.File.ReadAt(b, off)
}

// Otherwise a copy or a restore beside a running server fails by chance.
func TestReadOnlyOpenSurvivesTheAbortOfAVotedTransaction(t *testing.T) {
	t.Parallel()
	ctx, path := t.Context(), filepath.Join(t.TempDir(), "Data.fs")
	writer := openFor(t, path, filestorage.Options{})
	last := put(t, writer, 1, "committed")
	txn, err := writer.Begin(ctx, storage.Meta{})
	if err != nil {
		t.Fatal(err)
	}
	if err := txn.Store(ctx, 2, 0, []byte("aborted")); err != nil {
		t.Fatal(err)
	}
	if _, err := txn.Vote(ctx); err != nil {
		t.Fatal(err)
	}
	abort := sync.OnceFunc(func() {
		if err := txn.Abort(ctx); err != nil {
			t.Error(err)
		}
	})

	reader, err := filestorage.OpenWith(ctx, path, filestorage.Options{ReadOnly: true}, func(f filestorage.File) filestorage.File {
		return beforeFirstRead{f, abort}
	})
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	if got, err := reader.LastTID(ctx); got != last || err != nil {
		t.Errorf("LastTID = %v, %v; want %v", got, err, last)
	}
}

func TestCloseSavesAnIndexThatTheNextOpenUses(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	s := openFor(t, path, filestorage.Options{})
	for oid := range storage.OID(20) {
		put(t, s, oid*1000, "x")
	}
	want := mustDump(t, s)
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	// A flaw that only a scan of the whole file would find.
	content := read(t, path)
	content[4+16] = '?'
	write(t, path, content)
	r, err := filestorage.Open(t.Context(), path, filestorage.Options{})
	if err != nil {
		t.Fatalf("the index was not used: %v", err)
	}
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(path + ".index"); err != nil {
		t.Fatal(err)
	}
	_, err = filestorage.Open(t.Context(), path, filestorage.Options{})
	if corrupt := wantErr[*storage.CorruptError](t, err); corrupt.Offset != 4 {
		t.Errorf("the flaw is at %d, want 4", corrupt.Offset)
	}
	content[4+16] = ' '
	write(t, path, content)
	if got := dumpFile(t, path); got != want {
		t.Error("the file reads differently without its index")
	}
}

func TestTransactionsAfterTheIndexAreScanned(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	s := openFor(t, path, filestorage.Options{})
	put(t, s, 1, "one")
	put(t, s, 2, "two, long enough for an index of its own to be of use")
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	old := read(t, path+".index")
	s = openFor(t, path, filestorage.Options{})
	put(t, s, 1, "one again")
	put(t, s, 3, "three")
	want := mustDump(t, s)
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	write(t, path+".index", old)
	r := openFor(t, path, filestorage.Options{})
	if got := mustDump(t, r); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
	if oids, err := r.NewOIDs(t.Context(), 1); err != nil || oids[0] != 4 {
		t.Errorf("NewOIDs = %v, %v; want 4", oids, err)
	}
}

func TestOpenWarnsOfTransactionsInTheFuture(t *testing.T) {
	t.Parallel()
	var log bytes.Buffer
	openFor(t, place(t, "undone.fs", ""), filestorage.Options{
		Clock:  func() time.Time { return time.Date(2001, 2, 3, 4, 5, 6, 0, time.UTC) },
		Logger: slog.New(slog.NewTextHandler(&log, nil)),
	})
	if !strings.Contains(log.String(), "in the future") {
		t.Errorf("the log is %q", log.String())
	}
}

// Python renames a packed file in two steps. If it is killed between them, there is no Data.fs. A
// new one would be an empty database, whose first pack would remove the real one.
func TestOpenCreatesNoDatabaseAfterAnInterruptedPythonPack(t *testing.T) {
	t.Parallel()
	path := place(t, "packed.fs", "")
	want := dumpFile(t, path)
	if err := errors.Join(os.Link(path, path+".pack"), os.Rename(path, path+".old")); err != nil {
		t.Fatal(err)
	}
	for _, exists := range []bool{false, true} {
		_, err := filestorage.Open(t.Context(), path, filestorage.Options{MustExist: exists})
		if !errors.Is(err, fs.ErrNotExist) || !strings.Contains(err.Error(), path+".old") {
			t.Errorf("Open: %v", err)
		}
	}
	if names, err := os.ReadDir(filepath.Dir(path)); err != nil || len(names) != 2 {
		t.Errorf("there are %v (%v)", names, err)
	}
	if err := os.Rename(path+".old", path); err != nil {
		t.Fatal(err)
	}
	if got := dumpFile(t, path); got != want {
		t.Error("the database is another one")
	}
}

// slowFile takes a second for each read that advances through the file.
type slowFile struct {
	filestorage.File
	farthest atomic.Int64 // health checks read concurrently
}

func (f *slowFile) ReadAt(b []byte, off int64) (int, error) {
	if far := f.farthest.Load(); off > far && f.farthest.CompareAndSwap(far, off) {
		time.Sleep(time.Second)
	}
	return f.File.ReadAt(b, off)
}

// The mirror's 20-second timeout does not apply while a file is being read. The whole file is read
// if its index is lost.
func TestALongFileIsOpenedHoweverLongItTakes(t *testing.T) {
	t.Parallel()
	long := temp(t)
	for i := range 500 {
		put(t, long, storage.OID(i), storagetest.Pickled(string(bytes.Repeat([]byte("x"), 8<<10))))
	}
	if err := long.Close(); err != nil {
		t.Fatal(err)
	}
	path := t.TempDir() + "/Data.fs"
	write(t, path, read(t, long.Name()))
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		m, err := raidstorage.Open(t.Context(), raidstorage.Config{
			Membership: &raidstorage.MemoryRegister{}, Timeouts: raidstorage.Timeouts{Open: 20 * time.Second},
			Backends: []storage.Backend{{Name: "a", Open: func(ctx context.Context) (storage.Storage, error) {
				return filestorage.OpenWith(ctx, path, filestorage.Options{Durability: filestorage.NoSync},
					func(f filestorage.File) filestorage.File { return &slowFile{File: f} })
			}}},
		})
		if err != nil {
			t.Fatal(err)
		}
		if took := time.Since(began); took < 40*time.Second {
			t.Errorf("opening took only %v, want at least 40s to exercise a slow open", took)
		}
		// The new index is saved at once, so that the next start is fast even after a
		// crash.
		kept := read(t, path+".index")
		if err := m.Close(); err != nil {
			t.Error(err)
		}
		write(t, path+".index", kept)
		began = time.Now()
		again, err := filestorage.OpenWith(t.Context(), path, filestorage.Options{Durability: filestorage.NoSync},
			func(f filestorage.File) filestorage.File { return &slowFile{File: f} })
		if err != nil {
			t.Fatal(err)
		}
		if took := time.Since(began); took > 20*time.Second {
			t.Errorf("the next one took %v", took)
		}
		again.Close()
	})
}

func TestCopyOfAPython2DatabaseKeepsItsVersion(t *testing.T) {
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

// ZODB 3.10 and 4 wrote the index with pickle protocol 1.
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
		if memo { // the tuple is memoized after it is built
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

// cPickle writes a number of more than 31 bits as text: as an int on 64-bit systems, and as a long
// on others.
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

// On Python 2, ZODB 4 and 5.1 write Python 3 bytes back as calls, after which the whole file would
// have to be scanned.
func TestIndexUsesTheStringTypeOfTheFilesPythonVersion(t *testing.T) {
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

// An index of ZODB 3.8 or 3.9, as in Zope 2.11 or Plone 4.0, is not reported as damage.
func TestZODB39IndexIsNotReportedAsDamage(t *testing.T) {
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
