//go:build interop

package interop_test

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// hiddenSumsCommit is version 0.7.0, which keeps the sums of the blobs in the blob directory.
const hiddenSumsCommit = "0fd1441"

// wantBlobsChecked cuts a blob of each "write:name" on the first backend, which a client must not notice.
func (s *checkedSite) wantBlobsChecked(names ...string) {
	s.t.Helper()
	for _, name := range names {
		_, blob := s.locate(name)
		repaired := s.remember(blob)
		testutil.Must(s.t, os.Chmod(blob, 0o600))
		testutil.Must(s.t, os.Truncate(blob, 100))
		s.python(s.server.zeo, "read:"+name)
		repaired()
	}
	s.wantRepairs(int64(len(names)))
}

func TestBlobsStayCheckedThroughTheMoveOfTheirSums(t *testing.T) {
	t.Parallel()
	old := releasedProgram(t, hiddenSumsCommit)
	s := newCheckedSite(t, t.TempDir(), checkedFile("second", t.TempDir()))
	released, moved := filepath.Join(s.dir, "blobs", blobdir.ReleasedSums), s.file+blobdir.SumsSuffix
	s.startProgram(old)
	s.python(s.server.zeo, "write:first")
	s.stop()

	// These are the states in which a crash can leave the move of the table.
	table := read(t, released)
	for step, files := range []map[string][]byte{{moved: nil}, {moved: nil, moved + ".tmp": table[:100]}, {moved: nil, moved + ".tmp": table}, {}} {
		t.Log("step", step)
		testutil.Must(t, os.WriteFile(released, table, 0o600))
		for path, contents := range files {
			testutil.Must(t, os.RemoveAll(path))
			if contents != nil {
				testutil.Must(t, os.WriteFile(path, contents, 0o600))
			}
		}
		s.start()
		s.wantBlobsChecked("first")
		s.stop()
		if _, err := os.Stat(released); err == nil {
			t.Fatal("the table has stayed in the blob directory")
		}
	}
}

func TestRoundTripThroughRelStorageIsNotRepaired(t *testing.T) {
	t.Parallel()
	for _, replaced := range []string{"one", "both"} {
		t.Run(replaced, func(t *testing.T) {
			t.Parallel()
			second := t.TempDir()
			s := newCheckedSite(t, t.TempDir(), checkedFile("second", second))
			s.python(s.dir, "write:by Python", "edit:by Python")
			s.start()
			s.python(s.server.zeo, "write:ours", "edit:ours", "write:last")
			s.server.expect(s.ctx, t, 0, "identical", "verify", "-blobs")
			s.stop()

			before := read(t, s.file)
			s.relStorageRoundTrip()
			converted := read(t, s.file)
			if len(converted) != len(before) || slices.Equal(converted, before) {
				t.Fatalf("RelStorage has not just reordered the records: %d bytes, then %d", len(before), len(converted))
			}
			if replaced == "both" {
				testutil.Must(t, os.WriteFile(second+"/Data.fs", converted, 0))
			}
			s.start()
			s.python(s.server.zeo, "read:by Python", "read:ours")
			s.server.expect(s.ctx, t, 0, "identical", "verify", "-blobs")
			s.wantRepairs(0)
			s.stop()
			if !slices.Equal(read(t, s.file), converted) {
				t.Error("the server has changed the converted file")
			}
			s.python(s.dir, "read:by Python", "read:ours")
		})
	}
}

// relStorageRoundTrip overwrites the first backend's log with what comes back from RelStorage, and recomputes the
// checksums of its transactions.
func (s *checkedSite) relStorageRoundTrip() {
	s.t.Helper()
	dir := s.t.TempDir()
	script, err := filepath.Abs("testdata/relstorage_trip.py")
	testutil.Must(s.t, err)
	must(s.t, dir, interpreter(s.t, "RAIDSTORAGE_TOOLS"), script, s.dir)
	must(s.t, dir, build(s.ctx, s.t), "fs", "rechecksum", "back.fs", "new.fs")
	testutil.Must(s.t, os.WriteFile(s.file, read(s.t, dir+"/new.fs"), 0))
}
