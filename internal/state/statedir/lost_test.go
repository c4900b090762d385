package statedir

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/disk/mounts"
	"github.com/zeoraid/raidstorage/internal/format/statefile"
	"github.com/zeoraid/raidstorage/internal/state/statekinds"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// openFilled returns a directory whose record and marks are 1.
func openFilled(t *testing.T) *Dir {
	d, err := OpenRecreating(filepath.Join(t.TempDir(), "state"), slog.New(slog.DiscardHandler))
	testutil.Must(t, err)
	t.Cleanup(func() { testutil.Must(t, d.Close()) })
	testutil.Must(t, d.Store(t.Context(), statekinds.MarksFile, 1), d.Store(t.Context(), statekinds.RecordFile, 1))
	return d
}

// writeOutside writes a file in place, as another program would.
func writeOutside(t *testing.T, path string, value int, modified time.Time) {
	text, err := statefile.Encode(value)
	testutil.Must(t, err, os.WriteFile(path, append(text, '\n'), 0o600), os.Chtimes(path, modified, modified))
}

// wantOnDisk checks the value in a file, where 0 means that it is missing.
func wantOnDisk(t *testing.T, d *Dir, name string, want int) {
	t.Helper()
	var got int
	if err := statefile.Read(d.file(name), &got); err != nil || got != want {
		t.Errorf("%s holds %d, %v; want %d", name, got, err, want)
	}
}

// The marks or the checkpoint of this mirror would mislead the one whose record it is (rule F5).
func TestNothingIsWrittenToADirectoryThatIsNoLongerOurs(t *testing.T) {
	t.Parallel()
	const record = statekinds.RecordFile
	for name, test := range map[string]struct {
		change        func(*testing.T, *Dir)
		record, marks int
	}{
		"its record is modified": {func(t *testing.T, d *Dir) { writeOutside(t, d.file(record), 7, time.Unix(1, 0)) }, 7, 1},
		"its record is replaced by one of the same time": {func(t *testing.T, d *Dir) {
			writeOutside(t, d.file("other"), 7, d.knownFile(record).info.ModTime())
			testutil.Must(t, os.Rename(d.file("other"), d.file(record)))
		}, 7, 1},
		"its previous record is back": {func(t *testing.T, d *Dir) {
			testutil.Must(t, d.Store(t.Context(), record, 2))
			writeOutside(t, d.file(record), 1, time.Unix(1, 0))
		}, 1, 1},
		"another server has a new lock file": {func(t *testing.T, d *Dir) {
			testutil.Must(t, os.Remove(d.file(statekinds.LockFile)))
			other, err := Open(d.path)
			testutil.Must(t, err)
			t.Cleanup(func() { testutil.Must(t, other.Close()) })
		}, 1, 1},
		"its disk is not mounted": {func(t *testing.T, d *Dir) {
			dir := d.memory.origin.Dir
			d.memory.origin = mounts.Origin{Dir: dir, Point: dir, Inner: "/"}
			testutil.Must(t, os.RemoveAll(d.path))
		}, 0, 0},
	} {
		t.Run(name, func(t *testing.T) {
			d := openFilled(t)
			test.change(t, d)
			for file, want := range map[string]int{record: test.record, statekinds.MarksFile: test.marks, statekinds.CheckpointFile: 0} {
				if err := d.Store(t.Context(), file, 9); !errtype.Is[*LostError](err) {
					t.Errorf("the update of %s returns %v", file, err)
				}
				wantOnDisk(t, d, file, want)
			}
		})
	}
}

// After umount -l, the lock file still exists, as it does after a rename.
func TestDetachedDiskIsNotTakenForARenamedDirectory(t *testing.T) {
	t.Parallel()
	detach := func(d *Dir) {
		testutil.Must(t, os.Rename(filepath.Dir(d.path), filepath.Join(t.TempDir(), "detached")))
	}

	unmounted := openFilled(t)
	origin := &unmounted.memory.origin
	origin.Point, origin.Inner = filepath.Dir(origin.Dir), "/state"
	detach(unmounted)
	if err := unmounted.Store(t.Context(), statekinds.RecordFile, 2); err == nil || !strings.Contains(err.Error(), "mount it") {
		t.Errorf("without a disk, the update returns %v", err)
	}

	exchanged := openFilled(t)
	onOtherDisk, err := os.Stat(os.DevNull)
	testutil.Must(t, err)
	point := filepath.Dir(filepath.Dir(exchanged.memory.origin.Dir))
	exchanged.memory.parents[point] = onOtherDisk
	detach(exchanged)
	testutil.Must(t, exchanged.Store(t.Context(), statekinds.RecordFile, 2))
}

// A start that finds a record trusts the marks and the barrier beside it.
func TestRecordIsRecreatedOnlyAfterTheOtherFiles(t *testing.T) {
	t.Parallel()
	barrier := statekinds.NoteFile(statekinds.Barrier)
	for _, blocked := range []string{statekinds.MarksFile, statekinds.CheckpointFile, barrier} {
		d := openFilled(t)
		writeOutside(t, d.file(barrier), 1, time.Unix(1, 0))
		testutil.Must(t, d.Store(t.Context(), statekinds.CheckpointFile, 1))
		d.checkpoint.held <- struct{}{} // the write releases this after its reply
		<-d.checkpoint.held
		testutil.Must(t, os.RemoveAll(d.path), os.MkdirAll(d.file(blocked+".new"), 0o700))
		if _, err := Load[int](t.Context(), d, statekinds.RecordFile); err == nil {
			t.Errorf("the directory is in use without %s", blocked)
		}
		wantOnDisk(t, d, statekinds.RecordFile, 0)

		testutil.Must(t, os.Remove(d.file(blocked+".new")), d.Store(t.Context(), statekinds.RecordFile, 2))
		wantOnDisk(t, d, blocked, 1)
	}
}

func TestRecreationBringsBackNoEarlierBarrier(t *testing.T) {
	t.Parallel()
	barrier := statekinds.NoteFile(statekinds.Barrier)
	d := openFilled(t)
	use := func() { testutil.Must(t, d.Store(t.Context(), statekinds.RecordFile, 2)) }
	writeOutside(t, d.file(barrier), 1, time.Unix(1, 0))
	use()
	writeOutside(t, d.file(barrier), 2, time.Unix(2, 0))
	testutil.Must(t, os.Remove(d.file(statekinds.MarksFile)))
	use()
	wantOnDisk(t, d, barrier, 2)

	testutil.Must(t, os.Remove(d.file(barrier)))
	use()
	testutil.Must(t, os.RemoveAll(d.path))
	use()
	wantOnDisk(t, d, barrier, 0)
}

// Marks that began again at zero would repeat oids.
func TestUpdateDoesNotReplaceADamagedFile(t *testing.T) {
	t.Parallel()
	d, err := Open(t.TempDir())
	testutil.Must(t, err)
	defer d.Close()
	path := d.file(statekinds.MarksFile)
	testutil.Must(t, os.WriteFile(path, []byte("damaged"), 0o600))
	_, err = Update(t.Context(), d, statekinds.MarksFile, func(have int) (int, error) { return have + 1, nil })
	if text, _ := os.ReadFile(path); err == nil || string(text) != "damaged" {
		t.Errorf("the update returns %v, and leaves %q", err, text)
	}
}

// The next start would allocate ids again.
func TestOlderMarksBesideTheCurrentRecordAreOverruled(t *testing.T) {
	t.Parallel()
	d := openFilled(t)
	testutil.Must(t, d.Store(t.Context(), statekinds.MarksFile, 5))
	writeOutside(t, d.file(statekinds.MarksFile), 1, time.Unix(1, 0))
	if got, err := Load[int](t.Context(), d, statekinds.MarksFile); got != 5 || err != nil {
		t.Errorf("the marks are %d, %v", got, err)
	}

	writeOutside(t, d.file(statekinds.RecordFile), 1, time.Unix(1, 0)) // all files have come from a backup
	_, err := Load[int](t.Context(), d, statekinds.RecordFile)
	testutil.Must(t, err)
	wantOnDisk(t, d, statekinds.MarksFile, 5)
}
