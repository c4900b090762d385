//go:build interop

package archive_test

import (
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// checkFiles runs ZODB's checkers, which print nothing for an intact file.
const checkFiles = `
import sys
from ZODB.scripts import fsrefs, fstest
for path in sys.argv[1:]:
    fstest.check(path)
    fsrefs.main(path)
`

func TestPythonAcceptsRestoresOfRandomHistories(t *testing.T) {
	dir := t.TempDir()
	var files []string
	for seed := range uint64(3) {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(t, seed)
			w.play()
			before := len(files)
			for tid := range w.states {
				p, err := w.open().Resolve(w.Context(), archive.Target{At: tid})
				if errors.Is(err, archive.ErrOutOfRange) {
					continue
				}
				w.ok(err)
				path := filepath.Join(dir, fmt.Sprintf("%d-%v.fs", seed, tid))
				w.restoreFile(p, path)
				files = append(files, path)
			}
			if len(files) == before {
				t.Fatalf("seed %d: nothing is restorable", seed)
			}
		})
	}
	python := testutil.Python(t)
	out, err := exec.CommandContext(t.Context(), python, append([]string{"-W", "ignore", "-c", checkFiles}, files...)...).CombinedOutput()
	if err != nil || len(out) > 0 {
		t.Errorf("fstest and fsrefs on %d files: %v\n%s", len(files), err, out)
	}
}

func (s *site) restoreFile(p *archive.Point, path string) {
	file, err := filestorage.Open(s.Context(), path, filestorage.Options{BlobDir: path + ".blobs", Durability: filestorage.NoSync})
	s.ok(err)
	defer func() { s.ok(file.Close()) }()
	w := logcopy.NewWriter(file, false)
	var last storage.TID
	for txn, err := range p.Iterate(s.Context(), 0, storage.MaxTID) {
		s.ok(err)
		_, err = w.Append(s.Context(), txn, last)
		s.ok(err)
		last = txn.TID
	}
}
