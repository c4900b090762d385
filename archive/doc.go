// Package archive keeps a continuous backup of a storage, blobs included, in a directory or an
// object store, and restores it to any archived transaction.
//
// [Init] creates an archive in a [Store], and an [Archiver] copies a storage's log into it. To
// restore, [Open] the archive and call [Archive.Restore]. To read the history without restoring it,
// choose a transaction with [Archive.Resolve] and call [Point.Iterate].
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
// docs/archive-format.md specifies the stored objects.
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
