// Package zeoserver serves storages to ZEO clients. A Python application
// connects with the unmodified ClientStorage of ZEO 5 or 6.
//
// A [Server] has any number of named storages, and each connection registers
// for one of them. The server speaks protocol 5 in both encodings, Z5 (pickle)
// and M5 (MessagePack); the client chooses. It implements every method that
// these clients call, with the same results and exceptions as the Python ZEO
// server, but does not leak locks or connections where that server does.
//
// # Conflicts
//
// The server merges conflicting changes to objects of Python's BTrees package,
// following that package's rules. Resolving other conflicts requires the
// application's classes, which the server does not have. By default the client
// gets a conflict error, as it would from a Python server without those
// classes. With [Config.ClientConflictResolution], clients resolve such
// conflicts themselves.
//
// # Other writers
//
// If a storage is a [storage.Notifier], the server sends its clients
// invalidations for the commits of the storage's other users. A program may
// also commit directly to a mirror that it serves. It must not do so with any
// other Storage value, because a Notifier does not report its own commits.
//
// The server acknowledges a commit once it has been notified of all earlier
// commits, or after three seconds. A notification that arrives later than that
// closes all connections.
//
// # Historical views
//
// A read-only client that registers for NAME@TIME sees the storage NAME as it
// was at that time, such as 1@2026-03-31T10:42Z, or after the transaction with
// that tid. The view never changes. Reads fail if a pack has passed its time.
//
// # Limited clients
//
// A certificate from "zeoraid certificate" can limit its client to reading, or to
// some storages. The server enforces that if the connection is a [crypto/tls.Conn].
//
// # Read-ahead
//
// Clients that ask for it get likely next objects with each load, unless
// [Config.DisableReadAhead] is set. internal/zeo/readahead/README.md describes the extension.
//
// # Differences from the Python ZEO server
//
//   - A tid supplied by a client that copies transactions must be later than
//     the storage's last tid. Otherwise the vote fails with a StorageError.
//   - Clients can share the blob directory only of a file storage. On other
//     storages, notably mirrors, a transaction that uses storeBlobShared fails
//     with Unsupported.
//   - If data cannot be buffered until the vote, for example because a disk is
//     full, the transaction fails but the connection stays open.
//   - The transaction timeout starts at the reply to the vote, so it limits
//     only the client's own time.
//   - Deleted and restored objects are also invalidated.
//   - If a transaction is aborted while its vote is waiting, the vote is
//     answered with a StorageTransactionError.
//   - A client keeps the commit lock while it resolves conflicts.
//   - A client that does not read from its connection is disconnected.
//
// A server that is killed leaves the zeoserver-* files of incomplete uploads in
// [Config.TempDirs].
//
// # Source layout
//
//	server.go        listeners and shutdown
//	conn.go          a connection's goroutines and teardown
//	reader.go        reading calls, and the watchdog for stalled readers
//	methods.go       the method table
//	dispatch.go      arguments and replies
//	limit.go         what a client's certificate allows
//	audit.go         the log of packs, undos, deletions and refusals
//	outbox.go        the send queue and its limits for slow clients
//	publish.go       the message ordering that keeps client caches consistent
//	load.go          loads, and how they preserve that ordering
//	read_ahead.go    loads that also return likely next objects
//	side_channel.go  further connections of a client that only load
//	txn.go           staging a transaction in its oplog.go
//	blob*.go         receiving, staging and sending blobs
//	commit.go        vote, finish and abort
//	commit_queue.go  the commit lock
//	prepare.go       votes that do not hold the commit lock
//	last_tid.go      the last tid, and its order with a vote
//	undo_blob.go     refusing undos that would discard the contents of a blob
//	references.go    refusing references to objects that a restore or a pack has removed
//	conflict.go      merging conflicts and blocked undos
//	conflict_*.go    what makes transactions fail, and the statistics of conflicts
//	clients.go       the list of clients
//	failover.go      protection against stale reads after a failover
//	forward.go       committing through a gateway
//	gateways.go      serving the gateways of standbys and caching proxies
//	legacy.go        clients older than ZEO 5
//	exceptions.go    the mapping from errors to Python exceptions
package zeoserver
