// Package guard is the only way from a mirror to its backends. Any call to a backend may fail, panic or
// hang, whatever it promises. A [Replica] hides the open storage, and gives each call a timeout that its
// progress restarts (rules N1 and D6). There are three ways to make a call, which differ in the effect of
// a failure:
//
//   - A [Storage] has the methods that read, pack and repair. It classifies their errors, and
//     faults the backend if its [Purpose] says so. What it returns, such as an iterator, a
//     blob or a staged pack, is guarded in the same way.
//   - A [Round] makes one call on several backends, in the order of their commits. The answers go to
//     the caller together, because a vote needs all of them to decide which backend is wrong.
//   - [Detach] and a [Writer] copy a log to a backend that is not in sync. A failure ends the copy.
//
// The last two lend the storage itself as a [Direct], to a function that runs in another goroutine. What
// must outlast that function, such as a voted transaction, is [Held] until the next one.
//
// # Delays
//
// While a quorum remains, one failing backend delays an operation of the mirror by at most:
//
//   - One timeout for a read or a commit, and one more for the upload of blobs. A backup's read and a
//     query of free space do not fault the backend, and neither does a read from a busy ZEO server.
//   - Two for a resync from it or the estimate of a pack, which then use another backend.
//   - Four for a pack, its own resync or its closing, which then fail for that backend. One of these, and
//     one of an estimate's, can be the timeout of packs.
//   - Six for a verification, which repeats its reads, and then compares the others.
//
// If a backend times out again soon after its resync, the mirror keeps it out for a second, doubling up
// to two minutes, unless the quorum needs it.
//
// # Files
//
//	replica.go     opening, closing, and the description of a backend
//	abilities.go   what it offers beyond the public contract
//	call.go        the timeout and the classification of a read
//	abandon.go     reads that ignore their context
//	stall.go       the memory of timeouts
//	storage.go     Storage and its single reads
//	iterate.go     iterations
//	bytes.go       the reads of a byte copy
//	blob.go        the reading of blobs
//	load_async.go  loads without a waiting goroutine
//	inspect.go     fingerprints and inventories
//	pack.go        packs and truncations
//	repair.go      repairs
//	source.go      sources and sums for checked reads
//	health.go      health checks
//	direct.go      Direct, Held, Detach and Writer
//	worker.go      the goroutines that run rounds
//	round.go       Round
package guard
