// Package inventory lists the current objects of a storage without loading them one by one, which
// would read its disk in random order (rule N3).
//
// An [Inventory] reads the log once, in order, and checks each record against the storage's index.
// It then lists the index from memory. An entry that the log has not confirmed is loaded, so the
// list always shows what loads would return, even if the index is wrong.
package inventory

import (
	"context"
	"hash/crc32"
	"time"

	"github.com/zeoraid/raidstorage/storage"
)

// Taker is a storage that can take an inventory. It is a shortcut for [storage.RecordIterator] that
// [storage.Forwarder] hides, because a wrapper may change the records.
type Taker interface {
	// TakeInventory returns an inventory that has read nothing yet. then is the time to which
	// [Entry.Then] refers. If it is 0, the scan looks for flaws instead. The caller must close the inventory.
	TakeInventory(ctx context.Context, then storage.TID) (Inventory, error)
}

// Inventory is the state of one pass over a log. Scan and List must not be called concurrently.
type Inventory interface {
	// Scan reads the next part of the log. It skips what any iteration of the storage has read from
	// the start of the log since the inventory was taken, so that a verification needs only one pass.
	Scan(ctx context.Context, limit Limit) (Scanned, error)
	// List returns the next objects with oid ≥ from, in oid order, or none at the end. It includes
	// deleted objects. An object that changes meanwhile is listed in one of its states.
	List(ctx context.Context, from storage.OID, limit Limit) ([]Entry, error)
	// Close releases the inventory. It does not wait, and may be called during another call.
	Close()
}

// Limit ends a call once it has read that much or taken that long. A call always makes some progress.
type Limit struct {
	Bytes int64
	Time  time.Duration
}

// Scanned is the result of [Inventory.Scan], in bytes.
type Scanned struct {
	Read int64 // by this call
	Left int64 // 0 if the scan is complete
	// Flaws is set once the scan is complete.
	Flaws []Flaw `json:",omitempty"`
}

// Flaw is damage that changes what clients get, and that an iteration of the log does not show.
type Flaw struct {
	OID    storage.OID
	TID    storage.TID // 0 if it concerns the whole storage
	Reason string
}

// MaxFlaws is the most records whose flaws a scan reports.
const MaxFlaws = 100

// MaxListed is the most entries that one call of [Inventory.List] returns.
const MaxListed = 1 << 13

// Entry describes the current record of an object.
type Entry struct {
	OID     storage.OID
	TID     storage.TID
	Sum     uint32 // of the data; see [Checksum]
	Read    uint32 // the bytes of data that were read to list it
	Deleted bool
	Scanned bool // the record is the last one of its object in the log, and was not loaded
	Then    Presence
}

// Presence states whether an object existed at some time.
type Presence uint8

// The values of Presence are part of the protocol between hosts.
const (
	Unknown Presence = iota
	Absent
	Present
)

// Checksum is the running CRC-32C of a record's data. The zero value is that of no data.
type Checksum uint32

// Sums is the number of different results of [Checksum.Sum]. They are short, because an inventory holds
// one for each object. They only have to show that a load returns a record of the log, whose contents a
// verification compares by a full hash.
const Sums = 1<<23 - 15 // a prime

// Add continues the checksum.
func (c Checksum) Add(data []byte) Checksum {
	return Checksum(crc32.Update(uint32(c), crc32.MakeTable(crc32.Castagnoli), data)) // the table is built only once
}

// Sum returns the value for [Entry.Sum]. Its computation is part of the protocol between hosts.
func (c Checksum) Sum() uint32 { return uint32(c) % Sums }

// Loaded returns the entry of a record that was loaded.
func Loaded(r storage.Record) Entry {
	return Entry{
		OID:     r.OID,
		TID:     r.TID,
		Sum:     Checksum(0).Add(r.Data).Sum(),
		Read:    uint32(min(int64(len(r.Data)), 1<<32-1)),
		Deleted: r.Data == nil,
	}
}
