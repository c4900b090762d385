package examine

import (
	"context"
	"fmt"
	"maps"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/storage"
)

// Siblings returns the other mirrors of the site whose archive is restored to target, each with a transaction of its log.
// Any of them may use objects of the restored mirror (rule K21). A failure is only a warning, because the data is complete.
func Siblings(ctx context.Context, a *archive.Archive, target archive.Target, warn func(string)) map[string]uint64 {
	found, err := Ask(ctx, func(ctx context.Context) (map[string]storage.TID, error) {
		found, err := siblingsAt(ctx, a, target)
		if found == nil && err == nil && target.At != 0 { // transactions from before the archiver's start have no point
			return siblingsAt(ctx, a, archive.Target{Run: target.Run})
		}
		return found, err
	})
	if err != nil {
		warn(fmt.Sprintf("cannot read the names of the site's other databases in %s: %v; restore all of them before a pack", a.Name(), err))
	}
	siblings := make(map[string]uint64)
	for name, tid := range found {
		siblings[name] = uint64(tid)
	}
	return siblings
}

// siblingsAt reads the last consistent point up to target. It returns nil if the server has recorded none there.
func siblingsAt(ctx context.Context, a *archive.Archive, target archive.Target) (found map[string]storage.TID, _ error) {
	point, err := a.Resolve(ctx, target)
	if err != nil {
		return nil, err
	}
	err = point.ConsistentPoints(ctx, func(tid storage.TID, ends map[string]storage.TID) bool {
		if len(ends) == 0 {
			return ends != nil
		}
		found = withoutOwn(ends, tid)
		return false
	})
	return found, err
}

// withoutOwn removes the archived mirror from the ends of its transaction tid, because it may be restored under
// another name. If several mirrors end with that tid, all of them stay.
func withoutOwn(ends map[string]storage.TID, tid storage.TID) map[string]storage.TID {
	others := maps.Clone(ends)
	maps.DeleteFunc(others, func(_ string, end storage.TID) bool { return end == tid })
	if len(others) < len(ends)-1 {
		return ends
	}
	return others
}
