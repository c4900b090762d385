//go:build long

package archive_test

import (
	"errors"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// Without rule D5: The missing directory is taken for a missing segment, and the hint advises a restore
// that ends before it.
func TestMissingTemporaryDirectoryIsNotDamage(t *testing.T) {
	withSite(t, func(s *site) {
		s.commit(s.db, "small")
		storagetest.Commit(s, s.db, map[storage.OID]string{9: strings.Repeat("x", 65<<20)})
		s.ok(s.sync(s.db, "site"))
		s.cfg.TempDir = filepath.Join(s.TempDir(), "missing")
		_, restoreErr := s.restore(archive.Target{})
		report, verifyErr := s.open().Verify(s.Context(), archive.VerifyOptions{Full: true})
		for _, err := range []error{restoreErr, verifyErr} {
			if err == nil || errors.Is(err, archive.ErrDamaged) || !strings.Contains(err.Error(), s.cfg.TempDir) || !strings.Contains(archive.Hint(err), "temp-dir") {
				s.Errorf("got %v with the hint %q, want the failure of the temporary directory", err, archive.Hint(err))
			}
		}
		s.count("problems", len(report.Problems), 0)
		s.count("failed verifications", len(s.store.keys("failed")), 0)
	})
}
