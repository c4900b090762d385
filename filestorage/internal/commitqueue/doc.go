// Package commitqueue orders the commits of a FileStorage and makes them durable. It owns the commit lock,
// group commit, the status writes and the reserved space.
//
// A commit is durable once an fsync has returned that began after its status was written. [Queue.Await]
// returns nil only then. Without [Config.Sync], no commit waits for that.
//
// [Queue.Vote] appends a transaction with status 'c' and does not fsync it. The committer then calls
// [Queue.Enqueue] and releases the commit lock, so the next transaction is checked and written
// while this one becomes durable. One of the waiting goroutines processes the queue in rounds, each
// with one fsync (delayRound decides when a round starts):
//
//  1. Overwrite the status of the transactions at the front of the queue, after syncing the blobs
//     and blob directories that deferred transactions have left (rule G9).
//  2. Fsync.
//  3. Those transactions are now committed. Publish them atomically and in order, and let their
//     Finish return.
//
// The disk may write the sector with the status before a sector with record data. Transactions
// therefore carry a checksum (package checksum), with which Open detects torn writes. If a
// transaction has no checksum, or rule G1 forbids relying on it, its status is written in the round
// after the one that made its data durable.
//
// Two faster designs were rejected. On ext4, an fsync that does not change the file's length takes
// half the time, so the file could be preallocated, with a 'c' header at which ZODB stops reading.
// But a concurrent copy (cp, tar, rsync --append) would read zeros where transactions appear later,
// and the backup would lack acknowledged commits. A separate journal, overwritten in place, would
// also sync faster. But after a power failure the data file, which is all that Python and backups
// see, would lack acknowledged commits.
//
// The rules:
//
//   - G1: A status is written in the round that syncs the transaction's data only if the transaction
//     and its predecessor have checksums, and no voted transaction was truncated since the last
//     fsync. Otherwise it is written after an fsync that began when the transaction and all earlier
//     ones had been written. This lets Open identify torn data: anything after a checksummed
//     transaction may be torn unless a later one proves that it was durable, and remnants of a
//     truncated transaction are never taken for part of the log.
//   - G2: The disk may write a round's statuses in any order, so a power failure can leave a 'c'
//     before a finished transaction. Open finishes such a transaction if its checksum matches.
//     Nothing in the round was acknowledged, so any prefix of it may survive,
//     but there must be no gap. Python truncates at the 'c', which also leaves a prefix.
//   - G3: All transactions of a round get the same status, so that Open knows what replaces the 'c'.
//   - G4: Queued transactions are decided unless the disk fails. The next vote treats them as current
//     (queuedAt, tail), and its Vote.Last is the last of them. If an fsync fails, they all fail, and
//     nothing commits until the file is reopened, so no transaction builds on a failed one.
//   - G5: LastTID is the last committed transaction. It must not change while a voted transaction
//     holds the commit lock, although the queue is still being processed. LastTID therefore waits
//     for the queue in that case, and always returns that transaction's Vote.Last.
//   - G6: A started finish is queued whether or not anything waits for it. It is completed by the
//     first goroutine that waits for it or for a later transaction, or by Close. Rounds take
//     transactions only from the front, so a durable transaction implies that all earlier ones are.
//   - G9: A status is written only after the blobs and directories of the transaction and of all earlier
//     ones are durable. Deferred transactions leave those fsyncs to the round.
//
// A deferred transaction (Meta.Deferred) is published when it is queued. It becomes durable with
// the next Finish that waits, with [Queue.LockDrained], or in the background; see flushDeferred. Only deferred
// transactions are ever read with status 'c'; see [Queue.Deferred].
package commitqueue
