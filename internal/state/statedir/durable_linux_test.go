package statedir

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/internal/state/statekinds"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// After a power cut, an older record would list a backend as in sync that has missed commits. A pipe accepts the
// write, and fails the fsync.
func TestRecordIsNotReplacedByAFileThatCannotBeSynced(t *testing.T) {
	t.Parallel()
	d := openFilled(t)
	temporary := d.file(statekinds.RecordFile + ".new")
	testutil.Must(t, syscall.Mkfifo(temporary, 0o600))
	pipe, err := os.OpenFile(temporary, os.O_RDWR, 0)
	testutil.Must(t, err)
	defer pipe.Close()
	if err := d.Store(t.Context(), statekinds.RecordFile, 2); !errors.Is(err, syscall.EINVAL) {
		t.Fatalf("the update returns %v, want the error of the fsync", err)
	}
	wantOnDisk(t, d, statekinds.RecordFile, 1)
}

func TestNamesOfTheDirectoryAndTheRecordAreSynced(t *testing.T) {
	t.Parallel()
	parent := t.TempDir()
	var d *Dir
	steps := testutil.DirSteps(t, parent, func() {
		var err error
		d, err = Open(filepath.Join(parent, "state"))
		testutil.Must(t, err)
	})
	defer d.Close()
	steps += "; " + testutil.DirSteps(t, d.path, func() { testutil.Must(t, d.Store(t.Context(), statekinds.RecordFile, 1)) })
	if want := "state, sync; membership.json, sync"; steps != want {
		t.Errorf("the steps are %q, want %q", steps, want)
	}
}

// The mirror then serves loads from the record that a killed predecessor has renamed into place (rule F4). The test is
// not parallel, because the limit applies to the process.
func TestStoredRecordIsSyncedIfAnUpdateDoesNotFit(t *testing.T) {
	const room = 4 << 20
	d := openFilled(t)
	var limit syscall.Rlimit
	testutil.Must(t, syscall.Getrlimit(syscall.RLIMIT_FSIZE, &limit))
	var err error
	steps := testutil.DirSteps(t, d.path, func() {
		testutil.Must(t, syscall.Setrlimit(syscall.RLIMIT_FSIZE, &syscall.Rlimit{Cur: room, Max: limit.Max}))
		err = d.replace(statekinds.RecordFile, make([]byte, room+1))
		testutil.Must(t, syscall.Setrlimit(syscall.RLIMIT_FSIZE, &limit))
	})
	if !errors.Is(err, syscall.EFBIG) || steps != "sync" {
		t.Errorf("the update returns %v after the steps %q", err, steps)
	}
	wantOnDisk(t, d, statekinds.RecordFile, 1)
}
