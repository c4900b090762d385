package zeoserver

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/replica/blobundo"
)

// checkUndoneBlobs refuses an undo that would discard the contents of a blob. A mirror does that
// itself, but other storages do not. The caller holds the commit lock.
func (t *txn) checkUndoneBlobs(ctx context.Context) error {
	if len(t.vote.Changed) == 0 || t.meta.TID != 0 { // no undo, or a mirror's backend
		return nil
	}
	undone, err := t.log.undone()
	if err != nil {
		return err
	}
	return blobundo.Check(ctx, t.c.store.storage, t.vote.Last, undone)
}
