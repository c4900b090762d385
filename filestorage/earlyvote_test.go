package filestorage_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

// stingyDisk is a full disk. Its only free space is what the storage releases from its reserve, and
// other programs take that unless it is used at once.
type stingyDisk struct {
	filestorage.File
	s     *filestorage.Storage // nil while the disk is not full
	left  int64                // the size of the reserve at the last write
	given int64                // released from the reserve and not used yet
	cuts  int                  // number of truncations
	syncs int                  // number of fsyncs since the last truncation
}

func (d *stingyDisk) Truncate(size int64) error {
	d.cuts, d.syncs = d.cuts+1, 0
	return d.File.Truncate(size)
}

func (d *stingyDisk) Sync() error {
	d.syncs++
	return d.File.Sync()
}

func (d *stingyDisk) WriteAt(b []byte, off int64) (int, error) {
	if d.s != nil {
		left := filestorage.RoomLeft(d.s)
		d.given += d.left - left
		d.left = left
		if d.given < int64(len(b)) {
			return 0, syscall.ENOSPC
		}
		d.given -= int64(len(b))
	}
	return d.File.WriteAt(b, off)
}

// Only pre-validated transactions fit on a full disk. The data file is a link to that disk.
func TestWhatWasForetoldFitsOnAFullDisk(t *testing.T) {
	t.Parallel()
	data, path := t.TempDir(), filepath.Join(t.TempDir(), "Data.fs")
	if err := errors.Join(os.Symlink(filepath.Join(data, "Data.fs"), path), os.WriteFile(filepath.Join(data, "Data.fs.room"), []byte("a killed server has left it"), 0o600)); err != nil {
		t.Fatal(err)
	}
	disk := &stingyDisk{}
	s, err := filestorage.OpenWith(t.Context(), path, filestorage.Options{}, func(f filestorage.File) filestorage.File {
		disk.File = f
		return disk
	})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	put(t, s, 1, "one")
	if !filestorage.KeepsRoom(s) {
		t.Fatal("there is no room")
	}
	if got := roomsOf(t, data); len(got) != 1 || !strings.HasSuffix(got[0], " (deleted)") {
		t.Errorf("the room is kept by %q", got)
	}
	plans := []storage.Plan{{OID: 2}}
	if !s.Foretell(s, plans, 1<<20) || s.Foretell(s, plans, 1<<20+1) {
		t.Error("a megabyte is foretold, and no more than that")
	}
	disk.left, disk.s, disk.cuts = filestorage.RoomLeft(s), s, 0
	commit := func(oid storage.OID, foretold bool) error {
		txn, err := s.Begin(t.Context(), storage.Meta{Foretold: foretold})
		if err != nil {
			return err
		}
		defer func() { txn.Abort(t.Context()) }()
		if err := txn.Store(t.Context(), oid, 0, make([]byte, 100_000)); err != nil {
			return err
		}
		if _, err := txn.Vote(t.Context()); err != nil {
			return err
		}
		disk.s = nil // the finish overwrites allocated space
		_, err = txn.Finish(t.Context())
		disk.s, disk.given = s, 0
		return err
	}
	if err := commit(2, false); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("what was not foretold got the kept room: %v", err)
	}
	again := 0
	for oid := range storage.OID(10) {
		if err := commit(10+oid, true); err != nil {
			t.Errorf("what was foretold: %v", err)
		}
		if disk.cuts > 0 && disk.syncs != 2 {
			t.Errorf("it was written again where something was cut off, and finished after %d syncs", disk.syncs)
		}
		again += disk.cuts
		disk.cuts = 0
	}
	if again == 0 {
		t.Error("nothing was written again")
	}
	if s.Foretell(s, plans, 1) {
		t.Error("more is foretold than there is room for")
	}
}

// roomsOf lists this process's reserve files in a directory.
func roomsOf(t *testing.T, dir string) (names []string) {
	t.Helper()
	open, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		t.Fatal(err)
	}
	for _, fd := range open {
		if name, _ := os.Readlink("/proc/self/fd/" + fd.Name()); strings.HasPrefix(name, dir) && strings.Contains(name, ".room") {
			names = append(names, name)
		}
	}
	return names
}
