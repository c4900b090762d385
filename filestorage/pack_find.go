package filestorage

import (
	"context"
	"errors"

	"github.com/zeoraid/raidstorage/storage"
)

// FindGarbage returns the objects that are garbage under the rules of [Storage.Pack]. It
// implements [storage.GarbageFinder]. It reads concurrent commits in rounds, so that
// little remains to be read after decide is called. It returns a [*storage.TIDOrderError]
// if transactions are truncated concurrently.
func (s *Storage) FindGarbage(ctx context.Context, through storage.TID, decide func(context.Context) error) ([]storage.OID, error) {
	garbage, _, err := s.findGarbage(ctx, through, decide, nil)
	return garbage, err
}

// findGarbage finds what later alone keeps, too, unless later is nil.
func (s *Storage) findGarbage(ctx context.Context, through storage.TID, decide func(context.Context) error, later *laterRefs) (garbage, kept []storage.OID, err error) {
	leave, err := s.enterPack(ctx)
	if err != nil {
		return nil, nil, err
	}
	defer leave()
	p, err := s.newPacker(ctx, storage.PackOptions{Through: through, GC: true})
	if err != nil {
		return nil, nil, err
	}
	if p == nil { // there are no objects
		return nil, nil, decide(ctx)
	}
	defer s.unpin(p.src)
	p.finding, p.repeated, p.later = true, make(map[storage.OID]bool), later
	garbage, err = p.find(decide)
	if failed, ok := errors.AsType[*decideError](err); ok {
		return nil, nil, failed.err
	}
	if err == nil && later != nil && p.marks != nil {
		kept, err = p.keptByLater()
	}
	if err != nil {
		return nil, nil, p.explain(err)
	}
	return garbage, kept, nil
}

// decideError is what the caller's function returned.
type decideError struct{ err error }

func (e *decideError) Error() string { return e.err.Error() }

func (p *packer) find(decide func(context.Context) error) ([]storage.OID, error) {
	if err := p.readToPackTime(); err != nil {
		return nil, err
	}
	late, err := p.packedLater()
	if err == nil && !late { // else what led to an object then may be gone
		err = p.startMarks()
	}
	if err != nil {
		return nil, err
	}
	if p.later != nil && p.marks != nil {
		if err := p.markReachable(); err != nil {
			return nil, err
		}
		p.later.atPackTime = p.marks.CloneFollowed()
	}
	read := func(from int64) error {
		if err := p.readLater(from); err != nil || p.marks == nil {
			return err
		}
		return p.markReachable()
	}
	if err := read(p.packPos); err != nil {
		return nil, err
	}
	rest := func(to int64) error {
		from := p.end
		p.grow(to)
		return read(from)
	}
	for range maxCatchUpRounds {
		now := p.stableEnd()
		if now-p.end <= smallBacklog {
			break
		}
		if err := rest(now); err != nil {
			return nil, err
		}
	}
	if err := decide(p.ctx); err != nil {
		return nil, &decideError{err}
	}
	if err := rest(p.stableEnd()); err != nil {
		return nil, err
	}
	if p.s.truncations.Load() != p.truncations {
		return nil, errTruncated
	}
	if p.marks == nil {
		return nil, nil
	}
	return p.marks.Unmarked(p.repeated), nil
}
