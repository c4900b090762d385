package storage

import (
	"context"
	"io"
	"iter"
	"reflect"
	"time"
)

// Forwarder is a [Storage] that forwards every call to Inner. Embed it in a wrapper, and override
// only the methods that the wrapper changes. To intercept the methods of a transaction, override
// Begin and embed a [TxnForwarder] in the result.
//
// Embedding a plain Storage would hide the optional interfaces of the inner storage, and embedding
// a concrete storage would expose shortcuts that bypass the overrides. A Forwarder supports the
// optional interfaces that Inner supports, except for those shortcuts: [LoadStarter] would bypass
// LoadBefore, [BlobTaker] StoreBlob, and [Preparer] and [Reserver] Vote. Callers use the ordinary
// methods instead. A wrapper that wants a shortcut implements its methods itself.
//
// Overriding a method affects no other method. A wrapper that restricts packing must handle both
// Pack and StagePack. To transform records, use raidstorage.WithCodec instead of a wrapper of your
// own. A wrapper that transforms data must override every method that carries it:
//
//	records  LoadBefore, Iterate, CurrentRecords, History (the sizes), Prove, MendRecord,
//	         and a transaction's Store, StoreBlob and Restore
//	blobs    OpenBlob, StageBlob, a transaction's StoreBlob, and Record.OpenBlob in Iterate,
//	         CurrentRecords and Restore
//
// Hiding [Mender] through Supports is no substitute, because the backend then cannot get back the blobs
// that it loses. Without its own StageBlob, a wrapper that transforms blobs makes a mirror refuse that repair.
// Below such a wrapper, a damaged blob may not be repaired in place: move the file that the warning names away,
// recover the backend if it has failed, and verify again. Test the wrapper with storagetest.RunMirrored.
//
// A wrapper that transforms records must be deterministic, must return a [*CorruptError] for a wrong key, and must
// never produce a pickle. The file below it needs a References function that reverses the transformation. If that is
// missing, fails or panics, a pack with GC removes nothing, unless another backend can find the garbage.
// filestorage.Check and Recover need InspectOptions.Opaque for such a file.
//
// To apply a wrapper, replace the Open function of a [Backend], as examples/wrap does. A wrapper that does not embed
// a Forwarder needs the method Unwrap() Storage. Otherwise files cannot repair each other in place, and a ZEO
// server misses a mirror's direct commits and rewinds.
//
// If Inner lacks an optional interface, its methods return an [*UnsupportedError] or, if they
// cannot return an error, do nothing.
type Forwarder struct {
	Inner Storage
}

// Supports implements [Wrapper]. It reports whether Inner supports the optional interface.
// Override it to hide an interface from [Can], or to add one that Inner may lack.
func (f Forwarder) Supports(capability reflect.Type) bool {
	return capability == reflect.TypeFor[Wrapper]() || Supports(f.Inner, capability)
}

// Unwrap returns Inner. A ZEO server follows it to a mirror, whose pack time, rewinds and health it
// must know, and a mirror to the file, which it offers to another file for repairs. A wrapper
// that does not embed a Forwarder should have the same method.
func (f Forwarder) Unwrap() Storage { return f.Inner }

// Name implements [Storage].
func (f Forwarder) Name() string { return f.Inner.Name() }

// LoadBefore implements [Storage].
func (f Forwarder) LoadBefore(ctx context.Context, oid OID, before TID) (Revision, error) {
	return f.Inner.LoadBefore(ctx, oid, before)
}

// LastTID implements [Storage].
func (f Forwarder) LastTID(ctx context.Context) (TID, error) { return f.Inner.LastTID(ctx) }

// NewOIDs implements [Storage].
func (f Forwarder) NewOIDs(ctx context.Context, n int) ([]OID, error) { return f.Inner.NewOIDs(ctx, n) }

// Begin implements [Storage]. It returns the transaction of Inner, unwrapped.
func (f Forwarder) Begin(ctx context.Context, meta Meta) (Txn, error) {
	return f.Inner.Begin(ctx, meta)
}

// Iterate implements [Storage].
func (f Forwarder) Iterate(ctx context.Context, from, through TID) iter.Seq2[*Transaction, error] {
	return f.Inner.Iterate(ctx, from, through)
}

// Close implements [Storage].
func (f Forwarder) Close() error { return f.Inner.Close() }

// UndoLog implements [Undoer].
func (f Forwarder) UndoLog(ctx context.Context, skip, limit int, match func(TxnInfo) bool) ([]TxnInfo, error) {
	inner, err := Can[Undoer](f.Inner)
	if err != nil {
		return nil, err
	}
	return inner.UndoLog(ctx, skip, limit, match)
}

// History implements [Historian].
func (f Forwarder) History(ctx context.Context, oid OID, limit int) ([]TxnInfo, error) {
	inner, err := Can[Historian](f.Inner)
	if err != nil {
		return nil, err
	}
	return inner.History(ctx, oid, limit)
}

// OpenBlob implements [BlobLoader].
func (f Forwarder) OpenBlob(ctx context.Context, oid OID, serial TID) (io.ReadCloser, error) {
	inner, err := Can[BlobLoader](f.Inner)
	if err != nil {
		return nil, err
	}
	return inner.OpenBlob(ctx, oid, serial)
}

// Size implements [Sizer].
func (f Forwarder) Size(ctx context.Context) (objects, bytes int64, err error) {
	inner, err := Can[Sizer](f.Inner)
	if err != nil {
		return 0, 0, err
	}
	return inner.Size(ctx)
}

// Room implements [RoomTeller].
func (f Forwarder) Room(ctx context.Context, countBlobs bool) (Room, error) {
	inner, err := Can[RoomTeller](f.Inner)
	if err != nil {
		return Room{}, err
	}
	return inner.Room(ctx, countBlobs)
}

// Pack implements [Packer].
func (f Forwarder) Pack(ctx context.Context, opts PackOptions) error {
	inner, err := Can[Packer](f.Inner)
	if err != nil {
		return err
	}
	return inner.Pack(ctx, opts)
}

// EstimatePack implements [PackEstimator].
func (f Forwarder) EstimatePack(ctx context.Context, opts PackOptions) (PackEstimate, error) {
	inner, err := Can[PackEstimator](f.Inner)
	if err != nil {
		return PackEstimate{}, err
	}
	return inner.EstimatePack(ctx, opts)
}

// FindGarbage implements [GarbageFinder].
func (f Forwarder) FindGarbage(ctx context.Context, through TID, decide func(context.Context) error) ([]OID, error) {
	inner, err := Can[GarbageFinder](f.Inner)
	if err != nil {
		return nil, err
	}
	return inner.FindGarbage(ctx, through, decide)
}

// FindKept implements [KeptFinder].
func (f Forwarder) FindKept(ctx context.Context, through TID, decide func(context.Context) error) (garbage, kept []OID, err error) {
	inner, err := Can[KeptFinder](f.Inner)
	if err != nil {
		return nil, nil, err
	}
	return inner.FindKept(ctx, through, decide)
}

// StagePack implements [StagedPacker].
func (f Forwarder) StagePack(ctx context.Context, opts PackOptions) (StagedPack, error) {
	inner, err := Can[StagedPacker](f.Inner)
	if err != nil {
		return nil, err
	}
	return inner.StagePack(ctx, opts)
}

// RefersTo implements [Referrer].
func (f Forwarder) RefersTo(data []byte) ([]OID, error) {
	inner, err := Can[Referrer](f.Inner)
	if err != nil {
		return nil, err
	}
	return inner.RefersTo(data)
}

// TruncateAfter implements [Truncater].
func (f Forwarder) TruncateAfter(ctx context.Context, tid, last TID) error {
	inner, err := Can[Truncater](f.Inner)
	if err != nil {
		return err
	}
	return inner.TruncateAfter(ctx, tid, last)
}

// Flush implements [Flusher].
func (f Forwarder) Flush(ctx context.Context) error {
	inner, err := Can[Flusher](f.Inner)
	if err != nil {
		return err
	}
	return inner.Flush(ctx)
}

// Check implements [Checker].
func (f Forwarder) Check(ctx context.Context) error {
	inner, err := Can[Checker](f.Inner)
	if err != nil {
		return err
	}
	return inner.Check(ctx)
}

// Prove implements [Prover].
func (f Forwarder) Prove(ctx context.Context, tid TID, with *Record) (Proof, error) {
	inner, err := Can[Prover](f.Inner)
	if err != nil {
		return ProofNone, err
	}
	return inner.Prove(ctx, tid, with)
}

// CheckRecord implements [Mender].
func (f Forwarder) CheckRecord(data []byte) (whole bool, err error) {
	inner, err := Can[Mender](f.Inner)
	if err != nil {
		return false, err
	}
	return inner.CheckRecord(data)
}

// MendRecord implements [Mender].
func (f Forwarder) MendRecord(ctx context.Context, oid OID, tid TID, damaged, good []byte) (kept string, err error) {
	inner, err := Can[Mender](f.Inner)
	if err != nil {
		return "", err
	}
	return inner.MendRecord(ctx, oid, tid, damaged, good)
}

// BlobStamp implements [Mender].
func (f Forwarder) BlobStamp(ctx context.Context, oid OID, tid TID) (string, error) {
	inner, err := Can[Mender](f.Inner)
	if err != nil {
		return "", err
	}
	return inner.BlobStamp(ctx, oid, tid)
}

// StageBlob implements [Mender]. A wrapper that transforms blobs overrides it: it checks the blob against
// good while it writes the transformed blob to a temporary file, and passes that file on with its own sum.
//
// Before each repair of a blob, a mirror calls the wrapper's OpenBlob, and possibly StageBlob, with a tid that
// no transaction has. It refuses the repair if the wrapper changes that sample only in OpenBlob.
func (f Forwarder) StageBlob(ctx context.Context, oid OID, tid TID, good BlobSum, blob io.Reader) (BlobMend, error) {
	inner, err := Can[Mender](f.Inner)
	if err != nil {
		return nil, err
	}
	return inner.StageBlob(ctx, oid, tid, good, blob)
}

// CurrentRecords implements [RecordIterator].
func (f Forwarder) CurrentRecords(ctx context.Context, from OID) iter.Seq2[Record, error] {
	inner, err := Can[RecordIterator](f.Inner)
	if err != nil {
		return func(yield func(Record, error) bool) { yield(Record{}, err) }
	}
	return inner.CurrentRecords(ctx, from)
}

// Subscribe implements [Notifier].
func (f Forwarder) Subscribe(notify func(Invalidation)) (cancel func()) {
	inner, err := Can[Notifier](f.Inner)
	if err != nil {
		return func() {}
	}
	return inner.Subscribe(notify)
}

// BlobPlace implements [BlobsBeside].
func (f Forwarder) BlobPlace() BlobPlace {
	inner, err := Can[BlobsBeside](f.Inner)
	if err != nil {
		return BlobPlace{}
	}
	return inner.BlobPlace()
}

// Server implements [Remote].
func (f Forwarder) Server() string {
	inner, err := Can[Remote](f.Inner)
	if err != nil {
		return ""
	}
	return inner.Server()
}

// Heard implements [Remote].
func (f Forwarder) Heard() time.Time {
	inner, err := Can[Remote](f.Inner)
	if err != nil {
		return time.Time{}
	}
	return inner.Heard()
}

// Python2 implements [Python2Holder].
func (f Forwarder) Python2() bool { return HoldsPython2(f.Inner) }

// TxnForwarder is a [Txn] that forwards every call to Inner. It is the counterpart of [Forwarder]
// for transactions. Record data arrives through three methods: Store, StoreBlob and Restore.
//
// A TxnForwarder is neither a [FinishStarter] nor a [FinishSender], because both would bypass an
// overridden Finish. A mirror with such a backend therefore does not pipeline its commits.
type TxnForwarder struct {
	Inner Txn
}

// Store implements [Txn].
func (f TxnForwarder) Store(ctx context.Context, oid OID, serial TID, data []byte) error {
	return f.Inner.Store(ctx, oid, serial, data)
}

// Delete implements [Txn].
func (f TxnForwarder) Delete(ctx context.Context, oid OID, serial TID) error {
	return f.Inner.Delete(ctx, oid, serial)
}

// CheckCurrent implements [Txn].
func (f TxnForwarder) CheckCurrent(ctx context.Context, oid OID, serial TID) error {
	return f.Inner.CheckCurrent(ctx, oid, serial)
}

// Restore implements [Txn].
func (f TxnForwarder) Restore(ctx context.Context, record Record) error {
	return f.Inner.Restore(ctx, record)
}

// Undo implements [UndoTxn].
func (f TxnForwarder) Undo(ctx context.Context, tid TID) error {
	return Undo(ctx, f.Inner, tid)
}

// StoreBlob implements [BlobTxn].
func (f TxnForwarder) StoreBlob(ctx context.Context, oid OID, serial TID, data []byte, blob io.Reader) error {
	return StoreBlob(ctx, f.Inner, oid, serial, data, blob)
}

// Vote implements [Txn].
func (f TxnForwarder) Vote(ctx context.Context) (Vote, error) { return f.Inner.Vote(ctx) }

// Finish implements [Txn].
func (f TxnForwarder) Finish(ctx context.Context) (TID, error) { return f.Inner.Finish(ctx) }

// Abort implements [Txn].
func (f TxnForwarder) Abort(ctx context.Context) error { return f.Inner.Abort(ctx) }
