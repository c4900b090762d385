package daemon

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/server/config"
)

// newArchivesTimeout bounds the search for the archives that a reload adds.
const newArchivesTimeout = 5 * time.Second

// checkNewArchives refuses a reload that adds a backup at a place without an archive. A store that fails or
// hangs is accepted, because it may recover, and the status reports it.
func checkNewArchives(ctx context.Context, have, file *config.Config) error {
	ctx, cancel := context.WithTimeout(ctx, newArchivesTimeout)
	defer cancel()
	for _, v := range file.Backups() {
		store, err := v.Store()
		if err != nil || slices.ContainsFunc(have.Backups(), func(old config.Backup) bool { return old.URL == v.URL }) {
			continue
		}
		_, err = deadline.Call(ctx, deadline.Abandoning(newArchivesTimeout), func(ctx context.Context) (*archive.Archive, error) {
			return archive.Open(ctx, store, archive.Options{})
		})
		if errors.Is(err, archive.ErrNotArchive) {
			return refuseReload("backup %s: %s holds no archive; mount its disk, correct the url, or create the archive with zeoraid backup init",
				v.Name, store.Name())
		}
	}
	return nil
}
