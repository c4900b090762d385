// Package fdlimit keeps clients from using up the file descriptors of the process, so that
// the storages and the admin API can still open files and accept connections.
//
// The top quarter of the open-file limit (at least 32 descriptors, at most 1024) is a reserve.
// The system always hands out the lowest free descriptor, so its number shows how many are in
// use, whichever part of the process holds them. Each [Use] may go a fixed distance into the
// reserve; the storages may use all of it.
package fdlimit

import (
	"fmt"
	"math"
)

// Use is a purpose for a descriptor. Its value is the part of the reserve that it may take,
// in eighths.
type Use int

// The uses, in the order in which they are refused.
const (
	Connection Use = 0 // a client's connection
	Refusal    Use = 1 // a connection that stays open only to be sent an error
	ClientFile Use = 4 // a blob or spool file that stays open at a client's pace
)

func reserve(limit int) int { return min(max(limit/4, 32), limit/2, 1024) }

// Check returns an error if one more descriptor for use would cut too far into the reserve.
func Check(use Use) error {
	limit, ok := openFileLimit()
	if !ok || lowestFree() < limit-reserve(limit)*int(8-use)/8 {
		return nil
	}
	return fmt.Errorf("the server is near its limit of %d open files (ulimit -n, LimitNOFILE)", limit)
}

// Concurrency limits the further files that a step opens to work concurrently. The result is a small part of the reserve,
// because several steps of each backend can overlap. It is 32 from a limit of 4096, unless fewer are wanted.
func Concurrency(wanted int) int {
	limit, ok := openFileLimit()
	if !ok {
		return wanted
	}
	return min(wanted, reserve(limit)/32)
}

// AdminConnections returns how many connections to the admin API fit into the reserve, next
// to the files of clients and storages.
func AdminConnections() int {
	limit, ok := openFileLimit()
	if !ok || limit >= 1<<14 {
		return math.MaxInt
	}
	return max(reserve(limit)/4, 1)
}

// PeerHandshakes is like [AdminConnections], for connections to the cluster port that have not
// completed their handshake.
func PeerHandshakes() int { return max(AdminConnections()/2, 8) }
