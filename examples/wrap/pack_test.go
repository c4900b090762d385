package wrap_test

import (
	"bytes"
	"compress/flate"
	"context"
	"errors"
	"io"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/examples/wrap"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// references is the type of wrap.References.
type references = func([]byte) ([]storage.OID, error)

// openFile opens a file with a blob directory next to it.
func openFile(t testing.TB, path string, find references) *filestorage.Storage {
	t.Helper()
	opts := filestorage.Options{BlobDir: path + ".blobs", References: find, Durability: filestorage.NoSync}
	file, err := filestorage.Open(t.Context(), path, opts)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = file.Close() })
	return file
}

func newPath(t testing.TB) string { return filepath.Join(t.TempDir(), "Data.fs") }

func TestCompressedFileConforms(t *testing.T) {
	t.Parallel()
	storagetest.Run(t, storagetest.Fixture{
		Open: func(t testing.TB) storage.Storage { return wrap.Compress(openFile(t, newPath(t), wrap.References)) },
		Reopen: func(t testing.TB, s storage.Storage) storage.Storage {
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
			return wrap.Compress(openFile(t, s.(*wrap.Compressed).Inner.Name(), wrap.References))
		},
		Capabilities: forwardedCapabilities &^ storagetest.Notifier,
	})
}

// blobRecord is the record of a ZODB.blob.Blob.
const blobRecord = "\x80\x03cZODB.blob\nBlob\n.\x80\x03N."

// fill commits a root that leads through object 1 to blob 2, and the garbage 3 with blob 4. Blob 2 has an
// old revision.
func fill(t *testing.T, s storage.Storage) storage.PackOptions {
	t.Helper()
	storeBlob := func(oid storage.OID, serial storage.TID, contents string) storage.TID {
		return storagetest.Transact(t, s, storage.Meta{}, func(txn storage.Txn) error {
			return storage.StoreBlob(t.Context(), txn, oid, serial, []byte(blobRecord), strings.NewReader(contents))
		})
	}
	storagetest.Commit(t, s, map[storage.OID]string{0: storagetest.Pickled("root", 1), 1: storagetest.Pickled("folder", 2), 3: storagetest.Pickled("garbage", 4)})
	storeBlob(4, 0, "garbage")
	return storage.PackOptions{Through: storeBlob(2, storeBlob(2, 0, "old"), "live"), GC: true}
}

// wantObjects checks which objects of fill exist, and that the live blob is readable.
func wantObjects(t *testing.T, s storage.Storage, want ...storage.OID) {
	t.Helper()
	for oid := range storage.OID(5) {
		rev, err := storage.Load(t.Context(), s, oid)
		if _, missing := errors.AsType[*storage.NotFoundError](err); missing == slices.Contains(want, oid) || err != nil && !missing {
			t.Fatalf("%s: object %v: %v; want the objects %v", s.Name(), oid, err, want)
		}
		if oid != 2 {
			continue
		}
		blob, err := s.(storage.BlobLoader).OpenBlob(t.Context(), oid, rev.Serial)
		if err != nil {
			t.Fatal(err)
		}
		contents, err := io.ReadAll(blob)
		if err := errors.Join(err, blob.Close()); err != nil || string(contents) != "live" {
			t.Errorf("%s: the live blob has %q, %v", s.Name(), contents, err)
		}
	}
}

// wantBlobFiles checks the number of blob files of the file at path.
func wantBlobFiles(t *testing.T, path string, want int) {
	t.Helper()
	got := 0
	err := filepath.WalkDir(path+".blobs", func(name string, _ fs.DirEntry, err error) error {
		if filepath.Ext(name) == ".blob" {
			got++
		}
		return err
	})
	if err != nil || got != want {
		t.Errorf("%s has %d blob files (%v), want %d", path, got, err, want)
	}
}

func TestPackKeepsOnlyLiveObjectsAndBlobs(t *testing.T) {
	t.Parallel()
	path := newPath(t)
	s := wrap.Compress(openFile(t, path, wrap.References))
	if err := s.Pack(t.Context(), fill(t, s)); err != nil {
		t.Fatal(err)
	}
	wantObjects(t, s, 0, 1, 2)
	wantBlobFiles(t, path, 1)
}

func TestBackendThatMissedAPackIsResynced(t *testing.T) {
	t.Parallel()
	late := newPath(t)
	mirror, err := raidstorage.Open(t.Context(), raidstorage.Config{Membership: &raidstorage.MemoryRegister{},
		Backends: []raidstorage.Backend{compressedBackend("one", newPath(t)), compressedBackend("late", late)}})
	if err != nil {
		t.Fatal(err)
	}
	defer mirror.Close()
	opts := fill(t, mirror)
	if err := errors.Join(mirror.Disable(t.Context(), "late", "for a test"), mirror.Pack(t.Context(), opts), mirror.Recover(t.Context(), "late"), mirror.Close()); err != nil {
		t.Fatal(err)
	}
	file := openFile(t, late, wrap.References)
	wantObjects(t, wrap.Compress(file), 0, 1, 2)
}

func TestMirrorPacksCompressedAndPlainFilesAlike(t *testing.T) {
	t.Parallel()
	for name, find := range map[string]references{"with References": wrap.References, "only the plain file can find garbage": nil} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			one, two := newPath(t), newPath(t)
			compressed, plain := wrap.Compress(openFile(t, one, find)), openFile(t, two, nil)
			mirror := open(t, compressed, plain)
			opts := fill(t, mirror)
			if err := mirror.Pack(t.Context(), opts); err != nil {
				t.Fatal(err)
			}
			// The new backend is filled from the packed logs.
			three := newPath(t)
			late := wrap.Compress(openFile(t, three, wrap.References))
			if err := mirror.Add(t.Context(), raidstorage.Backend{Name: "late", Open: func(context.Context) (storage.Storage, error) { return late, nil }}); err != nil {
				t.Fatal(err)
			}
			if err := mirror.WaitFor(t.Context(), raidstorage.Optimal); err != nil {
				t.Fatal(err)
			}
			for path, s := range map[string]storage.Storage{one: compressed, two: plain, three: late} {
				wantObjects(t, s, 0, 1, 2)
				wantBlobFiles(t, path, 1)
			}
			if report, err := mirror.Verify(t.Context(), raidstorage.VerifyOptions{Blobs: true}); err != nil || report.Findings > 0 {
				t.Errorf("verification: %+v, %v", report, err)
			}
		})
	}
}

func TestMisconfiguredPackRemovesNothing(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name  string
		find  references
		cause string
	}{
		{"function forgotten", nil, "give the storage a References function"},
		{"function for plain records", new(memstorage.Storage).RefersTo, "pickle at offset 0"},
		{"wrong key", func(record []byte) ([]storage.OID, error) {
			for i := range record {
				record[i] ^= 0x55
			}
			return wrap.References(record)
		}, "cannot decompress"},
		{"failure below the root", func(record []byte) ([]storage.OID, error) {
			refs, err := wrap.References(record)
			if slices.Contains(refs, 2) {
				return nil, errors.New("the key server is down")
			}
			return refs, err
		}, "the key server is down"},
		{"panic", func([]byte) ([]storage.OID, error) { panic("no key") }, "panic: no key"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			memory := memstorage.New("mem")
			memory.References = c.find
			file := func() storage.Storage { return openFile(t, newPath(t), c.find) }
			mirror := open(t, wrap.Compress(file()), wrap.Compress(file()))
			for name, s := range map[string]storage.Storage{
				"file": wrap.Compress(file()), "memory": wrap.Compress(memory), "mirror": mirror, "wrapped mirror": wrap.Compress(open(t, file(), file())),
			} {
				err := s.(storage.Packer).Pack(t.Context(), fill(t, s))
				if err == nil || !strings.Contains(err.Error(), c.cause) || strings.Contains(err.Error(), "damaged") {
					t.Errorf("%s: the pack returns %v, want an error with %q", name, err, c.cause)
				}
				wantObjects(t, s, 0, 1, 2, 3, 4)
			}
			if status := mirror.Status(); status.Condition != raidstorage.Optimal {
				t.Errorf("the mirror is %v: %s", status.Condition, status.Reason)
			}
		})
	}
}

func TestRecordWithoutMarkerIsReadable(t *testing.T) {
	t.Parallel()
	record := bytes.NewBufferString("\x04")
	w, _ := flate.NewWriter(record, flate.BestSpeed)
	if _, err := io.WriteString(w, "text"); errors.Join(err, w.Close()) != nil {
		t.Fatal("cannot compress")
	}
	inner := memstorage.New("mem")
	store(t, inner, 1, record.String())
	if rev, err := storage.Load(t.Context(), wrap.Compress(inner), 1); err != nil || string(rev.Data) != "text" {
		t.Errorf("the record is %q, %v", rev.Data, err)
	}
}

func TestFreeSpaceOfACompressedFileCanBeMonitored(t *testing.T) {
	t.Parallel()
	disk, err := storage.Can[storage.RoomTeller](wrap.Compress(openFile(t, newPath(t), wrap.References)))
	if err != nil {
		t.Fatal(err)
	}
	if room, err := disk.Room(t.Context(), false); err != nil || room.Free <= 0 {
		t.Errorf("the disk usage is %+v, %v", room, err)
	}
}
