package roster

import (
	"github.com/zeoraid/raidstorage/internal/disk/placement"
	"github.com/zeoraid/raidstorage/storage"
)

// Entry is what a mirror remembers about a backend across restarts. It lasts as long as the backend
// is configured, and follows it through a change of name. The zero value describes no member.
//
// Only two other things name backends: the list of damaged places (package damage), which a scrub can make again,
// and the history of Config.Force, which must outlast them so that a forgotten flag never applies twice.
type Entry struct {
	Name     string
	Identity string // of its storage; empty if the configuration has none
	Role     Role

	// InSync means that it holds every acknowledged transaction. Only a full backend can be in sync.
	InSync bool
	// Disabled means that an operator has taken it out of service.
	Disabled bool

	// Reasons to compare more than the end of its log. They end when it joins the in-sync set.
	New     bool // no resync has compared it yet
	Damaged bool // a verification has found damage
	// MissedRewrite means that the backend was out of sync when the mirror accepted a log that another program had
	// rewritten. Its log may differ from the mirror's anywhere, even if both end alike (rule S15).
	MissedRewrite bool

	// Unpacked means that its old revisions and garbage may differ from the others', because it missed
	// the last pack, or because that failed or was interrupted.
	Unpacked bool

	Log
	Provenance
	Surroundings
}

// Role holds the role that a backend is configured with, and the one that it has. They differ after a
// promotion, a demotion or the activation of a spare.
type Role struct{ Configured, Actual storage.Role }

// Log is what is known about the log of a backend outside the in-sync set. It decides what happens if the
// backend returns with a log that differs from the mirror's. It is forgotten when the backend joins, or gets
// another storage.
type Log struct {
	// Held is an acknowledged transaction that it had when it left, or nil. A storage that holds it is a
	// replica of this database. For one that lacks it, a start does not trust Left.
	Held *Landmark
	// Reached is a lower bound of its end. A log that ends earlier was restored from a backup, and the
	// resync that overwrites it raises a warning.
	Reached storage.TID
	// Tail is the range that may have been in flight when it left. None of those transactions was
	// acknowledged, so a resync truncates them without an operator.
	Tail Tail
	// Left is an upper bound of its end, which a resync raises before it copies. Later transactions that
	// only this backend holds came from another writer, and prevent a start. It is valid only with HasLeft.
	Left    storage.TID
	HasLeft bool

	// Told raises that upper bound to the end of a divergence that has been reported. The mirror then
	// starts, but only an operator can have the extra transactions truncated.
	Told storage.TID
	// Overruled raises it too, for the transactions that a forced start has discarded. A resync may
	// truncate them.
	Overruled storage.TID
}

// Provenance records where the data of a backend came from, and whether that was checked. It is forgotten when the
// backend gets another storage. "Doubts about a backend's data" in docs/develop/internals.md lists what sets and clears each field.
type Provenance struct {
	// MayHaveOldBlobs means that the mirror's files were replaced, as by a restore, and that the blobs of this backend could
	// not be compared with the new ones. It serves with a warning, and is the last choice as a source of a resync (rule S16).
	MayHaveOldBlobs bool
	// HasCurrentBlobs means that a resync has found no blobs from before that replacement on the backend, which has not joined
	// yet. Its log is still too short to show that, so without this flag the next attempt might set MayHaveOldBlobs.
	HasCurrentBlobs bool
	// ExpectedImport means that the mirror can explain why the backend reports sumkeeper.Coverage.UncomparedImport: it accepted the
	// data in that state, as after a move from ZEO, or copied it there. A forced start otherwise concludes from that report
	// that a person has replaced the files.
	ExpectedImport bool
	// UnconfirmedCopy means that the backend was filled with bytes that had no sums, and that were read only once, or with
	// data in which the backends differ. Either may be wrong, so the backend decides no vote in a verification (rule V19).
	UnconfirmedCopy bool
}

// Surroundings describes the place of a backend. It outlasts a replacement of the storage, because the
// new one may lie on the same missing disk, or be the same files under another path.
type Surroundings struct {
	// BlobPlace is the location in which it last had all its blobs, or [PartialBlobs], or empty (rule S12).
	BlobPlace string
	// Placement holds its mount points and the restore that lay beside it, as of when it was last in sync
	// or recovered. If they have changed, only an operator can have it filled (rules O4, O10).
	Placement placement.State
	// Overwritten is the end of an older state that a resync has overwritten, until an operator
	// acknowledges that (rule O9).
	Overwritten storage.TID
}

// PartialBlobs is the BlobPlace of a backend that is in sync although it lacks blobs, because it was forced
// or there was no better one. No directory has this id, so its blobs are restored once another backend has
// them, even if the old disk returns. A scrub that misses no blob ends this state.
const PartialBlobs = "some blobs are elsewhere"

// Landmark is the fingerprint of a transaction. It is convertible to raidstorage.Landmark, and is never
// modified.
type Landmark struct {
	TID    storage.TID
	Digest string
	OIDs   []storage.OID
	Before storage.TID
}

// Tail is a range of tids. It is convertible to raidstorage.Tail.
type Tail struct{ After, Through storage.TID }

// IsFull reports whether the backend has the role of a synchronous replica.
func (e Entry) IsFull() bool { return e.Role.Actual == storage.RoleFull }

// IsReplacedBy reports whether identity shows another storage than the recorded one.
func (e Entry) IsReplacedBy(identity string) bool {
	return e.Identity != "" && identity != "" && e.Identity != identity
}

// LacksBlobs reports whether found is not the location in which the backend had all its blobs. If none is
// recorded, a location that is already in use is trusted.
func (e Entry) LacksBlobs(found storage.BlobPlace) bool {
	missedBlobs := e.BlobPlace == "" && found.Missed
	hasMoved := e.BlobPlace != "" && e.BlobPlace != found.ID
	return found.ID != "" && (missedBlobs || hasMoved)
}

// Joined is what a resync has established about a backend.
type Joined struct {
	Unpacked  bool   // it still has old revisions or garbage that the others lack
	BlobPlace string // where it now has all blobs
}

// Join puts a backend that a resync has made equal to the others into the in-sync set.
func (e *Entry) Join(j Joined) {
	e.InSync, e.Disabled, e.Damaged = true, false, false
	e.Unpacked, e.BlobPlace = j.Unpacked, j.BlobPlace
	e.Settle()
}

// Settle forgets what applies only outside the in-sync set, if the backend is in it.
func (e *Entry) Settle() {
	if e.InSync {
		e.Log = Log{}
		e.New = false
		e.MissedRewrite = false
		e.HasCurrentBlobs = false
	}
}

// Departure is the state of the mirror's log at the moment when a backend leaves the in-sync set.
type Departure struct {
	Acknowledged storage.TID // the last transaction that every in-sync backend is known to have held
	Checkpoint   *Landmark   // an acknowledged transaction that identifies the database, or nil
	Allocated    storage.TID // a commit up to this tid may have reached the backend without being acknowledged
	// Differs means that the backend's log was found to differ from the mirror's. It may then be another
	// storage, and its extra transactions may be foreign.
	Differs bool
}

// Leave takes a backend out of the in-sync set, and records the bounds of its log.
func (e *Entry) Leave(d Departure) {
	e.InSync = false
	e.Reached = d.Acknowledged
	e.Left, e.HasLeft = d.Allocated, true
	if d.Differs {
		return
	}
	e.Tail = Tail{After: d.Acknowledged, Through: d.Allocated}
	if d.Checkpoint != nil {
		e.Tail.After = max(e.Tail.After, d.Checkpoint.TID)
	}
	if e.Held == nil {
		e.Held = d.Checkpoint
	}
}

// RaiseLeft records that the mirror accounts for the log up to end.
func (e *Entry) RaiseLeft(end storage.TID) { e.Left, e.HasLeft = max(e.Left, end), true }

// MarkMayBeForeign records that the log up to end may be foreign, and that this has been reported.
func (e *Entry) MarkMayBeForeign(end storage.TID) { e.Left, e.HasLeft, e.Told = 0, true, end }

// Overwrite records that a resync is about to overwrite an older state, which ends at end.
func (e *Entry) Overwrite(end storage.TID) {
	e.Overwritten = end
	e.Reached = 0 // or an interrupted copy would look like another restore
}

// Replace starts over with another storage, which is not disabled. MissedRewrite and Unpacked stay, because the
// storage may be the same files under another path. For the role, see [Entry.ActualRole].
func (e *Entry) Replace() {
	*e = Entry{Name: e.Name, Identity: e.Identity, Role: e.Role, New: true,
		MissedRewrite: e.MissedRewrite, Unpacked: e.Unpacked, Surroundings: e.Surroundings}
}

// ActualRole returns the role that a backend has when it is configured with the given one. That is the recorded
// role, unless the configuration has changed, which is a newer decision of the operator. Another storage also ends
// a demotion, which was about the old one.
func (e Entry) ActualRole(configured storage.Role, isReplaced bool) storage.Role {
	if e.Role.Configured != configured || isReplaced && configured == storage.RoleFull {
		return configured
	}
	return e.Role.Actual
}
