//go:build long && linux

package admin

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/fsynctest"
)

// A power cut may cost the latest sample, but must not empty the history.
func TestGrowthHistoryIsDurableBeforeItReplacesTheFile(t *testing.T) {
	fsynctest.Run(t, func(disk *fsynctest.Disk) {
		dir := t.TempDir()
		log := &growthLog{Path: filepath.Join(dir, "growth")}
		log.Add(sizeSample{time.Now(), 1})
		disk.Watch(dir)
		if err := log.Sync(t.Context()); err != nil {
			t.Fatal(err)
		}
		disk.WantOrder("write growth.tmp")
		disk.WantDurable("create growth")
	})
}
