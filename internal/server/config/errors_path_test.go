package config_test

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/config"
)

func TestErrorsShowLongPathsInFull(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	deep := filepath.Join(dir, strings.Repeat("d", 100), "missing.conf")
	for included, whole := range map[string]bool{deep: true, deep + strings.Repeat("/d", 600): false} {
		path := filepath.Join(dir, "zeo.conf")
		if err := os.WriteFile(path, []byte("%include "+included+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		_, err := config.Load(path, config.Options{})
		if err == nil || strings.Contains(err.Error(), strconv.Quote(included)) != whole {
			t.Errorf("a path of %d bytes: %v", len(included), err)
		}
	}
}
