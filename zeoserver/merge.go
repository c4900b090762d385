package zeoserver

import (
	"context"
	"errors"
	"slices"

	"github.com/zeoraid/raidstorage/internal/btrees"
	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// What becomes of conflicts. Nearly all are over objects of BTrees, which the server merges
// without their classes: it replaces the client's record in the transaction's log by the
// merged one, written over the committed revision, and votes again. So a mirror's members
// all get the same record. The client is told with the vote's answer, as it is of undone
// objects, and forgets its copy.
//
// An undo that later changes stand in the way of is merged likewise, see merge_undo.go.
//
// Where the client gives the tid it is a mirror, or makes a copy. It is told of its conflicts
// and merges them itself, if at all: else its members might get different records.
//
// What cannot be merged goes to the client, which may have the classes. The merged records
// stay in the log until its next vote.

// maxMerges bounds the votes for one answer. The turn is kept between them, so that only
// others who use the storage beside the server can make a third one needed.
const maxMerges = 10

// resolveConflicts merges the transaction's conflicts, first being the one that the storage named.
// It returns those that are left to the client, which resolves them at one go. Nobody else
// votes meanwhile, so what is current stays so, unless the storage has other users. When they
// exceed the send buffer, the rest comes with the next vote.
func (t *txn) resolveConflicts(ctx context.Context, first *storage.ConflictError) (left []zeowire.Value, err error) {
	cfg := &t.c.srv.cfg
	final, err := t.log.lastStores()
	if err != nil {
		return nil, err
	}
	if _, ok := final[first.OID]; !ok { // a deletion
		return nil, conflictOf(first, nil)
	}
	if err := t.c.store.publisher.awaitPending(ctx); err != nil {
		return nil, err
	}
	size := 0
	settle := func(i int, o *op) error {
		if last, ok := final[o.oid]; !ok || last.index != i || size > cfg.SendBufferBytes/2 {
			return nil
		}
		if o.oid != first.OID && o.serial == 0 { // new: if it is there already, the next vote says so
			return nil
		}
		conflict := *first
		rev, err := t.c.store.storage.LoadBefore(ctx, o.oid, storage.MaxTID)
		_, missing := errors.AsType[*storage.NotFoundError](err)
		if err != nil && !missing {
			return err
		}
		if o.oid != first.OID {
			if missing || rev.Serial == o.serial {
				return nil
			}
			conflict = storage.ConflictError{OID: o.oid, Committed: rev.Serial, Read: o.serial}
		}
		if rev.Serial == conflict.Committed {
			if merged, err := t.merge(ctx, o, rev); merged || err != nil {
				return err
			}
		}
		if !t.c.resolvesConflicts() {
			return conflictOf(&conflict, o.data)
		}
		size += len(o.data)
		left = append(left, zeowire.Dict(
			zeowire.Entry("oid", zeowire.OID(o.oid)),
			zeowire.Entry("serials", zeowire.Tuple(zeowire.TID(conflict.Committed), zeowire.TID(o.serial))),
			zeowire.Entry("data", zeowire.Bytes(o.data)),
		))
		return nil
	}
	if t.c.resolvesConflicts() {
		err := t.log.each(settle)
		return left, err
	}
	// If that one cannot be merged, the others are not looked at while nobody else can commit.
	for _, named := range []bool{true, false} {
		err := t.log.each(func(i int, o *op) error {
			if (o.oid == first.OID) != named {
				return nil
			}
			return settle(i, o)
		})
		if err != nil {
			return nil, err
		}
	}
	return nil, nil
}

// merge merges a store with the current revision of its object, if it can.
func (t *txn) merge(ctx context.Context, o *op, current storage.Revision) (bool, error) {
	if t.meta.TID != 0 || len(t.log.blobs) > 0 && !t.log.keepBlobs { // files of blobs are gone with the first vote
		return false, nil
	}
	old, err := storage.LoadSerial(ctx, t.c.store.storage, o.oid, o.serial)
	if _, packed := errors.AsType[*storage.NotFoundError](err); packed {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	data, err := btrees.Merge(old, current.Data, o.data)
	if err != nil {
		t.c.logger().Debug("cannot merge conflict", "storage", t.c.store.name, "oid", o.oid.String(), "reason", err)
		return false, nil
	}
	if err := t.log.add(op{kind: opStore, oid: o.oid, serial: current.Serial}, data); err != nil {
		return false, bufferError(err)
	}
	t.merged = append(t.merged, o.oid)
	t.c.store.stats.resolved.Add(1)
	return true, nil
}

// withMerged adds the merged objects to those that the storage made itself.
func (t *txn) withMerged(changed []storage.OID) []storage.OID {
	if len(t.merged) == 0 {
		return changed
	}
	all := slices.Concat(changed, t.merged)
	slices.Sort(all)
	return slices.Compact(all)
}
