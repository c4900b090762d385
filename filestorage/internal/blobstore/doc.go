// Package blobstore owns the blob directory of a FileStorage. Every access to a blob file goes through
// it. It knows nothing of the log: its caller says which revisions exist.
//
// # Commits
//
//  1. [Store.Stage] copies the blob to a file in tmp and fsyncs it. A deferred transaction leaves the
//     fsync to a goroutine, for which the next step waits. [Store.Take] does this ahead of the
//     transaction, for all its blobs concurrently.
//  2. The vote, which knows the tid, calls [Store.Install] before it writes the transaction. That renames
//     the file to its final name, or links one of Take there. [Store.SyncInstalled] then fsyncs all the directories
//     concurrently. A deferred transaction leaves that to [Store.SyncDeferred], which precedes the write of its status.
//     A finished transaction on disk therefore implies that its blobs are durable.
//  3. The transaction calls [Store.Finish] or [Store.RemoveAborted], and in either case [Store.Drop].
//
// In a long run of deferred transactions, SyncDeferred also syncs and renames the files; see bulk.go.
//
// A file under its final name is complete, and never changes. An undo can therefore hard-link the earlier
// blob where Python copies it. A crash before the status is durable leaves an orphaned file, so the caller
// serves a blob only if the log has its revision.
//
// A blob file may be a symbolic link. Readers, including copies, get the target's contents, and a
// dangling link is a missing blob. A pack or a repair changes the link, never its target.
//
// # When a blob file may be deleted
//
// A file under its final name is deleted only when no committed or queued transaction can refer to it. A
// resync can bring a tid back, so the caller holds its commit lock. All four cases are in remove.go:
//
//   - [Store.RemoveAborted]: its transaction has voted, and certainly does not commit.
//   - [Store.RemoveOrphan]: a crash has left it, and a transaction with the same tid is about to write a
//     record of that object that cannot be a blob.
//   - [Store.RemoveTruncated]: [Store.Save] has durably linked it beside a saved log, and its transaction
//     has then been durably truncated.
//   - [Sweep.Remove]: a pack has durably dropped its record. The file may move to BlobDir.old, which
//     [Store.RemoveOld] deletes at the next pack, except for the last copy of a lost blob (old.go).
//
// The mere lack of a record is never a reason: the log may be an older backup or an unfinished copy, and
// the file the last copy of its blob. The last two cases require that no other writer has the directory
// (rule K10), and symbolic links that depend on the file become regular files first.
//
// A file is replaced only by [Repair.Place] and by a read that restores its recorded contents, which both keep
// the old one, and by a vote that finds an orphan under the name of its blob. [Open] may move files to the other
// layout. Temporary files of this package are deleted by their transaction, at Open and at Close; Python's
// are left alone.
//
// # Checksums
//
// Staging computes a blob's size and a CRC-32C for each MiB, unless a server did so during the upload. They are
// recorded when the file gets its name (table.go). [Store.Adopt] adds those of other blobs. [Store.Open] checks the
// size, and then each chunk before it leaves (checked.go). With [Options.Peers], a mismatch or a bad sector starts a
// repair (heal.go).
// A client gets an error for a blob that stays damaged (refuse.go).
// Open moves the table of version 0.7 out of the blob directory (released.go).
//
// # Locks
//
// A Store is safe for concurrent use, except that methods which mention the commit lock must not run
// concurrently with each other. Its own locks come after that lock, in the order Store.healing,
// Store.replacing, deferredDirs.syncing, and then one of directory.mkdirLock, bulkSync.mu and table.mu. The
// others are never held across I/O or while taking a lock. A read reports a loss to the peers with Store.replacing held.
package blobstore
