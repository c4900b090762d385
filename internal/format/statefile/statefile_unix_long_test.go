//go:build long && unix

package statefile

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/storage"
)

func TestEndlessFileIsCorrupt(t *testing.T) {
	path := filepath.Join(t.TempDir(), "marks.json")
	if err := os.Symlink("/dev/zero", path); err != nil {
		t.Fatal(err)
	}
	_, err := ReadFile(path)
	if _, ok := errors.AsType[*storage.CorruptError](err); !ok {
		t.Errorf("ReadFile: %v", err)
	}
}
