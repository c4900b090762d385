package zeoserver

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/removals"
	"github.com/zeoraid/raidstorage/storage"
)

// This file refuses new references to objects that a restore or a pack has removed (rule C10). A client
// keeps its objects until its transaction ends, and ZODB checks only those that it changes.
//
// The protocol does not carry a transaction's snapshot. But a transaction that has read a revision from
// after the removal began after the removal, and is not examined. Any other transaction is refused if it adds
// a reference to a missing object. A reference is not added if a revision that the transaction replaces had it too.
//
// The server cannot tell such a reference from the copy of a reference that has dangled for years. Before it refuses,
// it therefore rewrites, unchanged, some objects that the transaction has read. A retry reads these new
// revisions and passes, on any connection and at any leader, while every request from before the
// removal is still refused, however similar it is.
//
// References to other databases are not checked: a missing object there may be a new one, which the other
// half of the same commit creates.

// renewalDescription marks the transaction that precedes a refusal.
const renewalDescription = "after a reference to a removed object was refused: objects are written again, unchanged"

// referenceCheck is what a transaction keeps between its votes. Only the voting goroutine uses it.
type referenceCheck struct {
	passed []*removals.Removal
	// newestRead is the latest serial among the operations of the first vote. Later operations resolve
	// conflicts, with revisions from outside the client's snapshot.
	newestRead storage.TID
}

// removedReference is a reference to a removed object.
type removedReference struct {
	oid storage.OID
	// renew holds the objects that the retry will read: the first object that the transaction changes, and the
	// first object that it only checks. The second is needed for a BTree: each attempt may change another bucket,
	// but all attempts check the tree.
	renew []storage.OID
}

// refuse prepares the retry of t, and returns a read conflict, which makes ZODB drop the removed object from
// its caches. The caller holds the exclusive commit lock, and has no vote on the storage.
func (t *txn) refuse(ctx context.Context, ref *removedReference) error {
	t.c.logger().Warn("refused a reference to an object that a restore or a pack has removed",
		"storage", t.c.store.name, "oid", ref.oid.String())
	if err := t.renew(ctx, ref); err != nil {
		t.c.logger().Warn("cannot prepare the retry of a refused transaction", "storage", t.c.store.name, "err", err)
	}
	return &storage.ReadConflictError{OID: ref.oid}
}

// uncheckedRemovals returns the removals that may have happened after t began, and against which t has not been checked.
func (t *txn) uncheckedRemovals() (unchecked []*removals.Removal) {
	isLogCopy := t.meta.TID != 0                 // the client copies a log, or is a mirror
	readsNothing := t.references.newestRead == 0 // an undo, or new objects that nothing reaches
	if isLogCopy || readsNothing {
		return nil
	}
	for _, r := range t.c.store.health.Removals() {
		if t.references.newestRead <= r.Through && !slices.Contains(t.references.passed, r) {
			unchecked = append(unchecked, r)
		}
	}
	return unchecked
}

// findRemoved returns a reference of t that must be refused, or nil.
func (t *txn) findRemoved(ctx context.Context) (*removedReference, error) {
	for _, r := range t.uncheckedRemovals() {
		s := referenceSearch{log: &t.log, storage: t.c.store.storage, removal: r}
		if ref, err := s.run(ctx); ref != nil || err != nil {
			return ref, err
		}
		t.references.passed = append(t.references.passed, r)
	}
	return nil, nil
}

// referenceSearch checks one transaction against one removal.
type referenceSearch struct {
	log     *opLog
	storage storage.Storage
	removal *removals.Removal
	scanner pickleref.Scanner
	refs    []storage.OID // the buffer of maybeRemovedRefs
}

func isStore(o *op) bool { return o.kind == opStore || o.kind == opBlob }

func (s *referenceSearch) run(ctx context.Context) (*removedReference, error) {
	added, err := s.addedReferences(ctx)
	if len(added) == 0 || err != nil {
		return nil, err
	}
	for oid := range added {
		if _, removed, err := s.load(ctx, oid, storage.MaxTID); err != nil {
			return nil, err
		} else if !removed {
			delete(added, oid)
		}
	}
	if len(added) == 0 {
		return nil, nil
	}
	// A dangling reference may have moved from another record, as when a bucket splits.
	err = s.log.each(func(_ int, o *op) error { return s.dropInherited(ctx, o, added) })
	if err != nil {
		return nil, err
	}
	if len(added) == 0 {
		return nil, nil
	}
	missingOID := slices.Min(slices.Collect(maps.Keys(added)))
	return s.refusal(ctx, missingOID)
}

// addedReferences returns the objects that the removal may include, that the transaction does not store,
// and that a record refers to although its previous revision did not.
func (s *referenceSearch) addedReferences(ctx context.Context) (added map[storage.OID]bool, err error) {
	var stored map[storage.OID]lastStore
	addedByRecord := make(map[storage.OID]bool)
	err = s.log.each(func(_ int, o *op) (err error) {
		if !isStore(o) {
			return nil
		}
		clear(addedByRecord)
		for _, oid := range s.maybeRemovedRefs(o.data) {
			if stored == nil {
				if stored, err = s.log.lastStores(); err != nil {
					return err
				}
				added = make(map[storage.OID]bool)
			}
			if _, ok := stored[oid]; !ok {
				addedByRecord[oid] = true
			}
		}
		err = s.dropInherited(ctx, o, addedByRecord)
		maps.Copy(added, addedByRecord)
		return err
	})
	return added, err
}

// dropInherited deletes from oids the references that o inherits from the revision that it replaces.
func (s *referenceSearch) dropInherited(ctx context.Context, o *op, oids map[storage.OID]bool) error {
	if len(oids) == 0 || !isStore(o) || o.serial == 0 {
		return nil
	}
	previous, _, err := s.load(ctx, o.oid, o.serial+1)
	for _, oid := range s.maybeRemovedRefs(previous.Data) {
		delete(oids, oid)
	}
	return err
}

// maybeRemovedRefs returns the strong references of a record that the removal may include. An unreadable record
// has none. The result is valid until the next call.
func (s *referenceSearch) maybeRemovedRefs(record []byte) []storage.OID {
	var err error
	s.refs, err = s.scanner.References(s.refs[:0], record)
	if err != nil {
		return nil
	}
	return slices.DeleteFunc(s.refs, func(oid storage.OID) bool { return !s.removal.MayInclude(oid) })
}

// load returns a revision, or reports that it is missing or about to be removed. A damaged revision has no
// data, and is no error, because a commit may replace it.
func (s *referenceSearch) load(ctx context.Context, oid storage.OID, before storage.TID) (rev storage.Revision, removed bool, err error) {
	rev, err = s.storage.LoadBefore(heal.ForCopy(ctx), oid, before)
	isGarbage := s.removal.Garbage != nil && s.removal.MayInclude(oid) // a pack may still be writing its file
	isAboutToBeRemoved := err == nil && isGarbage && rev.Serial <= s.removal.Through
	switch {
	case errtype.Is[*storage.NotFoundError](err), isAboutToBeRemoved:
		return storage.Revision{}, true, nil
	case errtype.Is[*storage.CorruptError](err):
		return storage.Revision{}, false, nil
	}
	return rev, false, err
}

// refusal describes the refusal of a reference to missingOID. It returns nil if no retry could pass, because
// the transaction has read only blobs, which cannot lead to that reference.
func (s *referenceSearch) refusal(ctx context.Context, missingOID storage.OID) (*removedReference, error) {
	ref := &removedReference{oid: missingOID}
	var revived []storage.OID // removed objects that the transaction stores
	found := make(map[opKind]bool)
	err := s.log.each(func(_ int, o *op) error {
		isNewObject := o.serial == 0
		isStoreOrCheck := o.kind == opStore || o.kind == opCheck
		if isNewObject || !isStoreOrCheck || found[o.kind] {
			return nil
		}
		rev, removed, err := s.load(ctx, o.oid, storage.MaxTID)
		switch {
		case removed && o.kind == opStore:
			revived = append(revived, o.oid)
		case isRenewable(rev.Data) && !slices.Contains(ref.renew, o.oid):
			found[o.kind] = true
			ref.renew = append(ref.renew, o.oid)
		}
		return err
	})
	switch {
	case err != nil:
		return nil, err
	case len(ref.renew) > 0:
		return ref, nil
	case len(revived) > 0:
		ref.oid = revived[0] // once the client has dropped it, no retry can change it
		return ref, nil
	}
	return nil, nil
}

// isRenewable reports whether record can be stored again without a blob.
func isRenewable(record []byte) bool {
	plain, err := pickleref.Prefix(record, pickleref.MaxClassPickle)
	return err == nil && len(plain) > 0 && !pickleref.Opaque(plain) && !pickleref.IsBlob(plain)
}

// renew rewrites, unchanged, the objects of ref.renew that have not changed since the removal. It then waits until
// their invalidations are published, so that the client gets them before the refusal.
func (t *txn) renew(ctx context.Context, ref *removedReference) error {
	st := t.c.store
	if err := st.publisher.awaitPending(ctx); err != nil {
		return err
	}
	tx, err := st.storage.Begin(ctx, storage.Meta{Description: []byte(renewalDescription), Python2: t.meta.Python2})
	if err != nil {
		return err
	}
	defer abort(tx)
	var since storage.TID
	for _, r := range t.uncheckedRemovals() { // one retry must pass them all
		since = max(since, r.Through)
	}
	staged := false
	for _, oid := range ref.renew {
		rev, err := st.storage.LoadBefore(ctx, oid, storage.MaxTID)
		if err == nil && rev.Serial <= since {
			// The check keeps the store from reviving an object that a pack removes meanwhile.
			checkErr := tx.CheckCurrent(ctx, oid, rev.Serial)
			storeErr := tx.Store(ctx, oid, rev.Serial, rev.Data)
			err = errors.Join(checkErr, storeErr)
			staged = true
		}
		if err != nil {
			return err
		}
	}
	if !staged {
		return nil
	}
	if _, err := tx.Vote(ctx); err != nil {
		return err
	}
	tid, err := tx.Finish(context.WithoutCancel(ctx))
	if err == nil {
		st.publisher.awaitTID(ctx, tid, notificationTimeout)
	}
	return err
}
