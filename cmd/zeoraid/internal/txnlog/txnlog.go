// Package txnlog searches the transactions of a file, a ZEO server or an archive.
package txnlog

import (
	"context"
	"iter"

	"github.com/zeoraid/raidstorage/cmd/zeoraid/internal/location"
	"github.com/zeoraid/raidstorage/internal/loadhint"
	"github.com/zeoraid/raidstorage/internal/txnsearch"
	"github.com/zeoraid/raidstorage/storage"
)

// Filter selects transactions.
type Filter = txnsearch.Filter

// Entry describes a transaction.
type Entry struct {
	TID               storage.TID
	User, Description string
	Packed            bool
	Records           int
}

func newEntry(m storage.Meta, records int) Entry {
	return Entry{TID: m.TID, User: string(m.User), Description: string(m.Description), Packed: m.Status == storage.StatusPacked, Records: records}
}

// Search yields the transactions of s that match f, oldest first. It stops after an error.
func Search(ctx context.Context, s storage.Storage, f Filter) iter.Seq2[Entry, error] {
	return func(yield func(Entry, error) bool) {
		if archived, ok := s.(*location.Archived); ok { // its records need not be downloaded
			for info, err := range archived.Point.Metadata(ctx, f.Since, f.Until) {
				if (err != nil || f.Matches(info.Meta)) && !yield(newEntry(info.Meta, info.Records), err) {
					return
				}
			}
			return
		}
		for txn, err := range s.Iterate(loadhint.IgnoreBlobs(ctx), f.Since, f.Until) {
			if err != nil {
				yield(Entry{}, err)
				return
			}
			if !f.Matches(txn.Meta) {
				continue
			}
			entry := newEntry(txn.Meta, 0)
			for _, err = range txn.Records {
				entry.Records++
			}
			if !yield(entry, err) || err != nil {
				return
			}
		}
	}
}

// One returns the only transaction of s that matches f.
func One(ctx context.Context, s storage.Storage, f Filter) (Entry, error) {
	const hint = "list the transactions without -unlinked, and then give the id of one: -unlinked TID"
	var found []Entry
	for entry, err := range Search(ctx, s, f) {
		if err != nil {
			return Entry{}, err
		}
		if found = append(found, entry); len(found) > 1 {
			return Entry{}, location.Refuse(hint, "several transactions match, such as %v and %v", found[0].TID, found[1].TID)
		}
	}
	if len(found) == 0 {
		return Entry{}, location.Refuse(hint, "no such transaction in %s", s.Name())
	}
	return found[0], nil
}
