package zeoserver

import (
	"bytes"
	"context"
	"errors"
	"fmt"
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
// An undo that later changes stand in the way of is merged likewise, see conflict.go.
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

// Nobody else can commit while an undo is merged. So there are bounds to how many transactions
// it may undo, and how many changes of objects these may have if there are several.
const (
	maxUndos  = 100
	maxUndone = 10_000
)

// objectChanges are those of one object that are to be undone, in this order.
type objectChanges struct {
	oid  storage.OID
	tids []storage.TID
}

// mergeUndo is for undos that the storage refuses, as a later transaction has changed
// refused.OID. It takes the changes of the undone transactions out of what is current, one
// after the other, by the rules for conflicts, and has the client's transaction store that in
// place of the undos. False if one object cannot be merged: then nothing can be undone.
//
// Undos together with stores are not merged: each depends on those before.
func (t *txn) mergeUndo(ctx context.Context, refused *storage.UndoError) (bool, error) {
	undone := t.log.undone()
	if t.meta.TID != 0 || refused.OID == 0 || len(undone) == 0 || len(undone) > maxUndos {
		return false, nil
	}
	st := t.c.store
	if err := st.publisher.awaitPending(ctx); err != nil {
		return false, err
	}
	no := func(oid storage.OID, reason error) (bool, error) {
		t.c.logger().Debug("cannot merge undo", "storage", st.name, "tid", refused.TID.String(), "oid", oid.String(), "reason", reason)
		return false, nil
	}
	if len(undone) == 1 { // first the one in the way: the others are not looked at in vain
		if _, err := st.revert(ctx, objectChanges{refused.OID, undone}); err != nil {
			return no(refused.OID, err)
		}
	}
	objects, err := st.changesOf(ctx, undone)
	if err != nil {
		return no(refused.OID, err)
	}
	t.log.ops = nil // if it cannot be merged the transaction has failed
	for _, object := range objects {
		o, err := st.revert(ctx, object)
		if err != nil {
			return no(object.oid, err)
		}
		if err := t.log.add(o, o.data); err != nil {
			return false, bufferError(err)
		}
		t.merged = append(t.merged, object.oid)
	}
	for _, tid := range undone {
		if err := t.checkUndoable(ctx, tid, refused.Reason); err != nil {
			return no(refused.OID, err)
		}
	}
	st.stats.resolved.Add(1)
	return true, nil
}

// undone returns the transactions that the log undoes, in this order; none if it does
// anything else, too.
func (l *opLog) undone() []storage.TID {
	if l.spilled > 0 {
		return nil
	}
	undone := make([]storage.TID, 0, len(l.ops))
	for i := range l.ops {
		if l.ops[i].kind != opUndo {
			return nil
		}
		undone = append(undone, l.ops[i].prev)
	}
	return undone
}

// checkUndoable has the storage vote on the undo of a transaction alone: it accepts that, or refuses
// it for the same reason as before. A pack may have removed what was there before the
// transaction, on some members of a mirror, while it was looked for: an object that was changed
// would pass for one that was created. After a pack the storage refuses for another reason.
func (t *txn) checkUndoable(ctx context.Context, tid storage.TID, reason string) error {
	tx, err := t.c.store.storage.Begin(ctx, t.meta)
	if err != nil {
		return err
	}
	defer abort(tx)
	if err := storage.Undo(ctx, tx, tid); err != nil {
		return err
	}
	_, err = tx.Vote(ctx)
	if refused, ok := errors.AsType[*storage.UndoError](err); ok && refused.OID != 0 && refused.Reason == reason {
		return nil
	}
	return err
}

// changesOf lists the objects that transactions have changed.
func (st *servedStorage) changesOf(ctx context.Context, undone []storage.TID) ([]objectChanges, error) {
	var objects []objectChanges
	at := make(map[storage.OID]int)
	n := 0
	for _, tid := range undone {
		again := make(map[storage.OID]bool) // Python writes an object twice if two undos of one transaction concern it
		for txn, err := range st.storage.Iterate(ctx, tid, tid) {
			if err != nil {
				return nil, err
			}
			for rec, err := range txn.Records {
				if err != nil {
					return nil, err
				}
				if rec.Data == nil || rec.OpenBlob != nil {
					return nil, fmt.Errorf("transaction %v contains a deletion or a blob (object %v)", tid, rec.OID)
				}
				if n++; n > maxUndone && len(undone) > 1 {
					return nil, fmt.Errorf("more than %d changes", maxUndone)
				}
				if again[rec.OID] {
					continue
				}
				again[rec.OID] = true
				i, ok := at[rec.OID]
				if !ok {
					i = len(objects)
					at[rec.OID] = i
					objects = append(objects, objectChanges{oid: rec.OID})
				}
				objects[i].tids = append(objects[i].tids, tid)
			}
		}
	}
	if n == 0 {
		return nil, errors.New("the transaction changed no objects")
	}
	return objects, nil
}

// revert returns the operation that takes changes out of their object, or why there is none.
func (st *servedStorage) revert(ctx context.Context, c objectChanges) (op, error) {
	current, err := st.storage.LoadBefore(ctx, c.oid, storage.MaxTID)
	if err != nil {
		return op{}, err
	}
	o := op{kind: opStore, oid: c.oid, serial: current.Serial, data: current.Data}
	for _, tid := range c.tids {
		if o.kind == opDelete {
			return op{}, errors.New("the object's creation is undone before its other changes")
		}
		changed, err := storage.LoadSerial(ctx, st.storage, c.oid, tid)
		if err != nil {
			return op{}, err
		}
		unchanged := bytes.Equal(o.data, changed)
		before, err := st.storage.LoadBefore(ctx, c.oid, tid)
		if _, created := errors.AsType[*storage.NotFoundError](err); created && unchanged {
			o.kind, o.data = opDelete, nil
			continue
		}
		if err != nil {
			return op{}, err
		}
		if unchanged {
			o.data = before.Data
		} else if o.data, err = btrees.Merge(changed, o.data, before.Data); err != nil {
			return op{}, err
		}
	}
	return o, nil
}
