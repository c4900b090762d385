package usage

import (
	"time"

	"github.com/zeoraid/raidstorage/internal/inspect/objgraph"
)

// Limits of a Report.
const (
	maxRows = 20  // of users, paths, transactions and objects
	maxDays = 366 // of Report.Days
	maxText = 200 // bytes of a user, a description or a key
)

// Report describes what occupies the space of a database. Sizes are those in a FileStorage, with the
// headers of records. Oids and tids are 16 hex digits.
type Report struct {
	Through       string    `json:"through"`                  // the last transaction that the report covers
	PackedThrough string    `json:"packed_through,omitempty"` // up to here, growth covers only what packs have kept
	Since         string    `json:"since,omitempty"`          // see Options.Since
	Started       time.Time `json:"started"`
	Ended         time.Time `json:"ended"`
	Transactions  int64     `json:"transactions"`
	Records       int64     `json:"records"`
	Bytes         int64     `json:"bytes"`          // the size of the log
	MetadataBytes int64     `json:"metadata_bytes"` // the part of Bytes that is not in records
	BlobsMeasured bool      `json:"blobs_measured"` // false if there are blobs whose sizes were not determined
	MissingBlobs  int64     `json:"missing_blobs"`  // blob records without a file

	Total   Class   `json:"total"`
	Classes []Class `json:"classes"` // largest first; beyond 100 they are summed up as "(other)"

	Days  []Growth `json:"days"`  // by date in UTC, oldest first
	Users []Growth `json:"users"` // largest first
	Paths []Growth `json:"paths"` // by the first line of the description, largest first

	LargestTransactions []Transaction `json:"largest_transactions"`
	LargestObjects      []Object      `json:"largest_objects"`

	Packs      []Pack     `json:"packs"` // without history, and then with Options.Days if that is set
	References References `json:"references"`
	// IgnoresOtherDatabases is true if the database refers to others, whose references to it are unknown.
	IgnoresOtherDatabases bool `json:"ignores_other_databases,omitempty"`
}

// Class is the space that the objects of one class occupy. Garbage is the current revisions of the
// objects that a pack without history would remove, and live data those of all other objects.
type Class struct {
	Class            string `json:"class"`
	Objects          int64  `json:"objects"` // live objects
	LiveBytes        int64  `json:"live_bytes"`
	OldRevisions     int64  `json:"old_revisions"`
	OldBytes         int64  `json:"old_bytes"`
	GarbageObjects   int64  `json:"garbage_objects"`
	GarbageBytes     int64  `json:"garbage_bytes"`
	LiveBlobBytes    int64  `json:"live_blob_bytes"`
	OldBlobBytes     int64  `json:"old_blob_bytes"`
	GarbageBlobBytes int64  `json:"garbage_blob_bytes"`
}

// BlobBytes returns the size of all blobs of the class.
func (c Class) BlobBytes() int64 { return c.LiveBlobBytes + c.OldBlobBytes + c.GarbageBlobBytes }

// TotalBytes returns the size of all records and blobs of the class.
func (c Class) TotalBytes() int64 { return c.LiveBytes + c.OldBytes + c.GarbageBytes + c.BlobBytes() }

// Add adds the figures of other to c.
func (c *Class) Add(other Class) {
	c.Objects += other.Objects
	c.LiveBytes += other.LiveBytes
	c.OldRevisions += other.OldRevisions
	c.OldBytes += other.OldBytes
	c.GarbageObjects += other.GarbageObjects
	c.GarbageBytes += other.GarbageBytes
	c.LiveBlobBytes += other.LiveBlobBytes
	c.OldBlobBytes += other.OldBlobBytes
	c.GarbageBlobBytes += other.GarbageBlobBytes
}

// Growth is what the transactions of one day, user or path have added.
type Growth struct {
	Name         string `json:"name"`
	Transactions int64  `json:"transactions"`
	Bytes        int64  `json:"bytes"`
	BlobBytes    int64  `json:"blob_bytes"`
	// Approximate is true if the figures are lower bounds, because there were too many names to
	// track this one from the start.
	Approximate bool `json:"approximate,omitempty"`
}

// Transaction is one of the largest transactions.
type Transaction struct {
	TID         string    `json:"tid"`
	Time        time.Time `json:"time"`
	User        string    `json:"user"`
	Description string    `json:"description"`
	Records     int64     `json:"records"`
	Bytes       int64     `json:"bytes"`
	BlobBytes   int64     `json:"blob_bytes"`
}

// Object is one of the objects with the largest current revisions.
type Object struct {
	OID       string `json:"oid"`
	Class     string `json:"class"`
	Bytes     int64  `json:"bytes"`
	BlobBytes int64  `json:"blob_bytes"`
	Garbage   bool   `json:"garbage"`
	Path      string `json:"path"` // the names along a shortest path from the root; may be empty
}

// Pack is an estimate of what a pack would free.
type Pack struct {
	Days      int   `json:"days"` // of history that the pack keeps
	Bytes     int64 `json:"bytes"`
	BlobBytes int64 `json:"blob_bytes"`
	Objects   int64 `json:"objects"` // garbage that the pack removes
	// GC is false if a pack would collect no garbage. The figures are then those of a pack without
	// garbage collection. Unless Reason is set, the root object is missing or a record cannot be parsed.
	GC      bool   `json:"gc"`
	Reason  string `json:"reason,omitempty"`
	Refused bool   `json:"refused,omitempty"` // only a pack without garbage collection would run
	// Kept counts the objects that stay only because another storage refers to them, by that storage.
	Kept map[string]int64 `json:"kept,omitempty"`
	// Advice says why more garbage may stay than other storages use, and gives the remedy.
	Advice string `json:"advice,omitempty"`
}

// References describes the broken references of the reachable objects.
type References struct {
	Dangling int64      `json:"dangling"` // references to objects that do not exist
	Listed   []Dangling `json:"listed"`   // the 100 of them that are nearest to the root
	// Unreadable counts the objects whose references cannot be parsed, and so were not followed.
	Unreadable      int64  `json:"unreadable"`
	FirstUnreadable string `json:"first_unreadable,omitempty"`
	// Error is the reason why not all references could be checked.
	Error string `json:"error,omitempty"`
	// Unresolved counts the cross-database references whose object no other storage has, and whose
	// database is neither declared nor the name of a storage. They dangle unless that database is on another server.
	Unresolved       int64      `json:"unresolved,omitempty"`
	ListedUnresolved []Dangling `json:"listed_unresolved,omitempty"` // the first 100 of them
}

// Dangling is a reference to an object that does not exist. Following it raises POSKeyError.
type Dangling struct {
	OID       string `json:"oid"` // the missing object
	From      string `json:"from"`
	FromClass string `json:"from_class"`
	Database  string `json:"database,omitempty"` // the name in a cross-database reference
}

// ReferencesOf returns the JSON form of r.
func ReferencesOf(r objgraph.References) References {
	out := References{Dangling: r.Dangling, Listed: []Dangling{}, Unreadable: r.Unreadable, Unresolved: r.Unresolved}
	if r.Unreadable > 0 {
		out.FirstUnreadable = r.FirstUnreadable.String()
	}
	for _, d := range r.Listed {
		out.Listed = append(out.Listed, danglingOf(d))
	}
	for _, d := range r.ListedUnresolved {
		out.ListedUnresolved = append(out.ListedUnresolved, danglingOf(d))
	}
	return out
}

func danglingOf(d objgraph.Dangling) Dangling {
	return Dangling{OID: d.OID.String(), From: d.From.String(), FromClass: d.FromClass, Database: d.Database}
}
