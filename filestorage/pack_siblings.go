package filestorage

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/mirror/siblings"
	"github.com/zeoraid/raidstorage/storage"
)

// siblingsLink is embedded under this name to keep the field unexported.
type siblingsLink = siblings.Link

// spareReferenced turns garbage collection off if s is served outside a mirror, and another storage of its
// server refers to its garbage. Removing only the rest would take a cut, as a mirror's pack has.
func (s *Storage) spareReferenced(ctx context.Context, opts storage.PackOptions) (storage.PackOptions, error) {
	others := siblings.Of(&s.siblingsLink)
	if others == nil || !opts.GC || opts.Decided {
		return opts, nil
	}
	last, err := s.LastTID(ctx)
	if err != nil {
		return opts, err
	}
	opts.Through = min(opts.Through, last) // what a later commit unlinks is not searched for
	var referrer string
	if opts.GC, referrer, err = others.MayCollect(ctx, s, opts.Through); err == nil && !opts.GC {
		s.log.Warn("pack removes no garbage, because another storage refers to some of it", "backend", s.path, "referrer", referrer,
			"hint", "only a <raidstorage> collects garbage across databases")
	}
	return opts, err
}
