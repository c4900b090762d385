// Package raidstorage implements RAID-1 for ZODB object databases. A [Mirror]
// replicates synchronously to several backends, such as Data.fs files, in-memory
// storages or other mirrors. Each backend holds a full replica, so the data survives
// the loss of all backends but one.
//
//	mirror, err := raidstorage.Open(ctx, raidstorage.Config{
//		StateDir: "/var/lib/app/state",
//		Backends: []raidstorage.Backend{
//			filestorage.Backend("one", "/disk1/Data.fs", filestorage.Options{}),
//			filestorage.Backend("two", "/disk2/Data.fs", filestorage.Options{}),
//		},
//	})
//
// A Mirror implements [Storage], so an application that works with a single backend
// also works with a mirror. [Load] reads an object, and [Update] commits a transaction.
//
// Package [storage] defines and documents the contract: [storage.Storage], [storage.Txn],
// identifiers, errors and the optional interfaces. This package has aliases for them, so that
// an application needs only one import. docs/library.md is a guide with code.
//
// # Guarantees
//
//   - An acknowledged transaction is on every backend that the membership record
//     lists as in sync, and on at least [Config.WriteQuorum] backends. It is lost only
//     if all of those backends lose their disks.
//   - A transaction that a client has seen is never rolled back. The last tid never
//     decreases, even across restarts.
//   - All in-sync backends hold the same transactions in the same order. Tids increase
//     strictly and are never reused. Of two conflicting transactions, at most one
//     commits.
//   - A backend that fails, exceeds [Config.Timeouts] or contradicts the other backends
//     delays one commit by at most one timeout. It is removed from the in-sync set before
//     that commit is acknowledged. It rejoins only through a resync, which copies the
//     missing transactions while commits continue.
//   - A commit whose outcome cannot be determined returns an [*OutcomeUnknownError]. The
//     outcome is resolved, identically on all backends, before anything else commits.
//
// The membership record decides which backends are authoritative. If [Config.StateDir]
// or the [Register] is lost while the backends differ, an operator must choose among
// them with [Config.Force].
//
// # Terminology
//
//	oid                the 8-byte identifier of an object (OID)
//	tid, serial        the identifier of a transaction, and of the revisions it wrote (TID)
//	record             an object's data in one transaction, treated as opaque bytes
//	backend            one replica of a mirror
//	in-sync set        the backends that hold every acknowledged transaction
//	membership record  the durable list of backends and of the in-sync set (Membership)
//	membership store   where the membership record is kept (Register)
//	resync             bringing a backend back in sync; "recovery" in identifiers
//	condition          a mirror's overall health: optimal, degraded, recovering or failed
//
// # ZODB equivalents
//
//	Load                   load
//	Storage.LoadBefore     loadBefore
//	LoadSerial             loadSerial
//	Storage.LastTID        lastTransaction
//	Storage.NewOIDs        new_oid
//	Storage.Begin          tpc_begin
//	Txn.Store              store
//	Txn.Delete             deleteObject
//	Txn.CheckCurrent       checkCurrentSerialInTransaction
//	Txn.Restore            restore, restoreBlob
//	Txn.Vote               tpc_vote
//	Txn.Finish             tpc_finish
//	Txn.Abort              tpc_abort
//	UndoTxn.Undo           undo
//	BlobTxn.StoreBlob      storeBlob
//	Storage.Iterate        iterator
//	Undoer.UndoLog         undoLog, undoInfo
//	Historian.History      history
//	Packer.Pack            pack
//	BlobLoader.OpenBlob    loadBlob
//	RecordIterator         record_iternext
//	Notifier.Subscribe     registerDB, invalidate
//	Sizer.Size             __len__, getSize
//
// Unlike in ZODB, no lock is taken before [Txn.Vote], and a storage never resolves
// conflicts.
//
// # Backends
//
// Packages filestorage, zeoclient and memstorage each have a function Backend. To write a
// backend, or to wrap one, see package [storage]. A mirror offers an optional feature, such as
// undo or packing, only while all its in-sync backends do.
//
// # Testing with a mirror
//
// storagetest.NewMirror opens an in-memory mirror whose backends fail on demand, and
// [Mirror.WaitFor] waits until it has recovered. See examples/testdouble.
//
// # Reading the code
//
// docs/internals.md describes the source files. docs/rules.md defines the safety rules
// that comments cite by names such as C4 or K1.
package raidstorage
