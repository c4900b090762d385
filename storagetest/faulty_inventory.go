package storagetest

import (
	"context"
	"iter"

	"github.com/zeoraid/raidstorage/internal/replica/inventory"
	"github.com/zeoraid/raidstorage/storage"
)

// TakeInventory passes on the shortcut with which a mirror lists the current records of a file. The
// list is subject to the same faults as [FaultyStorage.CurrentRecords]. It is not meant for other callers.
func (f *FaultyStorage) TakeInventory(ctx context.Context, then storage.TID) (inventory.Inventory, error) {
	taker, err := storage.Can[inventory.Taker](f.inner)
	if err != nil {
		return nil, err
	}
	inner, err := taker.TakeInventory(ctx, then)
	if err != nil {
		return nil, err
	}
	return faultyInventory{inner, f}, nil
}

type faultyInventory struct {
	inventory.Inventory
	f *FaultyStorage
}

// List implements inventory.Inventory.
func (v faultyInventory) List(ctx context.Context, from storage.OID, limit inventory.Limit) (entries []inventory.Entry, err error) {
	sequence(ctx, v.f.enter(CallCurrentRecords, from, 0, nil), func(ctx context.Context) iter.Seq2[inventory.Entry, error] {
		return func(yield func(inventory.Entry, error) bool) {
			all, err := v.Inventory.List(ctx, from, limit)
			for _, e := range all {
				if !yield(e, nil) {
					return
				}
			}
			if err != nil {
				yield(inventory.Entry{}, err)
			}
		}
	}, step[inventory.Entry]{
		id: func(e inventory.Entry) (storage.OID, storage.TID) { return e.OID, e.TID },
		corrupt: func(e inventory.Entry) inventory.Entry {
			e.Sum++
			return e
		},
	}, func(e inventory.Entry, failure error) bool {
		entries, err = append(entries, e), failure
		return err == nil
	})
	if err != nil {
		return nil, err
	}
	return entries, nil
}
