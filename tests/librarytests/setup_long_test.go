//go:build long

package librarytests

import (
	"testing"

	"github.com/zeoraid/raidstorage/storage"
)

// wrapped hides the user's storage behind a wrapper, which also hides its concrete type.
func wrapped(inner setup) setup {
	return func(t *testing.T) *database {
		db := inner(t)
		user, restore := db.user, db.restore
		db.user = storage.Forwarder{Inner: user}
		db.restore = func(tid storage.TID) {
			db.user = user
			restore(tid)
			user, db.user = db.user, storage.Forwarder{Inner: db.user}
		}
		return db
	}
}

func TestPromisesHoldOnEveryOtherStorage(t *testing.T) {
	t.Parallel()
	runSuite(t, map[string]setup{
		"read-only file":         readOnlyFile,
		"wrapped read-only file": wrapped(readOnlyFile),
		"wrapped mirror":         wrapped(mirrored(nil, 0)),
		"server":                 mirrored(server, 0),
		"wrapped client":         wrapped(mirrored(server, clientCache)),
		"standby":                mirrored(standby, 0),
		"standby with cache":     mirrored(standby, clientCache),
		"proxy":                  mirrored(proxy, 0),
		"proxy with cache":       mirrored(proxy, clientCache),
	})
}
