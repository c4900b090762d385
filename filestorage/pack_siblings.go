package filestorage

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/internal/inspect/siblings"
	"github.com/zeoraid/raidstorage/storage"
)

// siblingsLink is embedded under this name to keep the field unexported.
type siblingsLink = siblings.Link

// spareReferenced turns garbage collection off if s is served outside a mirror, and another database
// may refer to its garbage. Removing only the rest would take a cut, as a mirror's pack has.
func (s *Storage) spareReferenced(ctx context.Context, opts storage.PackOptions) (storage.PackOptions, error) {
	others := siblings.Of(&s.siblingsLink)
	if !others.MustSearch() || !opts.GC || opts.Decided {
		return opts, nil
	}
	last, err := s.LastTID(ctx)
	if err != nil {
		return opts, err
	}
	opts.Through = min(opts.Through, last) // what a later commit unlinks is not searched for
	o, err := others.SearchAtOnce(ctx, s, opts.Through)
	if opts.GC = o.IsComplete(); !opts.GC {
		referrer := cmp.Or(o.Unreadable, strings.Join(slices.Sorted(maps.Keys(o.Kept)), ", "))
		s.log.Warn("pack removes no garbage, because another storage may refer to some of it", "backend", s.path, "referrer", referrer,
			"hint", cmp.Or(o.Advice, "only a <raidstorage> collects garbage across databases"))
	}
	return opts, err
}
