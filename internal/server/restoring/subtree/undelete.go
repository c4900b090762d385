package subtree

// An undelete must not change a reachable object, although clients commit and packs run meanwhile:
//
//	mark    walk the destination from its root. Then revisit the marked objects that have changed
//	        since, so that the marks include everything that is reachable at the end of the log
//	stage   walk the subtree in the source, stopping at marked objects, and stage the others
//	vote    the storage rejects a staged object that was changed, created or removed by a pack
//	verify  with the commit lock held, update the marks. No staged object may have become reachable,
//	        and the objects at which the walk stopped must still exist
//
// If the vote or the verification fails, the transaction is aborted and staged again. Every
// unreachable object is written, even if it is unchanged, so that a pack to an earlier time keeps it.

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/call/answer"
	"github.com/zeoraid/raidstorage/internal/inspect/objgraph"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	maxAttempts = 5
	// maxRecordBytes limits the records of one undelete, which a ZEO client keeps in memory until the
	// vote. Blobs are kept in files and do not count.
	maxRecordBytes    = 8 << 30
	descriptionPrefix = "zeoraid undelete "
)

var errChanged = errors.New("a concurrent commit or pack has affected the objects")

// Destination specifies where Undelete commits.
type Destination struct {
	Storage storage.Storage
	DryRun  bool
	// Log, if not nil, is the log of the source beyond the end of Selection.Source. It can show that
	// the destination is the same database when a pack has left no earlier revision there.
	Log storage.Storage
}

// undeleter holds the state of one undelete.
type undeleter struct {
	*reader
	Destination
	lineage

	reachable objgraph.Set // may include objects that are no longer reachable
	marked    storage.TID  // the last transaction that reachable takes into account
	referrer  string       // a reachable object that references the top of the subtree

	// The remaining fields describe the current attempt.
	replaced    []storage.OID // staged objects that exist as garbage
	kept        []storage.OID // reachable objects that staged ones reference
	recordBytes int64
}

// Undelete commits, in one transaction and under their original oids, the objects of the subtree that
// are unreachable or missing in the destination. They stay unreachable until a client references
// them. After a [*storage.OutcomeUnknownError] they may have been committed; repeating is harmless.
func Undelete(ctx context.Context, sel Selection, dest Destination) (Report, error) {
	r, err := newReader(ctx, sel)
	if err != nil {
		return Report{}, err
	}
	u := &undeleter{reader: r, Destination: dest, reachable: objgraph.Set{}}
	if u.marked, err = u.Storage.LastTID(ctx); err != nil {
		return Report{}, err
	}
	shared, err := u.sharesState(ctx)
	if err == nil {
		err = u.mark(ctx, storage.MaxTID, []storage.OID{0})
	}
	if err == nil && !shared {
		err = u.compareSamples(ctx)
	}
	if err != nil {
		return Report{}, err
	}
	for range maxAttempts {
		if err = u.attempt(ctx); !errors.Is(err, errChanged) {
			return u.report, err
		}
	}
	return Report{}, fmt.Errorf("gave up after %d attempts: %w", maxAttempts, err)
}

// mark marks the objects that are reachable from oids. Until the commit, before is MaxTID, because a
// pack could remove a snapshot during the walk.
func (u *undeleter) mark(ctx context.Context, before storage.TID, oids []storage.OID) error {
	return u.walk(ctx, u.Storage, before, u.reachable, oids, func(o object) error {
		if u.referrer == "" && slices.Contains(o.refs, u.OID) {
			u.referrer = describe(o.oid, o.Data)
		}
		u.observe(o)
		return nil
	})
}

// catchUp updates the marks for the transactions before a tid.
func (u *undeleter) catchUp(ctx context.Context, before storage.TID) error {
	var changed []storage.OID
	listed := objgraph.Set{}
	for txn, err := range u.Storage.Iterate(ctx, u.marked+1, before-1) {
		if err != nil {
			return err
		}
		for record, err := range txn.Records {
			if err != nil {
				return err
			}
			if u.reachable.Has(record.OID) && listed.Add(record.OID) {
				changed = append(changed, record.OID)
			}
		}
		u.marked = txn.TID
	}
	return u.mark(ctx, before, changed)
}

// attempt stages and commits the transaction once.
func (u *undeleter) attempt(ctx context.Context) (err error) {
	u.report = Report{State: u.report.State, Class: u.report.Class}
	u.replaced = nil
	u.kept = nil
	u.suspects = nil
	u.recordBytes = 0
	if err := u.catchUp(ctx, storage.MaxTID); err != nil {
		return err
	}
	var txn storage.Txn
	if !u.DryRun {
		description := fmt.Sprintf("%s%v as of %v", descriptionPrefix, u.OID, u.report.State)
		if txn, err = u.Storage.Begin(ctx, storage.Meta{User: []byte("zeoraid"), Description: []byte(description)}); err != nil {
			return err
		}
		defer txn.Abort(context.WithoutCancel(ctx))
	}
	visit := func(o object) error { return u.visit(ctx, txn, o) }
	if err := u.walkWith(ctx, u.loadBoth, objgraph.Set{}, []storage.OID{u.OID}, visit); err != nil {
		return err
	}
	if err := u.checkReuse(ctx); err != nil {
		return err
	}
	if _, err := u.locate(ctx); err != nil || u.DryRun {
		return err
	}
	return u.commit(ctx, txn)
}

// loadBoth is the loader of the subtree. It also looks the objects up in the destination, so that those round trips overlap.
func (u *undeleter) loadBoth(ctx context.Context, oids []storage.OID) []object {
	objects := loadAll(ctx, u.Source, oids, u.Before)
	var missing []*object // in the destination
	var missingOIDs []storage.OID
	for i, current := range loadAll(ctx, u.Storage, oids, storage.MaxTID) {
		o := &objects[i]
		if o.Data == nil || o.err != nil {
			continue
		}
		o.current, o.err = current.Revision, current.err
		if current.Data == nil && current.err == nil {
			missing = append(missing, o)
			missingOIDs = append(missingOIDs, o.oid)
		}
	}
	// An object whose creation was undone, or that an external collector deleted, still has a serial. A load
	// before the first tid distinguishes it from an unknown one, and costs less than its history.
	var lookups sync.WaitGroup
	for i, first := range loadAll(ctx, u.Storage, missingOIDs, 1) {
		o := missing[i]
		// An unknown oid accepts any serial. With 0, a ZEO server would send no invalidation, and
		// clients would keep the revision that they cached before the pack.
		o.current.Serial, o.err = o.Serial, first.err
		if first.later {
			lookups.Go(func() { o.current.Serial, o.err = u.deletedSerial(ctx, o) })
		}
	}
	lookups.Wait()
	return objects
}

// deletedSerial returns the serial on which to base a store of o, which has records in the destination, but no current revision.
func (u *undeleter) deletedSerial(ctx context.Context, o *object) (storage.TID, error) {
	history, err := u.history(ctx, o.oid, 1)
	if err != nil || len(history) == 0 {
		return o.Serial, err
	}
	if current, err := load(ctx, u.Storage, o.oid, history[0].TID+1); err != nil || current.Data != nil {
		return 0, errors.Join(err, errChanged) // it has just been created
	}
	return history[0].TID, nil
}

// visit stages an object of the subtree, unless it is reachable. txn is nil in a dry run.
func (u *undeleter) visit(ctx context.Context, txn storage.Txn, o object) error {
	if o.Data == nil {
		u.report.Dangling.add(o.oid, nil)
		return nil
	}
	current := o.current
	if current.Data == nil {
		return u.stage(ctx, txn, o, current)
	}
	if err := u.checkObject(o, current); err != nil {
		return err
	}
	if !u.reachable.Has(o.oid) {
		u.replaced = append(u.replaced, o.oid)
		return u.stage(ctx, txn, o, current)
	}
	if o.oid == u.OID {
		return u.errReachable(ctx)
	}
	u.kept = append(u.kept, o.oid)
	u.report.InUse.add(o.oid, current.Data)
	return errSkip
}

func (u *undeleter) errReachable(ctx context.Context) error {
	if err := u.checkReuse(ctx); err != nil {
		return err
	}
	through := ""
	if u.referrer != "" {
		through = " through object " + u.referrer
	}
	return location.Refuse(`if it is missing from its container, attach it as it is; for its earlier state, use "zeoraid export"`,
		"it is still reachable%s, so there is nothing to undelete", through)
}

// stage stages o as the successor of current.
func (u *undeleter) stage(ctx context.Context, txn storage.Txn, o object, current storage.Revision) error {
	u.count(o)
	if u.recordBytes += int64(len(o.Data)); u.recordBytes > maxRecordBytes {
		return location.Refuse(`use "zeoraid export"`, "the records exceed the limit of %d GiB for one undelete", maxRecordBytes>>30)
	}
	if txn != nil && current.Data != nil {
		// A store alone would let the server resolve a conflict by merging.
		if err := txn.CheckCurrent(ctx, o.oid, current.Serial); err != nil {
			return err
		}
	}
	if !o.isBlob() {
		if txn == nil {
			return nil
		}
		return txn.Store(ctx, o.oid, current.Serial, o.Data)
	}
	if _, err := storage.Can[storage.BlobLoader](u.Storage); err != nil {
		return location.Refuse("set blob-dir in the server's configuration", "it is a blob, but the destination does not store blobs")
	}
	blob, err := u.openBlob(ctx, o, u.Source, u.Storage)
	if err != nil {
		return err
	}
	defer blob.Close()
	contents := &blobReader{ctx.Err, blob, &u.report.Bytes}
	if txn == nil {
		_, err = io.Copy(io.Discard, contents)
		return err
	}
	return storage.StoreBlob(ctx, txn, o.oid, current.Serial, o.Data, contents)
}

// commit votes, verifies and finishes.
func (u *undeleter) commit(ctx context.Context, txn storage.Txn) error {
	if err := u.catchUp(ctx, storage.MaxTID); err != nil { // leaves little to do under the lock
		return err
	}
	_, err := txn.Vote(ctx)
	if errtype.Is[*storage.ConflictError](err) || errtype.Is[*storage.ReadConflictError](err) || answer.IsNotFound(err) {
		return fmt.Errorf("%w: %v", errChanged, err)
	}
	if err == nil {
		err = u.verify(ctx)
	}
	if err != nil {
		return err
	}
	// An interrupt must not leave the outcome unknown. The client's timeout bounds the call.
	if u.report.TID, err = txn.Finish(context.WithoutCancel(ctx)); err != nil {
		return &storage.OutcomeUnknownError{Err: err}
	}
	// With pipelined commits, a transaction can precede this one without having been
	// visible at the vote. That is too late to prevent, but not to report.
	if u.catchUp(ctx, u.report.TID) == nil {
		for _, oid := range u.replaced {
			if u.reachable.Has(oid) {
				u.report.Raced.add(oid, nil)
			}
		}
	}
	return nil
}

// verify returns errChanged if the staged transaction no longer fits the destination.
func (u *undeleter) verify(ctx context.Context) error {
	if err := u.catchUp(ctx, storage.MaxTID); err != nil {
		return err
	}
	if slices.ContainsFunc(u.replaced, u.reachable.Has) {
		return errChanged
	}
	return u.walk(ctx, u.Storage, storage.MaxTID, objgraph.Set{}, u.kept, func(o object) error {
		if o.Data == nil {
			return errChanged
		}
		return errSkip
	})
}
