package inventory

import (
	"context"

	"github.com/zeoraid/raidstorage/storage"
)

// PackScanner is an inventory that makes the first pass of a pack in advance, and sums the records that it passes.
// Equal sums spare the pack a comparison of the objects. Sums that differ are no evidence: the objects decide.
type PackScanner interface {
	// ScanForPack reads the whole log. Until the inventory is closed, a pack to req.Through skips its own first pass.
	ScanForPack(ctx context.Context, req PackScanRequest) (LogSum, error)
}

// ScanForPack calls that method of v. It returns no sum if v is no PackScanner.
func ScanForPack(ctx context.Context, v Inventory, req PackScanRequest) (LogSum, error) {
	if scanner, ok := v.(PackScanner); ok {
		return scanner.ScanForPack(ctx, req)
	}
	return LogSum{}, nil
}

// PackScanRequest describes a pack. Its field names are part of the protocol between hosts.
type PackScanRequest struct {
	Through        storage.TID // the pack time
	Last           storage.TID // the last transaction to sum
	BytesPerSecond int64       // 0 means no limit
}

// LogSum identifies the records of a log, in any order. Its field names and its computation are part of the protocol
// between hosts. The zero value stands for a log that was not summed, such as a damaged one.
type LogSum struct {
	Records, Hash uint64
}

// Add adds a record. size is the length of its data: 0 for a deletion, and -1 if it points to earlier data.
func (s *LogSum) Add(oid storage.OID, tid storage.TID, size int64, data Checksum) {
	s.Records++
	s.Hash += mix(mix(mix(uint64(oid))^uint64(tid)) ^ uint64(size)<<32 ^ uint64(data))
}

// mix is a bijection in which each bit affects all others. The constants are those of SplitMix64.
func mix(x uint64) uint64 {
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}
