// Package txnlog searches the transactions of a file, a ZEO server or an archive.
package txnlog

import (
	"context"
	"iter"

	"github.com/zeoraid/raidstorage/internal/inspect/txnsearch"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/storage"
)

// Filter selects transactions.
type Filter = txnsearch.Filter

// Entry describes a transaction.
type Entry = txnsearch.Entry

// Search yields the transactions of s that match f, oldest first. It stops after an error.
func Search(ctx context.Context, s storage.Storage, f Filter) iter.Seq2[txnsearch.Batch, error] {
	archived, ok := s.(*location.Archived)
	if !ok {
		return txnsearch.Search(ctx, s, f)
	}
	// The records need not be downloaded. A download can take long, so no match waits for the next.
	return func(yield func(txnsearch.Batch, error) bool) {
		for info, err := range archived.Point.Metadata(ctx, f.Since, f.Until) {
			if err != nil {
				yield(txnsearch.Batch{}, err)
				return
			}
			if f.Matches(info.Meta) && !yield(txnsearch.Batch{Entries: []Entry{txnsearch.NewEntry(info.Meta, info.Records)}, Through: info.TID}, nil) {
				return
			}
		}
	}
}

// One returns the only transaction of s that matches f.
func One(ctx context.Context, s storage.Storage, f Filter) (Entry, error) {
	const hint = "list the transactions without -unlinked, and then give the id of one: -unlinked TID"
	var found []Entry
	for batch, err := range Search(ctx, s, f) {
		if err != nil {
			return Entry{}, err
		}
		if found = append(found, batch.Entries...); len(found) > 1 {
			return Entry{}, location.Refuse(hint, "several transactions match, such as %v and %v", found[0].TID, found[1].TID)
		}
	}
	if len(found) == 0 {
		return Entry{}, location.Refuse(hint, "no such transaction in %s", s.Name())
	}
	return found[0], nil
}
