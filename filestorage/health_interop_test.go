//go:build interop

package filestorage_test

import (
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// The lock on the data file does not conflict with Python's locks.
func TestPythonToolsWorkOnALockedFile(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	s := openFor(t, path, filestorage.Options{})
	put(t, s, 0, storagetest.Pickled("old"))
	last := put(t, s, 0, storagetest.Pickled("root"))
	run := func(args ...string) {
		t.Helper()
		if out, err := exec.CommandContext(t.Context(), testutil.Python(t), args...).CombinedOutput(); err != nil {
			t.Errorf("%q: %v\n%s", args, err, out)
		}
	}
	tools := func() {
		run("-c", "import sys; from ZODB.FileStorage import FileStorage as F; assert len(F(sys.argv[1], read_only=True)) == 1", path)
		run("-m", "ZODB.scripts.fstest", path)
		run("-m", "ZODB.scripts.repozo", "-B", "-F", "-r", t.TempDir(), "-f", path) // repozo names backups by the second
	}
	tools()
	if err := s.Pack(t.Context(), storage.PackOptions{Through: last, GC: true}); err != nil {
		t.Fatal(err)
	}
	tools()
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	run("-c", "import sys; from ZODB.FileStorage import FileStorage as F; F(sys.argv[1]).close()", path)
}
