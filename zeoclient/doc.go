// Package zeoclient implements [storage.Storage] on top of a remote ZEO
// server. It works with unmodified Python servers (ZEO 5 and 6) and with
// package zeoserver.
//
// Concurrent calls share one connection. A transaction is buffered in the
// client and sent in a single write when it votes. The client speaks version 5
// of the ZEO protocol, in the encoding that the server prefers.
//
// Every call is bounded by its context and by [Options.CallTimeout], and
// returns immediately when its context is done. If the server sends an
// undecodable message, violates the protocol or disconnects, all calls in
// progress fail with errors of this package, which [storage.Classify]
// treats as storage failures. Transactions that had voted are lost, and the
// client reconnects in the background. It rejects a server that comes back with
// an older last tid than before.
//
// # Protocol limitations
//
//   - A transaction's Extension must be a pickled dict of plain values. It is
//     pickled again when read back, and an empty dict is returned as no
//     extension.
//   - Pack collects garbage always or never, depending on the server's
//     configuration and on [Options.NoPackGC].
//   - Records with blobs are restored by storing them.
//   - The Python server omits deleted and restored objects from invalidations.
//     A client with a cache or a subscriber therefore reads the transactions of
//     other clients from the server's log.
//   - Python's FileStorage packs by different rules than the storage contract
//     when an object is referenced only by later records (see
//     [storage.KeptFinder]), and it does not report which record is
//     damaged.
package zeoclient
