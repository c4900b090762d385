package archive_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/archive/archivetest"
)

func TestDirKeepsTheStoreContract(t *testing.T) {
	t.Parallel()
	archivetest.Run(t, true, func(t *testing.T) archive.Store { return archive.Dir(t.TempDir()) })
}

func TestDirRejectsKeysThatLeaveIt(t *testing.T) {
	t.Parallel()
	s := archive.Dir(t.TempDir())
	for _, key := range []string{"", "../x", "/x", "a//b", "a/./b", `a\b`, ".tmp/x"} {
		if err := s.Put(t.Context(), key, strings.NewReader("x"), 1); err == nil || !strings.Contains(err.Error(), "invalid object key") {
			t.Errorf("Put(%q) = %v", key, err)
		}
	}
}

func TestDirDoesNotWriteBelowAnUnmountedDisk(t *testing.T) {
	t.Parallel()
	root := filepath.Join(t.TempDir(), "mnt")
	s := archive.Dir(root)
	if err := s.Put(t.Context(), "archive.json", strings.NewReader("{}"), 2); err != nil {
		t.Fatal(err)
	}
	r, err := s.Get(t.Context(), "archive.json")
	if err != nil {
		t.Fatal(err)
	}
	r.Close()
	if err := os.Remove(filepath.Join(root, "archive.json")); err != nil {
		t.Fatal(err)
	}
	if err := s.Put(t.Context(), "log/a", strings.NewReader("x"), 1); err == nil || !strings.Contains(err.Error(), "not mounted") {
		t.Errorf("Put = %v", err)
	}
}
