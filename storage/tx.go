package storage

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/txlink"
)

// Tx is a transaction of [View], [ViewAt] or [Transact]. It reads from one snapshot of a storage, and
// sees its own changes. It uses the context of that call, is valid only until the function that
// received it returns, and is not safe for concurrent use.
//
// Any error of a method other than a [*NotFoundError] fails the transaction, even if the function
// ignores it. To undo a transaction, use [Revert].
type Tx struct {
	privateLink //lint:ignore U1000 package kv uses it through opening.Private
	ctx         context.Context
	s           Storage
	tid         TID
	err         error // why the transaction has failed or ended

	last TID           // the end of the log when the transaction began
	head loadhint.Head // describes last

	link  *txlink.Link // nil if the storage has none
	stamp txlink.Stamp // the storage's pack stamp when the snapshot was last known to be intact, or 0

	objects []object    // all that were accessed; empty in a view
	index   map[OID]int // into objects; nil in a view

	created    int  // how many unread objects in a row Put has found missing; see guessAfter
	misguessed bool // the vote has failed on a guessed object

	attached attachment      // nil unless a layer above has set one
	sharing  context.Context // for peek; nil until it is needed
	ended    TxnStateError   // the final err, which is a field to save View an allocation
}

// object is what a transaction knows of an object that it has accessed.
type object struct {
	oid      OID
	serial   TID               // 0 if the object is not in the snapshot
	data     []byte            // the new data if changed; nil for a deletion
	blob     *io.SectionReader // the new blob, or nil
	changed  bool
	guessed  bool // it was not loaded, and serial 0 is only a guess; see guessAfter
	deleted  bool // Delete has been called, so the blob in the snapshot is not kept
	zodbBlob bool // the record in the snapshot is that of a ZODB blob
	blobLike bool // it resembles one, so no filter may rule out its blob
}

// loaded returns the unchanged object oid, whose revision in the snapshot is rev.
func loaded(oid OID, rev Revision) object {
	return object{oid: oid, serial: rev.Serial, zodbBlob: isZODBBlob(rev.Data), blobLike: resemblesBlob(rev.Data)}
}

// View runs fn once, in a read-only transaction, and returns its error. The transaction sees every
// commit that completed before the call, and no commit that starts after fn does.
//
// A view takes no lock, and delays neither commits nor packs. If a pack passes the snapshot, a read
// that it may have affected returns an error that wraps a [*ReadConflictError]. A single file, memory
// or a ZEO server can hide such a pack: it keeps no trace of transactions that consist of deletions and
// garbage. The objects that they deleted are then missing. If the database is restored while fn
// runs, and loses the snapshot, View returns a [*RolledBackError].
func View(ctx context.Context, s Storage, fn func(*Tx) error) error {
	tx := &Tx{ctx: ctx, s: s}
	if err := tx.begin(); err != nil {
		return err
	}
	return tx.run(fn)
}

// ViewAt is like [View], but sees only the transactions up to and including tid, which need not be
// the tid of a transaction; see [TIDFromTime].
//
// ViewAt does not run fn if tid is later than [Storage.LastTID], because that state can still change.
// It then returns an [*InvalidError]; use View for the present time. If a pack has already passed tid,
// it returns an error that wraps a [*ReadConflictError].
func ViewAt(ctx context.Context, s Storage, tid TID, fn func(*Tx) error) error {
	tx := &Tx{ctx: ctx, s: s}
	if err := tx.begin(); err != nil {
		return err
	}
	last := tx.tid
	if tid > last {
		return &InvalidError{Op: "view", Reason: fmt.Sprintf(
			"tid %v is in the future: the last transaction of %s is %v; use View to read the current state", tid, s.Name(), last)}
	}
	tx.tid = tid
	if err := tx.checkLog(0, last); err != nil {
		return err
	}
	return tx.run(fn)
}

// Transact runs fn in a read-write transaction, commits its changes, and returns the tid. If fn
// returns an error or panics, nothing is committed. If fn changes nothing, nothing is committed
// either, and the tid is that of the snapshot.
//
// Transactions are serializable. They run concurrently, and one commits only if all objects that it
// has accessed are unchanged, including those that it found missing. Otherwise Transact runs fn again
// on a new snapshot, so fn should have no other effects. Retries and errors are as for [Update]: the
// changes are committed at most once, and not at all after an error other than an
// [*OutcomeUnknownError].
//
// Calls that conflict on an object retry one at a time, oldest first, if they use the same mirror,
// file, memory storage or ZEO client. A later call that changes the object queues behind them, and then
// runs fn again. If fn blocks, the next call in the queue starts after a second at most.
func Transact(ctx context.Context, s Storage, meta Meta, fn func(*Tx) error) (TID, error) {
	var tx *Tx
	ticket := txlink.NewTicket(txlink.Of(s))
	defer ticket.Release() // fn may panic
	tid, err := retry(ctx, s, meta, &ticket, func(txn Txn) (Vote, error) {
		if tx != nil && tx.misguessed {
			return tx.voteWithoutGuesses(txn, &ticket)
		}
		tx = &Tx{ctx: ctx, s: s, index: make(map[OID]int)}
		if err := tx.begin(); err != nil {
			return Vote{}, err
		}
		if err := tx.run(fn); err != nil {
			return Vote{}, err
		}
		if !slices.ContainsFunc(tx.objects, func(o object) bool { return o.changed }) {
			return Vote{}, errUnchanged
		}
		if oid, ok := ticket.Overtakes(tx.changedOIDs); ok {
			return Vote{}, &ReadConflictError{OID: OID(oid), Read: tx.tid}
		}
		return tx.vote(txn, &ticket)
	})
	if err == errUnchanged {
		return tx.tid, nil
	}
	return tid, err
}

var errUnchanged = errors.New("the transaction has no changes")

func (tx *Tx) changedOIDs(yield func(uint64) bool) {
	for i := range tx.objects {
		if o := &tx.objects[i]; o.changed && !yield(uint64(o.oid)) {
			return
		}
	}
}

// begin takes the snapshot.
func (tx *Tx) begin() (err error) {
	tx.link = txlink.Of(tx.s)
	tx.stamp = txlink.StampOf(tx.link) // first, because earlier packs cannot have passed the last tid
	tx.tid, err = tx.s.LastTID(tx.head.Context(tx.ctx))
	tx.last = tx.tid
	return err
}

// run calls fn, and ends the use of tx.
func (tx *Tx) run(fn func(*Tx) error) (err error) {
	tx.ended = TxnStateError{Op: "use transaction", State: "ended"}
	defer func() { tx.err = &tx.ended }()
	err = fn(tx)
	if err == nil && tx.err == nil && tx.attached != nil {
		err = tx.attached.Flush()
	}
	if tx.head.Broken() {
		tx.err = cmp.Or(checkHistory(tx.ctx, tx.s, &tx.head, tx.last), tx.err)
	}
	if tx.err != nil && !errors.Is(err, tx.err) { // fn has ignored or replaced it
		return errors.Join(tx.err, err)
	}
	return err
}

// TID returns the last transaction in the snapshot, or 0 if there is none. Pass it to [Follow] to
// receive all later changes. In [ViewAt], it returns the tid that was given, which Follow may refuse.
func (tx *Tx) TID() TID { return tx.tid }

// Get returns a copy of the data of oid, or a [*NotFoundError] if the object does not exist.
func (tx *Tx) Get(oid OID) ([]byte, error) {
	rev, err := tx.read(tx.ctx, oid)
	if rev.Serial != 0 && txlink.Copies(tx.link, tx.s) {
		return rev.Data, nil
	}
	return bytes.Clone(rev.Data), err
}

// read returns oid as tx sees it, without copying the data. The serial is 0 if tx has changed the object.
func (tx *Tx) read(ctx context.Context, oid OID) (rev Revision, _ error) {
	if o := tx.find(oid); o != nil && o.changed {
		rev.Data = o.data
	} else {
		rev = tx.load(ctx, oid)
	}
	switch {
	case tx.err != nil:
		return Revision{}, tx.err
	case rev.Data == nil:
		return Revision{}, &NotFoundError{OID: oid}
	}
	return rev, nil
}

// Put sets the data of oid to a copy of data, and creates the object if it does not exist. Empty
// data causes an [*InvalidError].
//
// An object that has a blob keeps it. Each revision has its own blob, so the commit copies it. On
// a ZEO client, that takes a request for each object that Put replaces. To remove a blob, call
// [Tx.Delete] before Put. If the storage was opened without its blobs, replacing the record of a ZODB
// blob fails the commit with an [*UnsupportedError]. The commit fails with an [*InvalidError] if the file
// of a ZODB blob is lost, or if data is the record of a ZODB blob and there is no blob to keep. A file that
// was opened without its blobs also refuses any other record whose blob its checksums list.
// Replacing an object fails while the storage returns errors for its blobs, as with wrong permissions.
func (tx *Tx) Put(oid OID, data []byte) error {
	if tx.writable() && len(data) == 0 {
		tx.err = &InvalidError{Op: "put", Reason: fmt.Sprintf("no data for object %v", oid)}
	}
	if tx.err == nil && isZODBBlob(data) {
		tx.known(oid) // a guess would hide its blob
	}
	if tx.err != nil {
		return tx.err
	}
	switch o := tx.find(oid); {
	case o != nil:
		o.data, o.changed = bytes.Clone(data), true
	case tx.created >= guessAfter && oid <= MaxGivenOID:
		tx.add(object{oid: oid, data: bytes.Clone(data), changed: true, guessed: true})
	default:
		tx.created++
		if tx.load(tx.ctx, oid).Serial != 0 {
			tx.created = 0
		}
		return tx.Put(oid, data)
	}
	return nil
}

// guessAfter is the number of new objects in a row after which Put takes the transaction for a bulk
// load, and guesses that other unread objects are new as well. That saves a load for each. A wrong
// guess costs one vote, which conflicts as it does for any existing object that is stored as new.
const guessAfter = 64

// Create is like [Tx.Put], but allocates a new oid and returns it.
//
// Nothing refers to the new object, so the ordinary pack of a ZODB site removes it if data is a ZODB
// pickle, or if Python's server packs. While the record is newer than the pack time, other data fails that pack.
// Either use a database that is packed without [PackOptions.GC], and record the oid in an object with
// a fixed oid, or store the data in an object that the site already refers to. Package kv stores
// data that such a pack keeps.
func (tx *Tx) Create(data []byte) (OID, error) {
	for tx.writable() {
		var oids []OID
		if oids, tx.err = tx.s.NewOIDs(tx.ctx, 1); tx.err != nil {
			break
		}
		if tx.find(oids[0]) == nil { // the storage does not know of this transaction's objects
			tx.add(object{oid: oids[0]})
			return oids[0], tx.Put(oids[0], data)
		}
	}
	return 0, tx.err
}

// Delete deletes oid and its blob. It does nothing if the object does not exist.
func (tx *Tx) Delete(oid OID) error {
	if !tx.writable() {
		return tx.err
	}
	if o := tx.known(oid); tx.err == nil {
		o.data = nil
		o.blob = nil
		o.changed = o.serial != 0
		o.deleted = true
	}
	return tx.err
}

// writable reports whether tx accepts changes. If not, tx.err is the reason.
func (tx *Tx) writable() bool {
	if tx.err == nil && tx.index == nil {
		tx.err = &ReadOnlyError{Storage: tx.s.Name(), Reason: "View cannot change objects; use Transact"}
	}
	return tx.err == nil
}

// find returns the object oid, or nil if it has not been accessed. The result is valid until the next add.
func (tx *Tx) find(oid OID) *object {
	if i, ok := tx.index[oid]; ok {
		return &tx.objects[i]
	}
	return nil
}

func (tx *Tx) add(o object) {
	tx.index[o.oid] = len(tx.objects)
	tx.objects = append(tx.objects, o)
}

// known returns the object oid with its true serial, which it loads if necessary. It leaves a failure
// in tx.err.
func (tx *Tx) known(oid OID) *object {
	o := tx.find(oid)
	if o == nil {
		rev := tx.load(tx.ctx, oid)
		return cmp.Or(tx.find(oid), new(loaded(oid, rev))) // a view keeps no objects
	}
	if o.guessed && tx.err == nil {
		tx.err = tx.replaceGuess(o)
	}
	return o
}

func (tx *Tx) replaceGuess(o *object) error {
	rev, err := tx.revision(tx.ctx, o.oid)
	if err == nil {
		o.serial, o.guessed = rev.Serial, false
		o.zodbBlob, o.blobLike = isZODBBlob(rev.Data), resemblesBlob(rev.Data)
	}
	return err
}

// load is like revision, but records the access, and leaves a failure in tx.err.
func (tx *Tx) load(ctx context.Context, oid OID) (rev Revision) {
	if tx.err == nil {
		rev, tx.err = tx.revision(ctx, oid)
	}
	if tx.err == nil && tx.index != nil && tx.find(oid) == nil {
		tx.add(loaded(oid, rev))
	}
	return rev
}

// revision returns the revision of oid in the snapshot, or the zero Revision if there is none.
func (tx *Tx) revision(ctx context.Context, oid OID) (Revision, error) {
	rev, err := tx.s.LoadBefore(ctx, oid, tx.tid+1)
	if err == nil && rev.Next != 0 || err != nil && isNotFound(err) { // a pack may have removed the right revision
		err = tx.checkNotPacked(oid)
	}
	return rev, err
}

// checkNotPacked returns a conflict if a pack has passed the snapshot (rule E2). It reads the log,
// unless the storage's stamp rules out a pack since the previous check.
func (tx *Tx) checkNotPacked(oid OID) error {
	stamp := txlink.StampOf(tx.link)
	if stamp != 0 && stamp == tx.stamp {
		return nil
	}
	last, err := tx.s.LastTID(new(loadhint.Head).Context(tx.ctx)) // a read-only file has yet to see a pack that removed a blob
	if err == nil {
		err = tx.checkLog(oid, last)
	}
	if err == nil {
		tx.stamp = stamp
	}
	return err
}

// checkLog is like checkNotPacked for a log that ends at last.
func (tx *Tx) checkLog(oid OID, last TID) error {
	if last <= tx.tid || tx.tid == 0 {
		return nil
	}
	for next, err := range tx.s.Iterate(loadhint.HeadersOnly(tx.ctx), tx.tid+1, last) {
		if err != nil || next.Status != StatusPacked {
			return err
		}
		break
	}
	return &rewordedError{
		fmt.Sprintf("a pack has removed the snapshot of %s at %v", tx.s.Name(), tx.tid),
		&ReadConflictError{OID: oid, Read: tx.tid, Committed: last},
	}
}

// rewordedError wraps an error whose own message would mislead.
type rewordedError struct {
	message string
	err     error
}

func (e *rewordedError) Error() string { return e.message }
func (e *rewordedError) Unwrap() error { return e.err }

// vote stages the changes in txn and votes. It succeeds only if everything that tx has seen is still
// current.
func (tx *Tx) vote(txn Txn, ticket *txlink.Ticket) (Vote, error) {
	slices.SortFunc(tx.objects, func(a, b object) int { return cmp.Compare(a.oid, b.oid) })
	tx.index = nil
	var filter txlink.BlobFilter
	if len(tx.objects) > maxUnfiltered {
		filter = txlink.NewBlobFilter(tx.s)
	}
	for objects := range slices.Chunk(tx.objects, maxOpenBlobs) {
		if err := tx.stage(txn, objects, filter); err != nil {
			return Vote{}, tx.asConflict(err)
		}
	}
	ticket.Voting()
	vote, err := txn.Vote(tx.ctx)
	if err != nil {
		return Vote{}, tx.asConflict(err)
	}
	if vote.Last != tx.tid {
		err = tx.checkMissing(vote.Last)
	}
	return vote, err
}

// voteWithoutGuesses repeats a vote that a wrong guess has failed. The changes do not depend on
// the guesses, so the function need not run again.
func (tx *Tx) voteWithoutGuesses(txn Txn, ticket *txlink.Ticket) (Vote, error) {
	tx.misguessed = false
	for i := range tx.objects {
		if o := &tx.objects[i]; o.guessed {
			if err := tx.replaceGuess(o); err != nil {
				return Vote{}, err
			}
		}
	}
	return tx.vote(txn, ticket)
}

// stage stages the changes and checks of at most maxOpenBlobs objects.
func (tx *Tx) stage(txn Txn, objects []object, filter txlink.BlobFilter) error {
	kept, err := tx.openKeptBlobs(objects, filter)
	defer closeBlobs(kept)
	for i := 0; err == nil && i < len(objects); i++ {
		o := &objects[i]
		if o.serial != 0 { // even before a Store, which accepts any serial once a pack has removed the object
			err = txn.CheckCurrent(tx.ctx, o.oid, o.serial)
		}
		switch {
		case err != nil || !o.changed:
		case o.data == nil:
			err = txn.Delete(tx.ctx, o.oid, o.serial)
		case o.blob != nil:
			err = tx.storeBlob(txn, o, o.openBlob())
		case kept != nil && kept[i] != nil:
			err = tx.storeBlob(txn, o, kept[i])
		case o.zodbBlob && !o.deleted:
			err = tx.explainLostBlob(o)
		case isZODBBlob(o.data):
			err = &InvalidError{Op: "put", Reason: fmt.Sprintf("object %v is a ZODB.blob.Blob, but has no blob; use PutBlob", o.oid)}
		default:
			err = txn.Store(tx.ctx, o.oid, o.serial, o.data)
		}
	}
	return err
}

// asConflict converts the error for an object that was deleted after the snapshot. It also notes a
// conflict that a wrong guess explains.
func (tx *Tx) asConflict(err error) error {
	if c, ok := errors.AsType[*ConflictError](err); ok {
		tx.misguessed = slices.ContainsFunc(tx.objects, func(o object) bool { return o.oid == c.OID && o.guessed })
	}
	gone, ok := errors.AsType[*NotFoundError](err)
	if !ok || !isNotFound(err) {
		return err
	}
	conflict := &ReadConflictError{OID: gone.OID}
	if i := slices.IndexFunc(tx.objects, func(o object) bool { return o.oid == gone.OID }); i >= 0 {
		conflict.Read = tx.objects[i].serial
	}
	return fmt.Errorf("%v: %w", err, conflict)
}

// checkMissing returns a conflict unless the objects that tx found missing, and has not created, are
// still missing at last, the end of the log. A Txn cannot stage that check, so it is made between the
// vote and the finish, under the commit lock.
func (tx *Tx) checkMissing(last TID) error {
	var oids []OID
	for _, o := range tx.objects {
		if o.serial == 0 && !o.changed {
			oids = append(oids, o.oid)
		}
	}
	if len(oids) == 0 {
		return nil
	}
	visible, err := tx.s.LastTID(tx.ctx)
	if err != nil {
		return err
	}
	if visible < last { // the loads could miss a creation
		return &ReadConflictError{OID: oids[0], Committed: last}
	}
	for _, oid := range oids {
		if rev, err := tx.s.LoadBefore(tx.ctx, oid, last+1); err == nil {
			return &ReadConflictError{OID: oid, Committed: rev.Serial}
		} else if !isNotFound(err) {
			return err
		}
	}
	return nil
}
