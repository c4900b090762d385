package verify

// The root package declares public counterparts of these types, because an alias would hide the documentation of their
// fields. It converts Progress, Difference and ArchiveReport as a whole, so their fields must be the same, in the same order.

import (
	"fmt"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/storage"
)

// VerifyPhase is a phase of a verification. It has the name of its public alias.
type VerifyPhase string

// The phases of a verification, in order.
const (
	PhaseLog     VerifyPhase = "log"
	PhaseObjects VerifyPhase = "objects"
)

// Progress holds the position and the counters of a verification.
type Progress struct {
	Phase        VerifyPhase
	TID          storage.TID // the last transaction compared
	Through      storage.TID // the last transaction to compare
	OID          storage.OID // the last object compared
	Transactions int64
	Objects      int64
	Bytes        int64
	Findings     int64
	Repaired     int64
	// Done estimates the fraction of the work that is done, and Left the time left. Each is 0 if unknown.
	Done float64
	Left storage.Duration
}

// Report is the result of a verification, and the state from which an interrupted one resumes.
type Report struct {
	Progress
	Started, Ended time.Time         // maintained by the caller
	Backends       []string          // the backends that were compared
	LeftOut        []string          // the backends that were not
	Listed         []Finding         // the first [Options.MaxFindings] findings
	Wrong          map[string]int64  // for each backend, the findings that show it to be wrong
	Degraded       []string          // the backends that were degraded
	Kept           string            // why wrong backends were not degraded
	Unread         map[string]string // for each backend that could not be read, the error
	LostBlobs      *BlobList         // the blobs that no in-sync backend has
	References     *References       // nil unless [Options.MaxObjects] is set
	Archives       ArchiveReport
}

// ArchiveReport is the part of a report that concerns the archives.
type ArchiveReport struct {
	Findings   int64             // the findings of the kind [ArchiveDiffers]
	Restorable int64             // the lost blobs that an archive has
	Unread     map[string]string // for each archive that could not be read, the first error
}

// FindingKind describes how a backend differs.
type FindingKind string

// The kinds of findings.
const (
	TransactionMissing FindingKind = "transaction missing"
	MetadataDiffers    FindingKind = "metadata differs"
	RecordMissing      FindingKind = "record missing"
	RecordDiffers      FindingKind = "record differs"
	BlobMissing        FindingKind = "blob missing"
	ObjectDiffers      FindingKind = "object differs"
	Unreadable         FindingKind = "cannot be read"
	Damaged            FindingKind = "checksum fails"
	ArchiveDiffers     FindingKind = "backup differs"
)

// Finding is one difference found on one backend.
type Finding struct {
	Difference
	archived bool // an archive has the lost blob
	unread   bool // the blob could not be read
}

// Difference is the part of a [Finding] that is reported.
type Difference struct {
	Backend  string
	Kind     FindingKind
	OID      storage.OID
	TID      storage.TID
	Detail   string
	File     string // the path of an auxiliary file
	Wrong    bool   // the other backends show that this backend is wrong
	Repaired bool
	Outvoted bool // another copy is known to be correct, but the backend stays in service
	Lost     bool // no in-sync backend has the blob
}

// Details that several findings share.
const (
	detailLost           = "no in-sync backend has the blob" // a prefix
	detailLostEverywhere = detailLost + ": it can only be restored from a backup"
	detailArchived       = detailLost + ", but backup "                                                 // a prefix
	detailOutvoted       = ": run verify with repair to fix this copy"                                  // a suffix
	detailCopyByHand     = ": this backend cannot be repaired in place, so copy the correct file to it" // a suffix
	detailChecksumWrong  = "checksums show that another copy is correct" + detailOutvoted
)

// Advice for the operator.
const (
	// KeepOldHint follows every advice to replace a storage.
	KeepOldHint = "; keep the old storage, which may hold the only copy of some data, including old revisions"

	repairFailedHint = "check its disk, then recover it, or replace it with an empty storage" + KeepOldHint
	rebuildIndexHint = "disable the backend, rebuild its index (for a file storage, remove the .index file, " +
		"which is rebuilt from the log; in a cluster, do so while the server on its host is stopped), and recover it"
)

// String describes the finding in one line.
func (f Finding) String() string {
	s := fmt.Sprintf("backend %s: %s: object %v, transaction %v", f.Backend, f.Kind, f.OID, f.TID)
	isFault := f.Kind == Damaged || f.Kind == Unreadable && !f.Wrong
	switch {
	case f.Backend == "":
		s = "state directory: " + string(f.Kind)
	case isFault && f.OID == 0 && f.TID == 0: // the detail names the file
		s = fmt.Sprintf("backend %s: %s", f.Backend, f.Kind)
	case isFault && f.OID == 0: // a checksum or a block belongs to no single object
		s = fmt.Sprintf("backend %s: %s: transaction %v", f.Backend, f.Kind, f.TID)
	}
	if f.Detail != "" {
		s += ": " + f.Detail
	}
	if f.Repaired && f.Kind != Damaged { // its detail says whether it was restored or only accepted
		s += " (repaired)"
	}
	if !f.Wrong && f.Kind != BlobMissing && !isFault && !f.Outvoted {
		s += " (correct copy unknown)"
	}
	return s
}

// markOutvoted keeps the backend of f in service, and appends the remedy.
func (f *Finding) markOutvoted(remedy string) {
	f.Wrong = false
	f.Outvoted = true
	f.Detail += remedy
}

// withDetail returns a copy of found in which every difference has the given detail, and none is outvoted.
func withDetail(found []Finding, detail string) []Finding {
	found = slices.Clone(found)
	for i := range found {
		if !found[i].unread {
			found[i].Detail, found[i].Outvoted = detail, false
		}
	}
	return found
}

// except returns a new slice of the elements of s for which drop returns false.
func except[T any](s []T, drop func(T) bool) []T { return slices.DeleteFunc(slices.Clone(s), drop) }
