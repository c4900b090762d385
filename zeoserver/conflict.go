package zeoserver

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/zeoraid/raidstorage/internal/format/btrees"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// This file resolves conflicts. Nearly all concern BTrees objects, which the server merges without
// their classes: it appends the merged record to the operation log, based on the committed
// revision, and votes again. All backends of a mirror therefore get the same record. The reply to
// the vote lists the merged objects, as it does undone ones, and the client drops its copies.
//
// An undo that is blocked by later changes is merged in the same way.
//
// A client that supplies the tid is a mirror or is copying a log. The server never merges its
// conflicts, because the client's backends might otherwise get different records.
//
// Conflicts that cannot be merged go to the client, which may have the classes. The merged records
// stay in the log for its next vote. The client gets no conflict in which it might overlook a change.

// maxMerges limits the votes made for one reply. The commit lock is held between them, so only a
// writer that bypasses this server can make a third one necessary.
const maxMerges = 10

// resolveConflicts merges the conflicts of the transaction; first is the one that the storage
// reported. It returns the remaining conflicts, so that the client can resolve them all at once. No
// other client votes meanwhile, so current revisions stay current unless the storage has other
// writers. Conflicts that do not fit in the send buffer are reported by the next vote.
func (t *txn) resolveConflicts(ctx context.Context, first *storage.ConflictError) (left []zeowire.Value, err error) {
	cfg := &t.c.srv.cfg
	final, err := t.log.lastStores()
	if err != nil {
		return nil, err
	}
	if _, ok := final[first.OID]; !ok { // a deletion
		return nil, t.failConflict(first, nil, errors.New("the transaction deletes an object that another one changed"))
	}
	if err := t.c.store.publisher.awaitPending(ctx); err != nil {
		return nil, err
	}
	size := 0
	settle := func(i int, o *op) error {
		if last, ok := final[o.oid]; !ok || last.index != i || size > cfg.SendBufferBytes/2 {
			return nil
		}
		if o.oid != first.OID && o.serial == 0 { // a new object; the next vote fails if it exists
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
		if spans, err := t.c.store.spansRewind(ctx, &conflict); err != nil {
			return err
		} else if spans {
			return t.failConflict(&conflict, o.data, errors.New("the transaction spans a rewind"))
		}
		reason := errors.New("the object was deleted, or has changed again")
		if rev.Serial == conflict.Committed {
			if reason, err = t.merge(ctx, o, rev); reason == nil {
				return err
			}
		}
		if !t.c.resolvesConflicts() || btrees.IsFinal(reason) {
			return t.failConflict(&conflict, o.data, reason)
		}
		t.trace.conflicts.addObstacle(unmerged(o, conflict.Committed, reason))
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
	// Try the reported object first: if it cannot be merged, loading the others would hold the
	// commit lock in vain.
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

// failConflict records a conflict that ends the transaction, and returns the error for the client.
func (t *txn) failConflict(conflict *storage.ConflictError, data []byte, reason error) error {
	t.trace.conflicts.refuse(conflictEvent{oid: conflict.OID, other: conflict.Committed, outcome: ConflictFailed, reason: reason})
	return conflictOf(conflict, data)
}

// merge merges a store with the current revision of its object, or returns the reason why it cannot.
func (t *txn) merge(ctx context.Context, o *op, current storage.Revision) (reason, err error) {
	data, reason, err := t.mergedRecord(ctx, o, current)
	if reason != nil {
		t.c.logger().Debug("cannot merge conflict", "storage", t.c.store.name, "oid", o.oid.String(), "reason", reason)
	}
	if reason != nil || err != nil {
		return reason, err
	}
	if err := t.log.add(op{kind: opStore, oid: o.oid, serial: current.Serial}, data); err != nil {
		return nil, bufferError(err)
	}
	t.merged = append(t.merged, o.oid)
	t.c.store.stats.resolved.Add(1)
	t.trace.conflicts.merges = append(t.trace.conflicts.merges, conflictEvent{oid: o.oid, other: current.Serial, outcome: ConflictMerged})
	return nil, nil
}

// mergedRecord returns the merged record, or the reason why there is none, or the storage's error.
func (t *txn) mergedRecord(ctx context.Context, o *op, current storage.Revision) (data []byte, reason, err error) {
	switch {
	case t.meta.TID != 0:
		return nil, errors.New("the client supplies the transaction id"), nil
	case len(t.log.blobs) > 0 && !t.log.keepBlobs: // the first vote consumed the blob files
		return nil, errors.New("a transaction with blobs is merged only with client-conflict-resolution"), nil
	}
	old, err := storage.LoadSerial(ctx, t.c.store.storage, o.oid, o.serial)
	if _, packed := errors.AsType[*storage.NotFoundError](err); packed {
		return nil, errors.New("the revision that the transaction read does not exist"), nil
	}
	if err != nil {
		return nil, nil, err
	}
	data, reason = t.mergeRecords(old, current.Data, o.data)
	return data, reason, nil
}

// mergeRecords merges by the rules of the Python version that writes the storage.
func (t *txn) mergeRecords(old, committed, updated []byte) ([]byte, error) {
	if t.meta.Python2 && t.c.store.holdsPython2() && !t.c.srv.cfg.AllowPython2 {
		return btrees.MergePython2(old, committed, updated)
	}
	return btrees.Merge(old, committed, updated)
}

// withMerged adds the merged objects to those that the storage changed itself.
func (t *txn) withMerged(changed []storage.OID) []storage.OID {
	if len(t.merged) == 0 {
		return changed
	}
	all := slices.Concat(changed, t.merged)
	slices.Sort(all)
	return slices.Compact(all)
}

// objectChanges lists the changes of one object in the order in which they are undone.
type objectChanges struct {
	oid  storage.OID
	tids []storage.TID
}

// mergeUndo handles an undo that the storage refused because a later transaction changed
// refused.OID. It reverts the undone changes on the current revisions one by one, by the rules for
// conflicts, and replaces the undo operations with stores of the results. It returns false if any
// object cannot be merged, in which case nothing can be undone.
//
// A transaction that mixes undos and stores is not merged, because each operation depends on the
// earlier ones.
func (t *txn) mergeUndo(ctx context.Context, refused *storage.UndoError) (bool, error) {
	if t.meta.TID != 0 || refused.OID == 0 {
		return false, nil
	}
	undone, err := t.log.undone()
	if err != nil || len(undone) == 0 || len(undone) != len(t.log.ops)+t.log.spilled {
		return false, err
	}
	st := t.c.store
	if err := st.publisher.awaitPending(ctx); err != nil {
		return false, err
	}
	no := func(oid storage.OID, reason error) (bool, error) {
		t.c.logger().Debug("cannot merge undo", "storage", st.name, "tid", refused.TID.String(), "oid", oid.String(), "reason", reason)
		return false, nil
	}
	if len(undone) == 1 { // try the blocking object first, to fail early
		if _, err := t.revert(ctx, objectChanges{refused.OID, undone}); err != nil {
			return no(refused.OID, err)
		}
	}
	objects, err := st.changesOf(ctx, undone)
	if err != nil {
		return no(refused.OID, err)
	}
	t.log.dropOps() // if a merge fails, the transaction fails anyway
	for _, object := range objects {
		o, err := t.revert(ctx, object)
		if err != nil {
			return no(object.oid, err)
		}
		if err := t.log.add(o, o.data); err != nil {
			return false, bufferError(err)
		}
		t.merged = append(t.merged, object.oid)
	}
	if err := t.checkUndoable(ctx, slices.Min(undone), refused.Reason); err != nil { // a pack reaches the oldest first
		return no(refused.OID, err)
	}
	st.stats.resolved.Add(1)
	return true, nil
}

// undone returns the transactions that the log undoes, in order.
func (l *opLog) undone() (tids []storage.TID, _ error) {
	err := l.each(func(_ int, o *op) error {
		if o.kind == opUndo {
			tids = append(tids, o.prev)
		}
		return nil
	})
	return tids, err
}

// checkUndoable votes on the undo of tid alone. The storage must accept it, or refuse it for the
// same reason as before. This detects a concurrent pack that removed the previous revision on some
// backends of a mirror, which would make a changed object look newly created: after such a pack the
// storage refuses for a different reason.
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

// changesOf lists the objects that the given transactions changed.
func (st *servedStorage) changesOf(ctx context.Context, undone []storage.TID) ([]objectChanges, error) {
	var objects []objectChanges
	at := make(map[storage.OID]int)
	for _, tid := range undone {
		undoable := false
		again := make(map[storage.OID]bool) // Python writes an object twice if two undos affect it
		for txn, err := range st.storage.Iterate(ctx, tid, tid) {
			if err != nil {
				return nil, err
			}
			undoable = txn.Status != storage.StatusPacked
			for rec, err := range txn.Records {
				if err != nil {
					return nil, err
				}
				if rec.Data == nil || rec.OpenBlob != nil {
					return nil, fmt.Errorf("transaction %v contains a deletion or a blob (object %v)", tid, rec.OID)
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
		if !undoable {
			return nil, fmt.Errorf("transaction %v is packed or does not exist", tid)
		}
	}
	if len(objects) == 0 {
		return nil, errors.New("the transaction changed no objects")
	}
	return objects, nil
}

// revert returns the operation that reverts the changes on the object's current revision.
func (t *txn) revert(ctx context.Context, c objectChanges) (op, error) {
	st := t.c.store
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
		} else if o.data, err = t.mergeRecords(changed, o.data, before.Data); err != nil {
			return op{}, err
		}
	}
	return o, nil
}
