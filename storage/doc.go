// Package storage defines the contract between a mirror, its backends and its users: [Storage],
// [Txn], identifiers, errors and the optional interfaces. A backend or wrapper needs only this
// package. Package raidstorage re-exports the contract through aliases.
//
// # Using a storage
//
// A storage keeps every revision of every object. An object is opaque data with an [OID], and each
// revision is identified by the [TID] of the transaction that wrote it. [View] reads from a snapshot,
// [Transact] commits a serializable transaction, [Revert] undoes one, and [Follow] yields every commit.
// [Load] and [Update] work with explicit serials, and [Storage.Begin] gives full control over the two-phase commit.
// [Classify] returns the class of an error, which determines how to handle it.
//
// # Optional interfaces
//
// Obtain an optional interface with [Can], not with a type assertion, because a storage can have
// the methods of an interface that it cannot serve; see [Wrapper]. There are three tiers.
//
// Features are what applications use. A mirror offers undo, history, blobs, packing, record
// iteration and sizes only while all its in-sync backends do.
//
//   - [Undoer], with [UndoTxn]: undo transactions.
//   - [Historian]: list the revisions of an object.
//   - [BlobLoader], with [BlobTxn]: store large files.
//   - [Packer], [PackEstimator]: remove old revisions and garbage, or estimate the gain.
//   - [RecordIterator]: list the current records.
//   - [Notifier]: report the commits of other writers.
//   - [Sizer], [RoomTeller]: report the size and the free disk space.
//
// Performance interfaces are faster alternatives to other methods. Callers fall back to those
// methods, so leaving one out loses only speed.
//
//   - [LoadStarter]: load asynchronously.
//   - [FinishStarter], [FinishSender]: let the next transaction vote before a finish completes.
//   - [BlobTaker]: copy blobs without holding the commit lock.
//   - [Flusher]: defer fsync during a resync.
//   - [Preparer], with [PrepareTxn]: prepare a transaction without holding the commit lock.
//   - [Reserver]: let a mirror prepare transactions.
//
// Internal interfaces let a mirror or a server maintain a backend. Applications do not call them.
// A new backend should consider Checker and Truncater first.
//
//   - [Checker], [Remote]: detect a lost disk or server before a commit does.
//   - [Truncater]: roll back transactions that were never acknowledged.
//   - [GarbageFinder], [KeptFinder], [StagedPacker], [Referrer]: pack all backends identically.
//   - [Prover], [Mender]: verify checksums, and repair damage in place.
//   - [BlobsBeside]: detect a replaced or unmounted blob directory.
//   - [Python2Holder]: keep Python 3 clients away from a Python 2 database.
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
// # Writing a backend
//
// Implement [Storage], [Txn] and any optional interfaces that apply, and check the result with
// storagetest.Run and storagetest.RunMirrored. A mirror opens the storage through a [Backend] value.
// examples/minimal is a complete backend, and docs/guide/library.md lists what a durable one must add.
//
// To compress or encrypt records, use raidstorage.WithCodec. To add other behavior to an existing
// storage, embed a [Forwarder].
package storage
