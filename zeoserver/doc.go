// Package zeoserver serves storages to ZEO clients: a Python application opens its
// database with ZEO's ClientStorage, versions 5 and 6, and notices nothing.
//
// A Server has any number of named storages. Each connection registers for one of
// them. Protocol 5 is spoken in both encodings, Z5 (pickle) and M5 (MessagePack);
// the client chooses. All methods that such clients call are there, with the results
// and exceptions of ZEO's own server; where that one leaves a lock or a connection
// behind, this one does not.
//
// # Where to read
//
//	server.go     listeners, connections, shutdown
//	conn.go       one connection: its reader, its writer, its end
//	dispatch.go   the table of methods
//	order.go      the rule that keeps clients' caches right; recent.go how loads keep it
//	tell.go       when clients hear of what others commit
//	turn.go       who commits next
//	promise.go    early votes, see Config.EarlyVotes
//	txn.go        a transaction before it votes; vote.go its vote, finish.go its end
//	merge.go      what becomes of its conflicts; merge_undo.go of those of an undo
//	refuse.go     a transaction that cannot be kept
//	backlog.go    clients that read slowly
//	fresh.go      answers that must be the newest, where several servers take turns
//	exceptions.go which error becomes which Python exception
//
// # Conflicts
//
// Conflicts over the objects of Python's package BTrees are merged here, by its rules. To
// resolve others needs the application's classes, which this server does not have. Either
// such a conflict is an error for the client, as it is for clients of a Python server
// without the classes; or, with Config.ClientConflictResolution, the clients resolve
// it themselves.
//
// # Other writers
//
// What a storage's other users commit is sent to clients if the storage is a
// raidstorage.Notifier. A program that serves a storage must not commit to the same
// value directly, beside the server: Notifiers tell nothing of that. A commit is
// acknowledged when what was committed before it has been notified of, or after three
// seconds. A notification that comes later still ends all connections.
//
// # What differs from ZEO's server
//
// The tid that a copying client gives must be later than the storage's last one: the
// vote fails with a StorageError. Clients can share the blob directory of a file
// storage only: for others, mirrors above all, a transaction with storeBlobShared
// fails with Unsupported. What cannot be kept until the vote, for want of room on a disk say,
// fails its transaction, not its connection.
// The transaction timeout counts from the answer to the vote,
// so that only the client's own time is limited. Deleted and restored objects are
// invalidated, too. A vote that waits, and whose transaction is aborted, is answered,
// with a StorageTransactionError. While conflicts are resolved by a client, it keeps
// its turn. A client that does not read what is sent to it is dropped.
//
// A killed server leaves the files zeoserver-* of uploads under way in Config.TempDirs.
package zeoserver
