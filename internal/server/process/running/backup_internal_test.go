package running

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/config"
)

// With the old mount points, restore-if-missing would wait for a disk that is gone, and overlook the new one.
func TestMoveRestartsOnlyTheBackupsThatRecordMountPoints(t *testing.T) {
	t.Parallel()
	for _, records := range []bool{false, true} {
		section := func(path string) any {
			m := config.Mirror{Members: []config.Storage{{Kind: &config.FileStorage{Path: path}}},
				Backups: []config.Backup{{URL: "/archive", RestoreIfMissing: records}}}
			all, err := backupJobs(&m)
			if err != nil {
				t.Fatal(err)
			}
			return all[0].Section
		}
		if restarts := section("/old/Data.fs") != section("/new/Data.fs"); restarts != records {
			t.Errorf("with restore-if-missing %t, the backup restarts: %t", records, restarts)
		}
	}
}
