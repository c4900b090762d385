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
// The database maps an [OID] to opaque bytes, and keeps earlier revisions until a pack.
// Package kv stores values by name in it. Transactions are serializable:
//
//	_, err = raidstorage.Transact(ctx, mirror, raidstorage.Meta{}, func(tx *raidstorage.Tx) error {
//		data, err := tx.Get(1)
//		if err != nil {
//			return err
//		}
//		return tx.Put(2, data)
//	})
//
// # Where to start
//
// Most programs need only ten types. docs/guide/library.md is a guide with code.
//
//   - [Config] lists each [Backend], and [Open] returns the [Mirror].
//   - [Storage] is the interface of a mirror and of a single backend, so code works with either.
//   - [Tx] reads and writes objects and blobs, in [View] or [Transact]. [Meta] describes a commit.
//   - [OID] identifies an object, and [TID] a transaction.
//   - [NotFoundError] reports a missing object.
//   - [Status] reports the health of the mirror.
//
// [Follow] is a change feed, [Copy] copies a database, and [Mirror.Pack] frees space. [Load] and
// [Update] work with explicit serials and undo. Package backup opens a mirror with continuous backups,
// package zeoserver serves it to Python, and packages metrics, admin and monitor report on it.
// Package zodb reads the Python objects in the records.
//
// The documentation of [Mirror] groups its main methods by task. The other types serve those methods, or
// are aliases for the contract, which package [storage] defines and documents.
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
//   - Such a backend delays a read by at most [Timeouts.Read], even if it ignores its context.
//     Another backend then continues the read.
//   - A commit whose outcome cannot be determined returns an [*OutcomeUnknownError]. The
//     outcome is resolved, identically on all backends, before anything else commits.
//
// The membership record decides which backends are authoritative. If [Config.StateDir]
// or the [Register] is lost while the backends differ, an operator must choose among
// them with [Config.Force].
//
// # Corner cases
//
//   - After a crash, tids can be up to 15 seconds ahead of the clock, so [ViewAt] for a time can lack commits
//     that were made just before it.
//   - A mirror reuses an oid only if it has lost both commits and its state directory. A single file and
//     Python's server can reuse that of a deleted object, after a pack and a restart.
//   - [View], [Follow] and [Copy] see every completed commit, also through a standby or a proxy. The exceptions
//     are [Mirror.Stale], and a server that has opened its file read-only.
//   - A read-only file can show a commit just before it is durable. If it is renamed or removed, it is read
//     until another file has its name.
//   - Only its file shows that an object has a blob, unless its record is a ZODB.blob.Blob pickle, as with
//     package kv. If every backend that answers has lost that file, the object has no blob. If the record is a
//     pickle of another class, [Follow] and [Copy] can also miss a blob that just one backend has lost: if the
//     object's directory is lost too, or if they read a backend on another host, or a standby's own.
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
// # Backends
//
// Packages filestorage, zeoclient and memstorage each have a function Backend. [WithCodec] compresses
// or encrypts the records of a backend. To write a backend or another wrapper, see package [storage],
// and test it with storagetest.Run and storagetest.RunMirrored. A mirror offers an optional feature,
// such as undo or packing, only while all its in-sync backends do.
//
// # Testing with a mirror
//
// storagetest.NewMirror opens an in-memory mirror whose backends fail on demand, and
// [Mirror.WaitFor] waits until it has recovered. See examples/testdouble.
//
// # Reading the code
//
// docs/develop/internals.md describes the source files. docs/develop/rules.md defines the safety rules
// that comments cite by names such as C4 or K1.
package raidstorage
