package zeoclient

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/storage"
)

// Backend returns a mirror backend that connects to the server with opts. A client never creates
// a storage, so the backend always satisfies [storage.MustExist]. A mirror rejects the backend if
// [Options.Validate] fails.
//
// The backend's Identity consists of opts.Storage and opts.Addresses, and a mirror does not trust
// a backend whose identity has changed. If the mirror's timeouts exceed 30 s, raise
// opts.CallTimeout to match them.
func Backend(name string, opts Options) storage.Backend {
	opts.Addresses = slices.Clone(opts.Addresses)
	servers, served := strings.Join(opts.Addresses, ", "), cmp.Or(opts.Storage, "1")
	place := servers
	if served != "1" {
		place += " storage " + served
	}
	open := func(ctx context.Context) (storage.Storage, error) {
		s, err := Open(ctx, opts)
		if err != nil {
			return nil, err
		}
		return s, nil
	}
	return storage.Backend{
		Name:     name,
		Open:     open,
		Identity: "storage " + served + " at " + servers,
		Place:    place,
		Err:      opts.Validate(),
		NoPackGC: opts.NoPackGC,
	}
}
