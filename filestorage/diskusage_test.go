package filestorage_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

func TestDiskUsageReportsFileAndBlobSizes(t *testing.T) {
	t.Parallel()
	s, _ := tempBlobs(t, filestorage.Options{Durability: filestorage.NoSync})
	defer s.Close()
	blob := filepath.Join(t.TempDir(), "blob")
	if err := os.WriteFile(blob, make([]byte, 12345), 0o600); err != nil {
		t.Fatal(err)
	}
	for oid := range storage.OID(3) {
		txn, err := s.Begin(t.Context(), storage.Meta{})
		if err != nil {
			t.Fatal(err)
		}
		f, err := os.Open(blob)
		if err != nil {
			t.Fatal(err)
		}
		err = errors.Join(storage.StoreBlob(t.Context(), txn, oid, 0, []byte("record"), f), f.Close())
		if err == nil {
			_, err = txn.Vote(t.Context())
		}
		if err == nil {
			_, err = txn.Finish(t.Context())
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	file, err := os.Stat(s.Name())
	if err != nil {
		t.Fatal(err)
	}
	room, err := s.Room(t.Context(), false)
	if err != nil || room.Data != file.Size() || room.Blobs != -1 || room.Free < 0 || room.Disk <= room.Free || room.Path == "" {
		t.Errorf("without blobs: %+v, %v; the file has %d bytes", room, err, file.Size())
	}
	if room, err = s.Room(t.Context(), true); err != nil || room.Blobs != 3*12345 {
		t.Errorf("with 3 blobs of 12345 bytes: %+v, %v", room, err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Room(t.Context(), false); !errors.Is(err, storage.ErrClosed) {
		t.Errorf("after Close: %v", err)
	}
}

func TestPackSpaceIncludesTheOldFile(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	s := openFor(t, path, filestorage.Options{})
	// Other tests write to this disk, so the old file must be far larger than what they can add.
	const size = 1 << 40
	if err := errors.Join(os.WriteFile(path+".old", nil, 0o600), os.Truncate(path+".old", size)); err != nil {
		t.Fatal(err)
	}
	if room, err := s.Room(t.Context(), false); err != nil || room.PackSpace-room.Free < size/2 {
		t.Errorf("with an old file: %+v, %v", room, err)
	}
	if err := os.Link(path+".old", path+".saved"); err != nil {
		t.Fatal(err)
	}
	if room, err := s.Room(t.Context(), false); err != nil || room.PackSpace == 0 || room.PackSpace-room.Free > size/2 {
		t.Errorf("with an old file that has another link: %+v, %v", room, err)
	}
}

// The blobs may be on a different disk from the data file.
func TestDiskUsageReportsTheFullestDisk(t *testing.T) {
	t.Parallel()
	disks := map[string][2]int64{"data": {50, 100}, "blobs": {20, 1000}}
	ask := func(path string) (free, disk int64, err error) { return disks[path][0], disks[path][1], nil }
	for _, paths := range [][]string{{"data", "blobs"}, {"blobs", "data"}} {
		got := storage.Room{Free: -1}
		if err := filestorage.FullestDisk(&got, paths, ask); err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(got, storage.Room{Free: 20, Disk: 1000, Path: "blobs"}); diff != "" {
			t.Errorf("of %v (got, want):\n%s", paths, diff)
		}
	}
}
