package memstorage

import (
	"context"
	"maps"
	"slices"

	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/storage"
)

// FindGarbage implements [storage.GarbageFinder].
func (s *Storage) FindGarbage(ctx context.Context, through storage.TID, decide func(context.Context) error) ([]storage.OID, error) {
	garbage, _, err := s.FindKept(ctx, through, decide)
	return garbage, err
}

var _ storage.KeptFinder = (*Storage)(nil)

// FindKept implements [storage.KeptFinder]. A record that repeats earlier
// data identifies only the first record with that data, not the revision that
// it was copied from, and a deletion does not record whether it repeats an
// earlier one. Where Python's behavior would depend on that information, the
// object is reported as kept only by later transactions.
func (s *Storage) FindKept(ctx context.Context, through storage.TID, decide func(context.Context) error) (garbage, kept []storage.OID, err error) {
	h := s.handle()
	if err := h.take(ctx, h.db.packing); err != nil {
		return nil, nil, err
	}
	defer func() { <-h.db.packing }()
	p, log, err := s.newPacker(ctx, h, storage.PackOptions{Through: through, GC: true})
	if err != nil {
		return nil, nil, err
	}
	if err := p.read(ctx, log); err != nil {
		return nil, nil, err
	}
	if err := decide(ctx); err != nil {
		return nil, nil, err
	}
	if err := h.rlock(ctx); err != nil {
		return nil, nil, err
	}
	rest := h.db.log[len(log):]
	h.db.mu.RUnlock()
	if err := p.read(ctx, rest); err != nil {
		return nil, nil, err
	}
	if !p.gc {
		return nil, nil, nil
	}
	for oid, rec := range p.packed {
		switch {
		case rec.data == nil || p.then[oid]:
		case p.keep[oid] || p.repeated[oid]:
			kept = append(kept, oid)
		default:
			garbage = append(garbage, oid)
		}
	}
	slices.Sort(garbage)
	slices.Sort(kept)
	kept, err = p.withoutPythons(ctx, kept)
	return garbage, kept, err
}

// withoutPythons removes from kept the objects whose revision at the pack time Python's pack would
// keep too. kept holds objects that were unreachable at that time. Of the later records, Python
// follows only those that repeat an earlier revision of an object that it has already reached.
func (p *packer) withoutPythons(ctx context.Context, kept []storage.OID) ([]storage.OID, error) {
	if len(kept) == 0 {
		return nil, nil
	}
	stay := make(map[storage.OID][]storage.TID) // Python keeps only these revisions
	python := &packer{s: p.s, h: p.h, packed: p.packed, keep: maps.Clone(p.then)}
	var todo []storage.OID
	for _, rec := range p.repeats {
		tids := stay[rec.oid]
		if slices.Contains(tids, rec.dataTID) {
			continue // it may repeat a revision after the pack time, which Python ignores
		}
		if !p.then[rec.oid] {
			python.keep[rec.oid] = true // its references are not followed
			if rec.dataTID == 0 {
				stay[rec.oid] = tids
				continue
			}
			stay[rec.oid] = append(tids, rec.dataTID)
			if len(tids) == 0 {
				continue
			}
		}
		refs, err := p.follow(ctx, rec)
		if err != nil {
			return nil, err
		}
		todo = append(todo, refs...)
	}
	if err := python.reach(ctx, todo); err != nil {
		return nil, err
	}
	return slices.DeleteFunc(kept, func(oid storage.OID) bool {
		if tids, ok := stay[oid]; ok {
			return slices.Contains(tids, p.packed[oid].tid)
		}
		return python.keep[oid]
	}), nil
}

var _ storage.Referrer = (*Storage)(nil)

// RefersTo implements [storage.Referrer].
func (s *Storage) RefersTo(data []byte) ([]storage.OID, error) {
	if s.References != nil {
		return pickleref.Finder(s.References).Find(data)
	}
	return new(pickleref.Scanner).StrictReferences(nil, data)
}
