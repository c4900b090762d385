// Package rebuild examines the blocks of a Data.fs that fail their sums, and computes their right contents. It
// writes nothing: package logfile stores a result, and the file's [Owner] decides what follows from a failure.
//
// A damaged block is rebuilt from the transactions of another copy (rule Q3). That copy may be a ZEO server
// or an archive, and even another file has other bytes, so the transactions are encoded again; see
// encode.go. Only the block's own sum decides whether the result is right.
//
// That can fail, so that the backend needs a full resync: for a block with many concurrent commits, for one that
// Python has packed after this package wrote it, and sometimes if the only source was packed differently.
// Damage in the same record or transaction header of every copy may be beyond repair.
//
// A block whose sum a crash has lost is not rebuilt either. Its damage keeps the file from opening, or is
// left to a verification. A transaction above 32 MiB can then stay without sums until the next scrub.
//
// The files:
//
//   - audit.go finds the failing blocks, and block.go their transactions.
//   - peers.go tries the other copies with growing effort.
//   - encode.go encodes a copy's transactions. It guesses what the copy does not show with order.go,
//     pointers.go, rest.go and packed.go.
//   - rewritten.go and reordered.go recognize a file that another program has rewritten, and that is not damaged.
package rebuild
