// Package unlinked finds what a transaction has deleted. ZODB deletes an object by removing the
// references to it.
package unlinked

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/storage"
)

// Link is a reference from one object to another. A class is empty if it is unknown.
type Link struct {
	OID, From        storage.OID
	Class, FromClass string
}

// The errors of [Links].
var (
	ErrPacked   = errors.New("the revisions that it replaced are gone")
	ErrTooLarge = errors.New("the transaction changes too many references")
)

// Links returns the references that transaction tid removed, ordered by their targets. It omits
// a reference that the transaction only moved to another object, as a split of a BTree bucket does.
// The targets may still be reachable through objects that the transaction did not change.
//
// It returns [ErrPacked] for a packed transaction, and [ErrTooLarge] if it would have to keep more
// than limit references in memory.
func Links(ctx context.Context, s storage.Storage, tid storage.TID, limit int) ([]Link, error) {
	after, err := referencesWritten(ctx, s, tid, &limit)
	if err != nil {
		return nil, err
	}
	var links []Link
	err = loadAll(ctx, s, after, tid, func(oid storage.OID, data []byte) error {
		before, err := references(oid, data)
		class := pickleref.ClassName(data)
		for target := range before {
			if !after[oid][target] {
				if limit--; limit < 0 {
					return ErrTooLarge
				}
				links = append(links, Link{OID: target, From: oid, FromClass: class})
			}
			delete(after[oid], target)
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	// Only added references are left in after. Those of an unlinked object keep nothing alive.
	classes := make(map[storage.OID]string)
	for _, l := range links {
		classes[l.OID] = ""
		delete(after, l.OID)
	}
	for _, added := range after {
		for target := range added {
			delete(classes, target)
		}
	}
	links = slices.DeleteFunc(links, func(l Link) bool { _, ok := classes[l.OID]; return !ok })
	err = loadAll(ctx, s, classes, tid, func(oid storage.OID, data []byte) error {
		classes[oid] = pickleref.ClassName(data)
		return nil
	})
	for i := range links {
		links[i].Class = classes[links[i].OID]
	}
	slices.SortFunc(links, func(a, b Link) int { return cmp.Or(cmp.Compare(a.OID, b.OID), cmp.Compare(a.From, b.From)) })
	return links, err
}

// referencesWritten returns the references of each object that transaction tid wrote. It
// subtracts their number and that of the objects from limit.
func referencesWritten(ctx context.Context, s storage.Storage, tid storage.TID, limit *int) (map[storage.OID]map[storage.OID]bool, error) {
	written := make(map[storage.OID]map[storage.OID]bool)
	for txn, err := range s.Iterate(loadhint.IgnoreBlobs(ctx), tid, tid) {
		if err != nil {
			return nil, err
		}
		if txn.Status == storage.StatusPacked {
			return nil, fmt.Errorf("transaction %v has been packed: %w", tid, ErrPacked)
		}
		for rec, err := range txn.Records {
			if err == nil {
				written[rec.OID], err = references(rec.OID, rec.Data)
			}
			if err != nil {
				return nil, err
			}
			if *limit -= 1 + len(written[rec.OID]); *limit < 0 {
				return nil, ErrTooLarge
			}
		}
	}
	return written, nil
}

func references(oid storage.OID, data []byte) (map[storage.OID]bool, error) {
	if data == nil {
		return nil, nil
	}
	oids, err := pickleref.References(nil, data)
	if err != nil {
		return nil, fmt.Errorf("read the references of object %v: %w", oid, err)
	}
	set := make(map[storage.OID]bool, len(oids))
	for _, target := range oids {
		set[target] = true
	}
	return set, nil
}

// loadAll calls visit with the revision before a tid of each object in oids that then existed.
func loadAll[V any](ctx context.Context, s storage.Storage, oids map[storage.OID]V, before storage.TID, visit func(storage.OID, []byte) error) error {
	for oid := range oids {
		rev, err := s.LoadBefore(ctx, oid, before)
		if errors.Is(err, errors.ErrUnsupported) {
			return scanAll(ctx, s, oids, before, visit)
		}
		if _, absent := errors.AsType[*storage.NotFoundError](err); absent {
			continue
		}
		if err == nil {
			err = visit(oid, rev.Data)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// scanAll is loadAll for an archive, which has no index: it reads the log once.
func scanAll[V any](ctx context.Context, s storage.Storage, oids map[storage.OID]V, before storage.TID, visit func(storage.OID, []byte) error) error {
	latest := make(map[storage.OID][]byte)
	for txn, err := range s.Iterate(loadhint.IgnoreBlobs(ctx), 0, before-1) {
		if err != nil {
			return err
		}
		for rec, err := range txn.Records {
			if err != nil {
				return err
			}
			if _, wanted := oids[rec.OID]; wanted {
				latest[rec.OID] = slices.Clone(rec.Data) // the data may share a large buffer
			}
		}
	}
	for oid, data := range latest {
		if err := visit(oid, data); err != nil {
			return err
		}
	}
	return nil
}
