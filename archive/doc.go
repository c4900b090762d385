// Package archive keeps a continuous backup of a storage, blobs included, in a directory or an
// object store, and restores it to any archived transaction.
//
// [Init] creates an archive in a [Store], and an [Archiver] copies a storage's log into it. To
// restore, [Open] the archive and call [Archive.Restore]. To read the history without restoring it,
// choose a transaction with [Archive.Resolve] and call [Point.Iterate]. Package backup connects
// archivers to a mirror that your program opens.
//
// # Terms
//
//   - A segment is a compressed file of whole transactions.
//   - A base is a copy of the whole log, from which a restore starts. A pack adds nothing to an
//     archive: a base and the later segments are the unpacked history.
//   - A run is what one archiver wrote between its start and its end. Writers never share a run,
//     so they need no lock.
//   - A timeline is a sequence of runs with one history. Restoring the database to an earlier
//     state, or packing transactions that were not archived, starts a new timeline. The old one
//     stays restorable until it expires.
//
// docs/develop/archive-format.md specifies the stored objects.
//
// # Deletion
//
// An object is deleted only for one of these reasons. With [Config.NoExpire], an archiver deletes none.
//
//   - It has expired (expire.go). A verified base is older than the retention period, and no restore
//     from that base on needs the object. A blob expires once no remaining segment names it, if it
//     predates that base and the newest one. Nothing expires if that would leave only a damaged version
//     of a transaction (marked.go). expire_plan.go lists the reasons to keep segments, bases and runs.
//   - It has been merged (merge.go). A segment that is an hour old, and has been read back, has the same
//     transactions. If that segment is corrupt and the originals are complete, it is deleted instead,
//     whatever its age.
//   - It is part of an interrupted base (base.go), and the next attempt does not reuse it, or the
//     store seems full and has a complete base. Expiry deletes the rest once a later base is verified.
//   - It is damaged, and an intact version is about to replace it: a document from its other copy
//     (document.go), or a blob from the database (audit.go).
//   - It holds no data: a claim or objection that is withdrawn or stale (claim.go), or the object that was
//     written to read the store's clock (expire.go).
//
// Stores also remove their own unfinished uploads.
//
// # Identity
//
// An archive belongs to the [Source.ID] of its newest run, and refuses other sources until
// [Archive.Adopt] is called and that owner does not object. Under any ID, it refuses a log that is
// empty or another database's, so a new database needs a new archive.
//
// A copy of a server that includes its membership record has the same ID, and cannot be refused. Its
// runs never replace the original's. Once both have archived different transactions, they are
// reported as clones, expiry stops, and a restore must name a run.
package archive
