package blobstore

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func (r *replica) releasedTable() string { return filepath.Join(r.Dir(), blobdir.ReleasedSums) }

func readFile(t *testing.T, path string) []byte {
	t.Helper()
	b, err := os.ReadFile(path)
	testutil.Must(t, err)
	return b
}

// wantChecked damages blob one, and expects its reader to get the contents "good".
func (r *replica) wantChecked(t *testing.T) {
	t.Helper()
	overwrite(t, r.path(), "evil")
	wantBlob(t, r.Store, one, "good")
}

// Without rule Q10: a pack of a staging site that was made with hard links erases the sums of production.
func TestLinkedTableIsNeverWritten(t *testing.T) {
	for _, name := range []string{"Data.fs" + blobdir.SumsSuffix, filepath.Join("blobs", blobdir.ReleasedSums)} {
		live, _ := pair(t, "good")
		dir := t.TempDir()
		testutil.Must(t,
			errors.Join(os.Mkdir(filepath.Join(dir, "blobs"), 0o700), os.Link(live.dir.table.path(), filepath.Join(dir, name))))
		staging := openStore(t, dir)
		testutil.Must(t, staging.PruneSums(nil, t.Context().Err))
		live.wantChecked(t)
	}
}

func TestTableIsMadeAgainWhileItIsOpen(t *testing.T) {
	a, _ := pair(t, "good")
	testutil.Must(t, errors.Join(os.WriteFile(a.opts.DataFile, nil, 0o600), os.Remove(a.dir.table.path())))
	_, err := a.MaintainSums()
	testutil.Must(t, err)
	a.reopen(t, func() {})
	a.wantChecked(t)

	testutil.Must(t, os.Truncate(a.dir.table.path(), 0))
	if changed, err := a.MaintainSums(); !changed || !a.LacksSums(one) {
		t.Fatalf("the loss of the sums is not reported: %v", err)
	}
	_, _, err = a.Adopt(t.Context(), []Name{one}, chunkSize, true)
	testutil.Must(t, err)
	a.wantChecked(t)
}

func TestAdoptionNeedsAnInSyncBackendThatAgrees(t *testing.T) {
	a, b, backup := backedUp(t, "good")
	a.dir.table.free(one)
	overwrite(t, a.path(), "evil")
	commit(t, backup.Store, one, "evil")
	for _, b.down = range []bool{false, true} {
		if _, _, err := a.Adopt(t.Context(), []Name{one}, chunkSize, true); !a.LacksSums(one) || (err != nil) != b.down {
			t.Errorf("with the other backend down: %v, the blob lacks sums: %v, error %v", b.down, a.LacksSums(one), err)
		}
	}
}

func TestMoveOfTheReleasedTableSurvivesACrashAtEachStep(t *testing.T) {
	for step := range 4 {
		a, _ := pair(t, "good")
		a.reopen(t, func() {
			own := a.dir.table.path()
			table := readFile(t, own)
			testutil.Must(t, os.Rename(own, a.releasedTable()))
			switch step {
			case 1:
				testutil.Must(t, os.WriteFile(own+tableTempSuffix, table[:100], 0o600))
			case 2:
				testutil.Must(t, os.WriteFile(own+tableTempSuffix, table, 0o600))
			case 3:
				testutil.Must(t, os.WriteFile(own, table, 0o600))
			}
		})
		if osfile.Exists(a.releasedTable()) || osfile.Exists(a.dir.table.path()+tableTempSuffix) {
			t.Errorf("after step %d, a file is left over", step)
		}
		a.wantChecked(t)
	}
}

func TestFileDecidesBetweenTheReleasedTableAndOurs(t *testing.T) {
	ours, theirs, neither, onlyTheirs := Name{2, 1}, Name{3, 1}, Name{4, 1}, Name{5, 1}
	old := openStore(t, t.TempDir())
	a := new(replica).start(t, t.TempDir())
	for name, file := range map[Name]string{ours: "ours", theirs: "theirs", neither: "neither", onlyTheirs: "theirs"} {
		commit(t, old, name, "theirs")
		overwrite(t, commit(t, a.Store, name, "ours"), file)
	}
	a.dir.table.free(onlyTheirs)
	before := readFile(t, old.dir.table.path())
	a.reopen(t, func() { testutil.Must(t, os.Link(old.dir.table.path(), a.releasedTable())) })
	for name, want := range map[Name]string{ours: "ours", theirs: "theirs", onlyTheirs: "theirs"} {
		if !a.dir.table.get(name).equal(sumsOf(want)) {
			t.Errorf("%v does not have the sums of %q", name, want)
		}
	}
	if !a.LacksSums(neither) || !bytes.Equal(before, readFile(t, old.dir.table.path())) {
		t.Error("an entry that the file fails has stayed, or the released table was written")
	}
}

// A power cut after the rename would otherwise leave a table without any sums.
func TestCopyOfTheTableReplacesItOnlyAfterAnFsync(t *testing.T) {
	a, _ := pair(t, "good")
	table := a.dir.table
	from, err := os.Open(table.path())
	testutil.Must(t, err)
	defer from.Close()
	original, err := from.Stat()
	testutil.Must(t, err)

	table.mu.Lock()
	defer table.mu.Unlock()
	table.durable = true
	for _, result := range []error{errors.New("the fsync has failed"), nil} {
		var synced []byte
		table.syncFile = func(f *os.File) error {
			synced = readFile(t, f.Name())
			return result
		}
		err := table.copyLocked(from, original.Size())
		now, statErr := os.Stat(table.path())
		testutil.Must(t, statErr)
		if isReplaced := !os.SameFile(original, now); !errors.Is(err, result) || isReplaced != (result == nil) {
			t.Fatalf("the fsync returns %v: replaced %t, error %v", result, isReplaced, err)
		}
		if !bytes.Equal(synced, readFile(t, table.path())) {
			t.Error("the copy was incomplete at its fsync")
		}
	}
}
