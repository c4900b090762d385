//go:build long

package remote_test

import (
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// A leader on the same host gets all capabilities of the backend.
func TestLocalSessionConforms(t *testing.T) {
	t.Parallel()
	natively := func(t testing.TB, l exported) raidstorage.Storage {
		t.Helper()
		return export(t, l.exporter, l.term)
	}
	t.Run("memory", func(t *testing.T) {
		t.Parallel()
		storagetest.Run(t, exportFixture(storagetest.All, freshMemory, natively))
	})
	t.Run("file", func(t *testing.T) {
		t.Parallel()
		storagetest.Run(t, exportFixture(storagetest.All&^storagetest.Notifier, freshFile, natively))
	})
}
