// Package verify compares the in-sync replicas of a mirror, repairs damaged copies, and retries
// missing blob files. It reaches the mirror only through [Mirror], [Locked] and [Replica].
//
// # Verification
//
// [Verifier.Run] has three phases, during which reads and commits continue:
//
//  1. It reads all logs side by side, up to the transaction that was the last at the start, and
//     compares the metadata and the digest of each record. digests.go has a shortcut for that.
//  2. It compares the current record of every object, by serial and data. A replica that can take an
//     inventory has checked its index during the first phase, and reads almost nothing here.
//     It also reports wrong pointers between its records; see flaws.go.
//  3. With [Options.MaxObjects], it searches for dangling references. They are not findings.
//
// Data that a pack of one replica may have removed is not a difference; see package compare. The
// caller must exclude packs while a verification runs. A difference counts only after it was read
// twice, and a failed read is not evidence about the data.
//
// Where replicas differ, the majority is correct. Without a majority, a replica that lacks data
// is wrong if the replicas that have it agree, because data does not appear by accident. Otherwise
// the correct copy is unknown. Wrong replicas are degraded, provided that enough others remain, and
// are marked as damaged, so that a recovery compares their entire log.
//
// # Repair
//
// With [Options.Repair], wrong records and blobs are overwritten in place. The decision and the
// write happen under one hold of the commit lock, so that no replica leaves or joins between them.
// repair.go and repair_blob.go state which evidence counts. Missing blob files are restored even
// without that option, because doing so overwrites nothing (rule V9).
//
// The archives of backups supply lost blobs, and have a vote on blobs that differ; see archive.go.
//
// A replica with sums repairs itself as it is read (faults.go), and adopts the verified data at the end (sums.go).
// One blob or block that cannot be read ends neither the verification nor its replica's service (unreadable.go).
//
// # Missing blobs
//
// [Verifier.RetryMissingBlobs] periodically checks the blobs that are known or suspected to be
// missing, and copies those that have appeared on some replica to the others. [Verifier.SampleBlobs]
// finds the losses that no read meets.
package verify
