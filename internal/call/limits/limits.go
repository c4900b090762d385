// Package limits holds the fixed limits of the mirror that other packages and its black-box tests depend on.
package limits

import "time"

const (
	// PipelineDepth is the maximum number of transactions in flight. It limits the size of a group
	// commit. In-doubt resolution copies these transactions one by one.
	PipelineDepth = 32
	// JoinLag is the number of transactions that a resync may leave to be copied under the commit
	// lock.
	JoinLag = 4
	// MinByteCopy is the number of missing bytes from which a resync tries to copy a file as bytes.
	MinByteCopy = 64 << 10
	// Silence is how long a backend may show no progress after the others have responded. Calls with a
	// long timeout allow more.
	Silence = 5 * time.Second
	// DiskTimeout is how long a start or a failover waits for a directory operation.
	DiskTimeout = 5 * time.Second
	// OIDGap is how many oids a mirror skips at each start, above the highest one stored. Clients prefetch oids and keep
	// them across a reconnection, and the server that had the database before, such as runzeo, has left no record of them.
	OIDGap = 1 << 18
	// EmptyFileBytes is the size of a data file without transactions.
	EmptyFileBytes = 4
)

// DefaultWriteQuorum returns the write quorum for a number of full backends: a majority, or 1 of two.
func DefaultWriteQuorum(full int) int {
	if full <= 2 {
		return 1
	}
	return full/2 + 1
}

// LowQuorumHint is the advice for a write quorum of 1 where the default is higher.
const LowQuorumHint = "unless that is intended, remove write-quorum when all backends are in sync, and reload"
