// Package generations lets a backup and a restore tell whether equal tids of a mirror still mean equal data (rule S16).
// The top-level generation.go decides when a generation begins.
package generations

import "github.com/zeoraid/raidstorage/storage"

// Generation identifies a period in which equal tids mean equal data. A restore begins a new one, and so does the
// acceptance of a log that another program has rewritten. The zero value is that of a mirror that has had neither
// since its upgrade from version 0.7.
type Generation struct {
	ID string // random
	// Blobs is the ID of the latest generation whose data came from foreign files. While it stays the same, a revision's
	// blob has the same contents.
	Blobs string
}

// Reporter is the service of a mirror that reports its generation. It does not block, and its result can change
// while the mirror is open.
type Reporter interface {
	Generation() Generation
}

// Record is what the membership record stores of a generation.
type Record struct {
	ID    string `json:"id,omitempty"`
	Blobs string `json:"blobs,omitempty"`
	// Replaced is where the log ended when its files were last replaced, and Foreign when foreign files replaced them. A
	// backend that shares no later transaction may still have the blobs from before.
	Replaced storage.TID `json:"replaced,omitempty"`
	Foreign  storage.TID `json:"foreign,omitempty"`
	// Summed means that the last start had a backend that keeps sums, so that an upgrade cannot explain their absence.
	Summed bool `json:"summed,omitempty"`

	// Each list names the backends that have one flag of roster.Provenance, which explains it. Programs reach these fields
	// through raidstorage.Membership, so they keep their released names.
	Unverified  []string `json:"unverified,omitempty"`  // MayHaveOldBlobs
	Matched     []string `json:"matched,omitempty"`     // HasCurrentBlobs
	Imported    []string `json:"imported,omitempty"`    // ExpectedImport
	Unconfirmed []string `json:"unconfirmed,omitempty"` // UnconfirmedCopy
}
