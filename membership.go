package raidstorage

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/call/argcheck"
	"github.com/zeoraid/raidstorage/internal/disk/mounts"
	"github.com/zeoraid/raidstorage/internal/disk/placement"
	"github.com/zeoraid/raidstorage/internal/replica/generations"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/state/statedir"
	"github.com/zeoraid/raidstorage/internal/state/statekinds"
)

// Membership is the membership record, which lists the backends that are in sync. It refers
// to backends by their names in [Config.Backends].
//
// All entries of a backend are removed with the backend. Those that describe its log (Left, Told, Held, Tails,
// Reached and Overruled) are also removed when it rejoins InSync, or when its [Backend.Identity] changes.
type Membership struct {
	Epoch       uint64   `json:"epoch"`  // incremented by each update; 0 if there is no record yet
	Mirror      string   `json:"mirror"` // identifies the mirror; chosen at its first start
	Members     []string `json:"members"`
	InSync      []string `json:"in_sync"`
	Disabled    []string `json:"disabled,omitempty"`     // disabled by an operator
	Joining     string   `json:"joining,omitempty"`      // reserved for mirrors with several servers; currently never set
	PackHorizon TID      `json:"pack_horizon,omitempty"` // the latest pack time; transactions at or before it cannot be undone
	// Unpacked names the backends whose old revisions and garbage may differ from the rest,
	// because they missed the last pack, or because it failed or was interrupted.
	Unpacked []string `json:"unpacked,omitempty"`
	// Damaged names the backends on which a verification found damage. They are compared in
	// full before they rejoin the in-sync set.
	Damaged []string `json:"damaged,omitempty"`
	// New names the backends that no resync has compared yet. They are also compared in
	// full.
	New []string `json:"new,omitempty"`
	// Uncompared names the backends that were not in sync when the mirror accepted a log that
	// another program had rewritten. Their logs are compared in full too.
	Uncompared []string `json:"uncompared,omitempty"`
	// Generation changes whenever data may have changed under the same tids, as in a restore.
	Generation generations.Record `json:"generation,omitzero"`
	// Roles holds the roles of the backends whose actual or configured role is not
	// [RoleFull]. InSync contains only full backends.
	Roles map[string]MemberRole `json:"roles,omitempty"`
	// Identities holds the [Backend.Identity] of each backend that has one.
	Identities map[string]string `json:"identities,omitempty"`
	// BlobPlaces holds, for each backend that implements [storage.BlobsBeside], the location in
	// which it had all its blobs.
	BlobPlaces map[string]string `json:"blob_places,omitempty"`
	// Placements holds the mount points of each file backend, and the restore that lay beside it, as
	// of when it was last in sync or recovered. If a mount point is missing, or there is another
	// restore, only [Mirror.Recover] fills the backend.
	Placements map[string]placement.State `json:"placements,omitempty"`
	// Overwritten holds, for each backend on which a resync has overwritten an older state, the last
	// tid of that state, until an operator acknowledges it.
	Overwritten map[string]TID `json:"overwritten,omitempty"`
	// First and Last are fingerprints of transactions that every complete replica holds: the
	// first transaction of the log, and the last acknowledged transaction that was
	// checkpointed. A record written by an earlier version has neither, and the next start
	// adds them. They are never modified in place.
	First *Landmark `json:"first,omitempty"`
	Last  *Landmark `json:"last,omitempty"`
	// Left holds, for each backend outside the in-sync set, the tid up to which its log is
	// known. Later transactions that only this backend holds came from another writer. Left
	// does not apply to backends that follow asynchronously.
	Left map[string]TID `json:"left,omitempty"`
	// Told holds, for each diverged backend, the tid up to which the divergence has been
	// reported. A reported divergence does not prevent a start.
	Told map[string]TID `json:"told,omitempty"`
	// Held holds, for each backend that was complete when it left the in-sync set, the last
	// acknowledged transaction that was checkpointed by then. A storage that holds this
	// transaction is a replica of this database.
	Held map[string]*Landmark `json:"held,omitempty"`
	// Tails holds, for each backend that left the in-sync set, the range of unacknowledged
	// transactions that only this backend may hold.
	Tails map[string]Tail `json:"tails,omitempty"`
	// Reached is, for each backend that has left, the last acknowledged transaction that it
	// is known to have held. A log that ends before it was restored from a backup.
	Reached map[string]TID `json:"reached,omitempty"`
	// Forced is the sorted [Config.Force] of the last start, and Obeyed holds the values of
	// earlier starts. They ensure that the same names apply only once.
	Forced []string   `json:"forced,omitempty"`
	Obeyed [][]string `json:"obeyed,omitempty"`
	// Interim lowers the default quorums to one. A restore or a move into a cluster sets it, and it
	// is cleared when more backends are in sync than the default write quorum.
	Interim bool `json:"interim,omitempty"`
	// MovedAt is the epoch with which the record was moved into a cluster. The next update clears it.
	MovedAt uint64 `json:"moved_at,omitempty"`
	// Overruled holds, for each backend, the tid up to which an operator has discarded its
	// transactions with [Config.Force]. Up to that tid, a resync may truncate the
	// transactions that only this backend holds. It saves them next to the storage.
	Overruled map[string]TID `json:"overruled,omitempty"`
	// GivenUp is the range of tids that a forced start discarded: from the end of the chosen
	// log to the time of that start. A replica with a tid in this range holds a different
	// log. GivenUp is kept as long as the chosen log ends at the start of the range. Until
	// a day has passed, later starts keep the empty range at its end. It is never modified in place.
	GivenUp *Tail `json:"given_up,omitempty"`
	// Lock is set during a pack, which excludes resyncs, verifications and configuration
	// changes. It is never modified in place.
	Lock *RecordLock `json:"lock,omitempty"`
	// Unfinished describes a pack that determined its garbage but did not complete. The next
	// start repeats the pack. It is never modified in place.
	Unfinished *UnfinishedPack `json:"unfinished_pack,omitempty"`
	// LostBlobs lists the blobs that no backend has, or is nil if there are none. It is
	// never modified in place.
	LostBlobs *LostBlobs `json:"lost_blobs,omitempty"`
	Reason    string     `json:"reason"`
	Time      time.Time  `json:"time"`
}

// These parts of a [Membership] matter only to the mirror. A [Register] must preserve them, as their JSON encoding does.
type (
	// Generation identifies a period in which equal tids mean equal data.
	Generation = generations.Record
	// Placement describes the surroundings of a file backend.
	Placement = placement.State
	// PlacementOrigin is one of the directories in a [Placement].
	PlacementOrigin = mounts.Origin
	// PlacementRestore describes the traces of a restore in a [Placement].
	PlacementRestore = placement.Restore
)

// Landmark is the fingerprint of a transaction that every complete replica holds.
type Landmark struct {
	TID TID `json:"tid"`
	// Digest is a digest of the oids and data of the transaction's records, excluding blobs.
	Digest string `json:"digest"`
	// OIDs lists the lowest few oids that the transaction wrote.
	OIDs []OID `json:"oids,omitempty"`
	// Before is the preceding transaction in the log, or 0 if it is unknown.
	Before TID `json:"before,omitempty"`
}

// Tail is a range of tids that this mirror allocated to transactions. After is the last
// acknowledged tid, and Through is the last allocated tid.
type Tail struct {
	After   TID `json:"after"`
	Through TID `json:"through"`
}

// UnfinishedPack holds the options needed to repeat an interrupted pack.
type UnfinishedPack struct {
	Through TID  `json:"through"`
	GC      bool `json:"gc"`
}

// RecordLock identifies the server that is packing. A mirror's only server removes a lock
// left by a crashed predecessor.
type RecordLock struct {
	Holder string    `json:"holder"`
	Reason string    `json:"reason"`
	Since  time.Time `json:"since"`
}

// Marks are the high-water marks of the ids that a mirror may have allocated. No tid or oid
// up to a mark is ever allocated again.
type Marks struct {
	TID TID `json:"tid"`
	OID OID `json:"oid"`
}

// Register is a membership store: it holds the [Membership] record, which is updated by
// compare-and-swap, and the high-water [Marks]. A mirror with one server keeps them in
// files, and a mirror with several servers uses a service such as etcd.
//
// An implementation must be linearizable and safe for concurrent use, and must make each
// write durable before it returns. All methods must honor their context, to which the mirror
// adds a deadline.
type Register interface {
	// Load returns the stored record, or the zero Membership if there is none.
	Load(ctx context.Context) (Membership, error)

	// CompareAndSet stores next if the epoch of the stored record is next.Epoch-1. Otherwise
	// it stores nothing and returns an [*EpochError]. After any other error, next may have
	// been stored or may still be stored later, so the mirror raises the epoch before it
	// continues.
	CompareAndSet(ctx context.Context, next Membership) error

	// Reserve reserves a range of ids. For each mark, it takes the greater of the stored
	// mark and floor, returns that value in from, and stores the value plus step. The ids
	// above from, up to and including the new mark, belong exclusively to the caller.
	Reserve(ctx context.Context, floor, step Marks) (from Marks, err error)
}

// Note is a checkpoint: a [Landmark] saved between two updates of the membership record. It
// is valid only while the record's epoch equals Epoch.
type Note struct {
	Epoch uint64   `json:"epoch"`
	Last  Landmark `json:"last"`
	// End is the last transaction of the log. It is set only after a clean shutdown, with no
	// transaction in flight.
	End TID `json:"end,omitempty"`
	// Unused holds the tids that were reserved but not allocated. It is valid only together with End.
	Unused Tail `json:"unused,omitzero"`
}

// Noter is a [Register] that can store a checkpoint without updating the membership record.
// Its methods may be called concurrently with each other and with the methods of Register.
type Noter interface {
	// Note replaces the stored checkpoint with n. It must not store n once ctx is done,
	// because a later checkpoint may already have been stored.
	Note(ctx context.Context, n Note) error
	// Noted returns the last stored checkpoint, or the zero Note if there is none.
	Noted(ctx context.Context) (Note, error)
}

// Termed is a fenced membership store: a [Register] that is valid for one leadership term of
// a mirror with several servers.
type Termed interface {
	// Term returns the number of the term. Later terms have higher numbers.
	Term() uint64
}

func termOf(r Register) (t Termed, ok bool) {
	t, ok = r.(Termed)
	return t, ok
}

// Notebook is a [Register] that also stores auxiliary metadata as named JSON values, called
// notes. A mirror uses notes for nonessential state, such as the progress of a background
// verification.
type Notebook interface {
	// WriteNote stores note under name, replacing any previous value. The name must consist
	// of lowercase letters.
	WriteNote(ctx context.Context, name string, note json.RawMessage) error
	// ReadNote returns the value last stored under name, or nil if there is none.
	ReadNote(ctx context.Context, name string) (json.RawMessage, error)
}

// Notebook serves the background jobs of the zeoraid server. It returns the mirror's membership
// store, and reports whether that can hold notes. The store is usable until the mirror is closed.
func (m *Mirror) Notebook() (Notebook, bool) {
	book, ok := m.ledger.register.(Notebook)
	return book, ok
}

// Reserve does the arithmetic for implementations of [Register.Reserve]. It returns that
// method's result, and the marks to store in place of m.
func (m Marks) Reserve(floor, step Marks) (from, raised Marks) {
	if m.TID > MaxGivenTID { // set by a tid that is now invalid; floor is later than every valid one
		m.TID = 0
	}
	if m.OID > MaxGivenOID {
		m.OID = 0
	}
	from = Marks{TID: max(m.TID, floor.TID), OID: max(m.OID, floor.OID)}
	return from, Marks{TID: from.TID + step.TID, OID: from.OID + step.OID}
}

// MemoryRegister is an in-memory [Register] for tests and temporary mirrors. The zero value
// is ready to use.
type MemoryRegister struct {
	mu     sync.Mutex // guards the fields below
	record Membership
	marks  Marks
	note   Note
	notes  map[string]json.RawMessage
}

var (
	_ Register = (*MemoryRegister)(nil)
	_ Noter    = (*MemoryRegister)(nil)
	_ Notebook = (*MemoryRegister)(nil)
)

// WriteNote implements [Notebook].
func (r *MemoryRegister) WriteNote(ctx context.Context, name string, note json.RawMessage) error {
	if err := cmp.Or(argcheck.NoteName(name), ctx.Err()); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.notes == nil {
		r.notes = make(map[string]json.RawMessage)
	}
	r.notes[name] = slices.Clone(note)
	return nil
}

// ReadNote implements [Notebook].
func (r *MemoryRegister) ReadNote(ctx context.Context, name string) (json.RawMessage, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.notes[name]), ctx.Err()
}

// Note implements [Noter].
func (r *MemoryRegister) Note(ctx context.Context, n Note) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err := ctx.Err(); err != nil {
		return err
	}
	r.note = n
	return nil
}

// Noted implements [Noter].
func (r *MemoryRegister) Noted(ctx context.Context) (Note, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.note, ctx.Err()
}

// Load implements [Register].
func (r *MemoryRegister) Load(ctx context.Context) (Membership, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.record, ctx.Err()
}

// CompareAndSet implements [Register].
func (r *MemoryRegister) CompareAndSet(ctx context.Context, next Membership) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.record.Epoch != next.Epoch-1 {
		return &EpochError{Want: next.Epoch - 1, Have: r.record.Epoch}
	}
	r.record = next
	return nil
}

// Reserve implements [Register].
func (r *MemoryRegister) Reserve(ctx context.Context, floor, step Marks) (Marks, error) {
	if err := ctx.Err(); err != nil {
		return Marks{}, err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	from, raised := r.marks.Reserve(floor, step)
	r.marks = raised
	return from, nil
}

// FileRegister is a [Register] that keeps membership.json, marks.json and acknowledged.json
// in a directory. Each file is human-readable, has a checksum, and is replaced atomically,
// with an fsync of the file and the directory. A lock file excludes other processes, so a
// FileRegister serves a mirror with one server. A new directory and lock file are accessible
// only to their owner. Other new files get the mode of the lock file, and existing ones keep theirs.
type FileRegister struct {
	dir   string
	files *statedir.Dir
}

var (
	_ Register = (*FileRegister)(nil)
	_ Noter    = (*FileRegister)(nil)
	_ Notebook = (*FileRegister)(nil)
)

// OpenFileRegister opens the membership store in dir, and creates dir if it is missing. It
// returns an [*InvalidError] if another process has the store open.
func OpenFileRegister(dir string) (*FileRegister, error) {
	files, err := statedir.Open(dir)
	if err != nil {
		return nil, err
	}
	return &FileRegister{dir, files}, nil
}

// Close releases the lock on the directory. The FileRegister must not be used afterwards. If the disk
// hangs, Close returns an error after a few seconds, and the directory stays locked until the last
// write has ended.
func (r *FileRegister) Close() (err error) { return r.files.Close() }

// Load implements [Register].
func (r *FileRegister) Load(ctx context.Context) (Membership, error) {
	return statedir.Load[Membership](ctx, r.files, statekinds.RecordFile)
}

// CompareAndSet implements [Register].
func (r *FileRegister) CompareAndSet(ctx context.Context, next Membership) error {
	_, err := statedir.Update(ctx, r.files, statekinds.RecordFile, func(have Membership) (Membership, error) {
		if have.Epoch != next.Epoch-1 {
			return have, &EpochError{Want: next.Epoch - 1, Have: have.Epoch}
		}
		return next, nil
	})
	return err
}

// Reserve implements [Register].
func (r *FileRegister) Reserve(ctx context.Context, floor, step Marks) (from Marks, err error) {
	before, err := statedir.Update(ctx, r.files, statekinds.MarksFile, func(have Marks) (Marks, error) {
		_, raised := have.Reserve(floor, step)
		return raised, nil
	})
	if err != nil {
		return Marks{}, err
	}
	from, _ = before.Reserve(floor, step)
	return from, nil
}

// marks returns the stored marks, without writing.
func (r *FileRegister) marks(ctx context.Context) (Marks, error) {
	have, err := statedir.Load[Marks](ctx, r.files, statekinds.MarksFile)
	from, _ := have.Reserve(Marks{}, Marks{})
	return from, err
}

// Note implements [Noter].
func (r *FileRegister) Note(ctx context.Context, n Note) error {
	return r.files.Store(ctx, statekinds.CheckpointFile, n)
}

// Noted implements [Noter].
func (r *FileRegister) Noted(ctx context.Context) (Note, error) {
	return statedir.Load[Note](ctx, r.files, statekinds.CheckpointFile)
}

// WriteNote implements [Notebook]. Each note is stored in its own file, NAME.json.
func (r *FileRegister) WriteNote(ctx context.Context, name string, note json.RawMessage) error {
	file, err := notebookFile(name)
	if err != nil {
		return err
	}
	return r.files.Store(ctx, file, slices.Clone(note))
}

// ReadNote implements [Notebook].
func (r *FileRegister) ReadNote(ctx context.Context, name string) (note json.RawMessage, err error) {
	file, err := notebookFile(name)
	if err != nil {
		return nil, err
	}
	return statedir.Load[json.RawMessage](ctx, r.files, file)
}

// notebookFile returns the file name for a note. It must not be one of the store's own files.
func notebookFile(name string) (string, error) {
	file := statekinds.NoteFile(name)
	if err := argcheck.NoteName(name); err != nil {
		return "", err
	}
	if slices.Contains([]string{statekinds.RecordFile, statekinds.MarksFile, statekinds.CheckpointFile}, file) {
		return "", &InvalidError{Op: "note " + name, Reason: "name is reserved for another file in the state directory"}
	}
	return file, nil
}

// checkFiles verifies the files of the state directory.
func (r *FileRegister) checkFiles(ctx context.Context, timeout time.Duration, report func(heal.Fault)) error {
	return r.files.Check(ctx, timeout, report)
}
