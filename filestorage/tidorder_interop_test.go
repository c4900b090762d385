//go:build interop

package filestorage_test

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// runStepsScript runs a command of steps.py and returns the lines that it prints.
func runStepsScript(t *testing.T, command, path string) []string {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), testutil.Python(t), "testdata/steps.py", command, path).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", command, err, out)
	}
	return strings.Split(strings.TrimSpace(string(out)), "\n")
}

// Python can also serve the file that Recover produces.
func TestRecoverFixesAPythonCopyWithOutOfOrderTIDs(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	runStepsScript(t, "copy", path)
	_, err := filestorage.Open(t.Context(), path+".copy", filestorage.Options{})
	wantErr[*storage.CorruptError](t, err)
	fresh, _, report, err := salvage(t, path+".copy", filestorage.InspectOptions{Opaque: true})
	if err != nil || report.Objects != 6 || report.LostBytes != 0 {
		t.Fatalf("Recover: %+v (%v)", report, err)
	}
	if err := openFor(t, fresh, filestorage.Options{}).Close(); err != nil {
		t.Fatal(err)
	}
	if lines := runStepsScript(t, "show", fresh); !strings.HasPrefix(lines[len(lines)-1], "6 ") {
		t.Errorf("Python shows %q", lines)
	}
}

// The file passes from Python to this package and back.
func TestPythonAndGoServeAFileWithOutOfOrderTIDsAlike(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	ask := func(command string) []string { return runStepsScript(t, command, path) }
	lines := ask("make")
	s := openFor(t, path, filestorage.Options{})
	last, err := s.LastTID(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for i, line := range lines {
		oid := storage.OID(i + 1)
		rev, err := s.LoadBefore(t.Context(), oid, last+1)
		if want := fmt.Sprint(i+1, " ", rev.Serial); err != nil || !strings.HasPrefix(line, want) {
			t.Errorf("object %v: %v (%v), in Python %s", oid, rev.Serial, err, line)
		}
	}
	tid := put(t, s, 7, "new")
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	after := ask("show")
	if got, want := after[len(after)-1], fmt.Sprint("7 ", tid, " ", tid); got != want {
		t.Errorf("Python shows %q, the last transaction is %v", after, tid)
	}
}
