package memstorage

import (
	"context"
	"fmt"
	"io/fs"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/storage"
)

// Backend returns a mirror backend with a new, empty database. Each Open returns another handle on
// that database, so the data survives when a mirror reopens the backend, or when another mirror is
// opened with the same value.
//
// The first Open creates the database. It fails with [fs.ErrNotExist] if the mirror has recorded
// the backend as in sync (see [storage.MustExist]), because that data was lost with an earlier
// process. The mirror then resyncs the backend from another one.
func Backend(name string) storage.Backend {
	db := New(name)
	var created atomic.Bool
	open := func(ctx context.Context) (storage.Storage, error) {
		if storage.MustExist(ctx) && !created.Load() {
			return nil, fmt.Errorf("in-memory database %s has lost its data: %w", name, fs.ErrNotExist)
		}
		created.Store(true)
		return db.Another(name), nil
	}
	return storage.Backend{Name: name, Open: open, Identity: "in memory", Place: "in memory"}
}
