package storage

import "context"

// Packer is a storage that can remove old revisions and unreachable objects.
type Packer interface {
	// Pack removes the revisions that were already superseded at opts.Through. With opts.GC,
	// it also removes the objects that were reachable neither from the root object at that
	// time nor from a record written later. Transactions up to opts.Through become
	// [StatusPacked]. Reads and commits continue during the pack.
	//
	// Garbage collection needs the root object, whose oid is 0, and records that are ZODB
	// pickles, unless the storage was given a function that finds their references. If the
	// storage has no such function, filestorage and memstorage keep an unreachable record that is not
	// a pickle. If the references of a reachable or later record cannot be read, Pack removes
	// nothing and returns an error that wraps a [*CorruptError] for the record. A storage that was
	// already packed to a later time is left unchanged, because reachability at the earlier time can
	// no longer be determined. (ZODB: pack.)
	Pack(ctx context.Context, opts PackOptions) error
}

// PackOptions specifies what [Packer.Pack] removes.
type PackOptions struct {
	Through TID  // the pack time, inclusive, which is required; revisions current at that time are kept
	GC      bool // whether to remove unreachable objects

	// Decided makes a [GarbageFinder] remove exactly the objects in Garbage, as of Through,
	// instead of determining the garbage itself. Later writes do not preserve any of these
	// objects, and GC adds none. Storages with equal logs therefore end up with equal
	// current records. Set GC if Garbage is a result of FindGarbage: a replica is then known to be
	// intact, so damaged old revisions need not be kept.
	//
	// The last transaction up to Through is kept even if it loses all its records, so that
	// LastTID does not decrease, even after a restart. A storage that is not a GarbageFinder
	// rejects or ignores Decided.
	Decided bool
	Garbage []OID // in ascending order; not modified, and not used after Pack returns

	// CompareBytesPerSecond overrides raidstorage.Config.CompareBytesPerSecond for this pack of a
	// mirror, unless it is 0. Other storages ignore it.
	CompareBytesPerSecond int64

	// NoWait makes a mirror return a [*BusyError] instead of waiting for a resync or
	// another pack to complete. Other storages ignore it.
	NoWait bool

	// IgnoreBackup makes a mirror disregard raidstorage.Config.PackLimit, and so remove history
	// that its backup may lack. Other storages ignore it.
	IgnoreBackup bool
}

// GarbageFinder is a [Packer] that can list garbage without removing it, and can pack using
// another storage's list; see [PackOptions.Decided]. A mirror uses it to determine the
// garbage once, so that all backends remove the same objects.
type GarbageFinder interface {
	Packer
	// FindGarbage returns, in ascending order, the objects that Pack with GC would remove:
	// objects that existed at through and were reachable neither from the root object at
	// that time nor from a record written later.
	//
	// When it has read nearly the whole log, FindGarbage calls decide once. It then reads
	// only the transactions that finished before decide returned. If the caller blocks
	// commits from then until FindGarbage returns, the result is exact for that moment. An
	// error from decide stops the search. Other errors are the same as for [Packer.Pack].
	FindGarbage(ctx context.Context, through TID, decide func(context.Context) error) ([]OID, error)
}

// KeptFinder is a [GarbageFinder] that can also apply the garbage collection rule of
// Python's FileStorage. A mirror that mixes GarbageFinders with other backends can be packed
// with garbage collection only if one of its GarbageFinders is a KeptFinder.
type KeptFinder interface {
	GarbageFinder
	// FindKept is like [GarbageFinder.FindGarbage], and returns the same errors. It also
	// returns, in ascending order, the objects whose revision at through is kept only
	// because of later records or because it is not a pickle, and which Python's FileStorage
	// would remove from the same log.
	FindKept(ctx context.Context, through TID, decide func(context.Context) error) (garbage, kept []OID, err error)
}

// StagedPacker is a [GarbageFinder] that packs in two steps: a long preparation that changes
// nothing, and a brief switch. This lets several storages be packed at the same position in
// the commit order.
type StagedPacker interface {
	GarbageFinder
	// StagePack prepares the result of Pack with opts next to the live data. opts.Decided
	// must be set. Reads and commits continue and see no change. Other packs of the storage
	// may block until [StagedPack.End] is called. A crash leaves nothing of the staged pack
	// behind. ctx applies only to this call. Errors are the same as for [Packer.Pack].
	StagePack(ctx context.Context, opts PackOptions) (StagedPack, error)
}

// StagedPack is a prepared pack that is ready to replace the live data. It belongs to one
// caller and is not safe for concurrent use. The caller must call End. Closing the storage
// also ends the staged pack.
type StagedPack interface {
	// Relinked returns, in ascending order, the objects in [PackOptions.Garbage] that are no
	// longer garbage, because a transaction later than after references them directly or
	// indirectly. FindGarbage would no longer return these objects. If Relinked finds any
	// before it would call decide, it returns them immediately. Otherwise it calls decide as
	// [GarbageFinder.FindGarbage] does. Errors are the same as for FindGarbage. Relinked and
	// CatchUp may be called again, and should then read only the transactions that are new.
	Relinked(ctx context.Context, after TID, decide func(context.Context) error) ([]OID, error)
	// CatchUp copies the transactions that were committed in the meantime, so that Switch
	// has little left to copy.
	CatchUp(ctx context.Context) error
	// Switch atomically replaces the live data with the packed data, including every
	// transaction committed so far. It acquires the storage's commit lock and holds it while
	// it copies what CatchUp has not. After an error, the storage is either unchanged or
	// rejects all further calls. A crash during Switch leaves the storage either packed or
	// unchanged.
	Switch(ctx context.Context) error
	// End removes the data that is no longer needed: the prepared data or, after Switch, the
	// data that the pack dropped. This can be slow. Only the first call has an effect.
	End(ctx context.Context) error
}

// PackEstimator is a [Packer] that supports a dry run.
type PackEstimator interface {
	Packer
	// EstimatePack returns what Pack with opts would remove if it started now and nothing
	// were written until it completed. It changes nothing. Reads and commits continue, and
	// the estimate may omit concurrent commits. EstimatePack and a pack of the same storage
	// may wait for each other. It stops when ctx is done. Errors are the same as for
	// [Packer.Pack].
	EstimatePack(ctx context.Context, opts PackOptions) (PackEstimate, error)
}

// PackEstimate describes what a pack would remove. Each removed record is counted once, in
// either Objects or Revisions.
type PackEstimate struct {
	Through TID // the pack time
	// Objects counts the garbage: objects that existed at Through and would lose all their
	// records up to that time. ObjectBytes is the size of their data as of Through.
	Objects, ObjectBytes int64
	// Revisions counts all other records that would be removed: old revisions (including
	// those of garbage), deletions and undone creations. RevisionBytes is the size of their
	// data. An undo record that only points to earlier data counts as 0 bytes.
	Revisions, RevisionBytes int64
	// Bytes is the amount by which the storage would shrink, as reported by [Sizer],
	// excluding blobs. It normally exceeds the size of the data, because record and
	// transaction headers are removed too. It can be smaller, or even negative, if later
	// records point to removed data and need their own copy.
	Bytes int64
	// BlobBytes is the size of the blobs that would be removed, or 0 if the storage does not count them.
	BlobBytes int64 `json:",omitempty"`
	// RetainedBytes is the part of Bytes and BlobBytes that would still take disk space, because the
	// storage keeps the files from before the pack.
	RetainedBytes int64 `json:",omitempty"`
	// Classes breaks the estimate down by object class, in descending order of bytes. It
	// excludes blobs, and lists at most [MaxPackClasses] classes, followed by the sum of the
	// rest as [PackClassOther].
	Classes []PackClass
}

// PackClass is the part of a [PackEstimate] for the objects of one class.
type PackClass struct {
	Class     string // module and class name in the record itself, or a placeholder such as PackClassOther
	Objects   int64  // as in PackEstimate.Objects
	Revisions int64
	Bytes     int64 // the sum of ObjectBytes and RevisionBytes
}

// MaxPackClasses is the maximum number of classes that a [PackEstimate] lists by name.
const MaxPackClasses = 100

// Placeholder values of [PackClass.Class]. They cannot collide with the name of a Python
// class.
const (
	PackClassOther    = "(other)"    // the sum of the classes that are not listed
	PackClassUnknown  = "(unknown)"  // the class cannot be determined from the record's pickle
	PackClassDeletion = "(deletion)" // a deletion or an undone creation has no class
)
