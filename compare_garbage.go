package raidstorage

// What one backend lacks, and others have, may be garbage that a pack of this one alone has dropped:
// somebody ran zeopack on its server, or packed the file while the mirror was down (K7). An object that
// is in use must be found to be missing all the same. So who has the objects tells which are garbage, as
// for a pack.
//
// ZEO servers do not tell (GarbageFinder). There the links are looked for in what the backend still has:
// whatever is in use is reached from the root object, so that of what is missing the first one on the way
// has a link from an object that is there.

import (
	"context"
	"errors"
	"slices"

	"github.com/zeoraid/raidstorage/internal/deadline"
)

// inUse returns those of oids, in ascending order, that are not certain to be garbage. s was packed to
// horizon, and lacks them; others have them. visit is called for each record that is read of s.
func (m *Mirror) inUse(ctx context.Context, s *session, others []*session, oids []OID, horizon TID, visit func(*Record) error) ([]OID, error) {
	if len(oids) == 0 {
		return nil, nil
	}
	if finders := slices.DeleteFunc(slices.Clone(others), func(o *session) bool { return !native(o) }); len(finders) > 0 {
		return m.notGarbage(ctx, finders, oids, horizon)
	}
	for _, o := range append(slices.Clone(others), s) {
		if referrer, err := Can[Referrer](o.storage); err == nil {
			return m.linked(ctx, s, referrer, oids, visit)
		}
	}
	return oids, nil
}

// notGarbage asks the finders which of oids are.
func (m *Mirror) notGarbage(ctx context.Context, finders []*session, oids []OID, horizon TID) ([]OID, error) {
	garbage, err := m.garbageBy(ctx, finders, horizon)
	switch {
	case isA[*CorruptError](err), errors.Is(err, errors.ErrUnsupported):
		return oids, nil // a record whose links cannot be read may refer to anything
	case err != nil:
		return nil, err
	}
	return exceptOIDs(oids, garbage), nil
}

// exceptOIDs returns oids without those of others, which are in ascending order.
func exceptOIDs(oids, others []OID) []OID {
	return slices.DeleteFunc(slices.Clone(oids), func(oid OID) bool {
		_, found := slices.BinarySearch(others, oid)
		return found
	})
}

// garbageBy asks one of the finders what is garbage as of the horizon, or another one if it fails.
func (m *Mirror) garbageBy(ctx context.Context, finders []*session, horizon TID) (garbage []OID, err error) {
	finders, err = m.knowing(ctx, m.view.Load(), finders, horizon)
	if err != nil {
		return nil, err
	}
	err = m.findAt(ctx, finders, func(ctx context.Context, s *session) error {
		finder, err := Can[GarbageFinder](s.storage)
		if err != nil {
			return err
		}
		garbage, err = deadline.Call(ctx, m.detached(m.tuned().Timeouts.Pack), func(ctx context.Context) ([]OID, error) {
			return finder.FindGarbage(ctx, horizon, func(context.Context) error { return nil })
		})
		return err
	})
	return garbage, err
}

// linked returns those of oids to which a current record of s refers. Without the root object, or
// with a record that cannot be read, it is all of them.
func (m *Mirror) linked(ctx context.Context, s *session, referrer Referrer, oids []OID, visit func(*Record) error) ([]OID, error) {
	if oids[0] == 0 {
		return oids, nil
	}
	unread := errors.New("cannot parse the references of a record")
	found := make(map[OID]bool)
	err := walkCurrent(ctx, m, []*session{s}, func(_ OID, records []*Record) error {
		refs, err := referrer.RefersTo(records[0].Data)
		if err != nil {
			return unread
		}
		for _, oid := range refs {
			if _, lacks := slices.BinarySearch(oids, oid); lacks {
				found[oid] = true
			}
		}
		return visit(records[0])
	})
	if errors.Is(err, unread) {
		return oids, nil
	}
	return slices.DeleteFunc(slices.Clone(oids), func(oid OID) bool { return !found[oid] }), err
}
