package filestorage_test

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

// unindexed opens a storage whose copies have no index, as after a kill.
func unindexed(t *testing.T) *filestorage.Storage {
	t.Helper()
	return openFor(t, filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{SaveIndexAfter: -1})
}

// repairedAs opens a file with this content, and returns what was cut off.
func repairedAs(t *testing.T, content []byte) *filestorage.Repair {
	t.Helper()
	path := filepath.Join(t.TempDir(), "Data.fs")
	write(t, path, content)
	return openFor(t, path, filestorage.Options{}).Repaired()
}

// A copy is read up to the end of the file while a transaction has voted. When there is more to read
// that one is finished, and the next one has voted.
func TestAFileThatWasCopiedMeanwhileOpens(t *testing.T) {
	t.Parallel()
	s := unindexed(t)
	put(t, s, 1, "one")
	put(t, s, 2, "two")
	whole := len(read(t, s.Name()))
	first, _ := voted(t, s, 3, 0, "first")
	content := read(t, s.Name())
	if _, err := first.Finish(t.Context()); err != nil {
		t.Fatal(err)
	}
	second, _ := voted(t, s, 4, 0, "second")
	content = append(content, read(t, s.Name())[len(content):]...)
	if err := second.Abort(t.Context()); err != nil {
		t.Fatal(err)
	}
	if r := repairedAs(t, content); r == nil || r.Offset != int64(whole) {
		t.Errorf("cut off: %+v, want all from %d on", r, whole)
	}
}

// While one sync is under way, others wait for the next: nothing is wrong with such a file.
func TestALiveCheckBetweenSyncs(t *testing.T) {
	t.Parallel()
	s, g, first := gated(t)
	var ends []<-chan finished
	for i, data := range []string{"a", "b", "c"} {
		txn, _ := voted(t, s, storage.OID(i+1), map[bool]storage.TID{true: first}[i == 0], data)
		ends = append(ends, finishLater(t, txn))
		if i == 0 {
			<-g.reached
		}
	}
	wantQueued(t, s, 3)
	if found, _ := check(t, s.Name(), filestorage.InspectOptions{Opaque: true, Live: true}); len(found) > 0 {
		t.Errorf("found: %v", found)
	}
	g.open.Store(true)
	g.pass <- nil
	for _, end := range ends {
		<-end
	}
}

// A record is mended with what most members have, which is not what its checksum covers.
func TestATransactionThatWasMendedIsNotTorn(t *testing.T) {
	t.Parallel()
	s := unindexed(t)
	put(t, s, 1, "one")
	tid := put(t, s, 2, "the second")
	f, err := os.OpenFile(s.Name(), os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := f.WriteAt([]byte("tXe"), int64(bytes.Index(read(t, s.Name()), []byte("the second")))); err != nil {
		t.Fatal(err)
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := s.MendRecord(t.Context(), 2, tid, []byte("tXe second"), []byte("the SECOND")); err != nil {
		t.Fatal(err)
	}
	if found, _ := check(t, s.Name(), filestorage.InspectOptions{Opaque: true}); len(found) > 0 {
		t.Errorf("found after the mend: %v", found)
	}
	if r := repairedAs(t, read(t, s.Name())); r != nil {
		t.Errorf("cut off after a kill: %+v", r)
	}
}

// What a file ends with after a cut, or a pack, is durable: if it changes later that is damage.
func TestWhatWasCutOrPackedIsNotTorn(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(context.Context, *filestorage.Storage, []storage.TID) error{
		"cut": func(ctx context.Context, s *filestorage.Storage, tids []storage.TID) error {
			return s.TruncateAfter(ctx, tids[1], tids[2])
		},
		"pack": func(ctx context.Context, s *filestorage.Storage, tids []storage.TID) error {
			return s.Pack(ctx, storage.PackOptions{Through: tids[0]})
		},
	} {
		s := unindexed(t)
		tids := []storage.TID{put(t, s, 1, "one"), put(t, s, 2, "the second"), put(t, s, 3, "three")}
		if err := change(t.Context(), s, tids); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		put(t, s, 4, "four")
		content := read(t, s.Name())
		content[bytes.Index(content, []byte("the second"))] ^= 1
		if r := repairedAs(t, content); r != nil {
			t.Errorf("%s: cut off: %+v", name, r)
		}
	}
}

// noRoomForCopies has no room for a copy of what is cut off.
type noRoomForCopies struct {
	filestorage.File
	path string
}

func (f noRoomForCopies) ReadAt(b []byte, off int64) (int, error) {
	if _, err := os.Lstat(f.path + ".torn0"); err == nil { // it is being made
		return 0, syscall.ENOSPC
	}
	return f.File.ReadAt(b, off)
}

// A server that was killed as its disk was full must start again: it is by a pack that there is room. What was committed
// is kept, whatever that takes.
func TestAFullDiskStartsWithoutACopyOfWhatNeverEnded(t *testing.T) {
	t.Parallel()
	s := unindexed(t)
	put(t, s, 1, "one")
	whole := read(t, s.Name())
	put(t, s, 2, "two")
	committed := read(t, s.Name())
	voted(t, s, 3, 0, "three")
	unfinished := read(t, s.Name())
	committed[bytes.Index(committed, []byte("two"))] ^= 1 // it may be torn
	for _, c := range []struct {
		content []byte
		starts  bool
	}{{unfinished, true}, {unfinished[:len(unfinished)-20], true}, {committed, false}} {
		path := filepath.Join(t.TempDir(), "Data.fs")
		write(t, path, c.content)
		s, err := filestorage.OpenWith(t.Context(), path, filestorage.Options{}, func(f filestorage.File) filestorage.File { return noRoomForCopies{f, path} })
		if (err == nil) != c.starts {
			t.Fatalf("Open of %d bytes: %v", len(c.content), err)
		}
		if err != nil {
			if !errors.Is(err, syscall.ENOSPC) || !bytes.Equal(read(t, path), c.content) {
				t.Errorf("Open: %v; or the file has changed", err)
			}
			continue
		}
		if r := s.Repaired(); r == nil || r.Kept != "" || r.Offset <= int64(len(whole)) {
			t.Errorf("Repaired = %+v", r)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	}
}
