package raidstorage

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/pausetimer"
	"github.com/zeoraid/raidstorage/internal/disk/placement"
	"github.com/zeoraid/raidstorage/internal/mirror/health"
)

// The membership record lists the backends that hold every acknowledged transaction. Apart from the
// backends, it is the mirror's only persistent state. It is written before anything relies on it: a
// backend leaves the record before a commit continues without it, and enters the record before a
// read or a quorum counts on it.
//
// Only the ledger updates the record:
//
//  1. Holding the commit slot, derive the next record from the current one (Membership.next).
//  2. Store it by compare-and-swap on the epoch (ledger.set).
//  3. Once the store has confirmed it, publish it and update the backends' states.
//
// Invariants (rules P1 and M1-M5): InSync is never empty. Every update increments Epoch, is
// conditional on the epoch under which it was decided, and states its reason. A backend enters
// InSync only through a recovery.
//
// Crash points: an update that was not confirmed may have been stored, or may still be stored later
// (rule M4). Before the next commit, resolve or the next startup bumps the epoch, which fences that
// update off.

// Membership is the membership record, which lists the backends that are in sync. It refers
// to backends by their names in [Config.Backends].
//
// Seven fields decide what happens to a backend that returns with a log that differs from the
// mirror's. Four describe its log. They are recorded when it leaves InSync:
//
//   - Held identifies the replica. If the storage lacks that transaction, a start does not trust Left.
//   - Reached is a lower bound. A log that ends earlier was restored from a backup, and the resync
//     that overwrites it raises a warning.
//   - Tails is the range that may have been in flight. A resync truncates extra transactions within
//     it without an operator, because none of them was acknowledged.
//   - Left is an upper bound, which a resync raises before it copies. Later transactions that only
//     this backend holds came from another writer, and prevent a start.
//
// Three record what was done about a difference:
//
//   - Told raises that upper bound to the end of a divergence that has been reported. The mirror then
//     starts, but only an operator can have the extra transactions truncated.
//   - Overruled raises it too, for the transactions that [Config.Force] has discarded. A resync may
//     truncate them, and Reached is lowered to the end of the chosen log.
//   - GivenUp describes the same decision for the mirror as a whole. It tells a discarded log from a
//     packed copy of the chosen log, until the chosen log grows.
//
// A backend's entries are removed when it rejoins InSync, or when its [Backend.Identity] changes.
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
	Generation health.GenerationRecord `json:"generation,omitzero"`
	// Roles holds the roles of the backends whose actual or configured role is not
	// [RoleFull]. InSync contains only full backends.
	Roles map[string]MemberRole `json:"roles,omitempty"`
	// Identities holds the [Backend.Identity] of each backend that has one.
	Identities map[string]string `json:"identities,omitempty"`
	// BlobPlaces holds, for each backend that implements [storage.BlobsBeside], the location in
	// which it had all its blobs. The map is never modified in place.
	BlobPlaces map[string]string `json:"blob_places,omitempty"`
	// Placements holds the mount points of each file backend, and the restore that lay beside it, as
	// of when it was last in sync or recovered. If a mount point is missing, or there is another
	// restore, only [Mirror.Recover] fills the backend. The map is never modified in place.
	Placements map[string]placement.State `json:"placements,omitempty"`
	// Overwritten holds, for each backend on which a resync has overwritten an older state, the last
	// tid of that state, until an operator acknowledges it. The map is never modified in place.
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

// next returns a copy of m with the next epoch, as the basis for an update.
func (m Membership) next(now time.Time, reason string) Membership {
	m.Epoch++
	m.Members = slices.Clone(m.Members)
	m.InSync = slices.Clone(m.InSync)
	m.Disabled = slices.Clone(m.Disabled)
	m.Unpacked = slices.Clone(m.Unpacked)
	m.Damaged = slices.Clone(m.Damaged)
	m.Uncompared = slices.Clone(m.Uncompared)
	m.New = slices.Clone(m.New)
	m.Identities = maps.Clone(m.Identities)
	m.Roles = maps.Clone(m.Roles)
	m.Left = maps.Clone(m.Left)
	m.Told = maps.Clone(m.Told)
	m.Held = maps.Clone(m.Held)
	m.Tails, m.Reached = maps.Clone(m.Tails), maps.Clone(m.Reached)
	m.Forced, m.Obeyed = slices.Clone(m.Forced), slices.Clone(m.Obeyed)
	m.Overruled = maps.Clone(m.Overruled)
	m.Joining = ""
	m.Reason = reason
	m.Time = now.UTC()
	return m
}

// withoutNames removes names from list, in place.
func withoutNames(list []string, names ...string) []string {
	return slices.DeleteFunc(list, func(name string) bool { return slices.Contains(names, name) })
}

// setMembers makes backends the members of the record, with their current roles or those in
// changed. A backend that the record does not know is marked new, so its contents are not trusted.
// Backends that are not full leave the in-sync set.
func (m *Membership) setMembers(backends []*backend, changed map[*backend]MemberRole) {
	m.Roles = rolesOf(backends, changed)
	m.InSync = slices.DeleteFunc(m.InSync, func(name string) bool { return !m.isFull(name) })
	names := make([]string, len(backends))
	known := m.Identities
	m.Identities = nil
	for i, b := range backends {
		name := b.cfg.Name
		names[i] = name
		if b.cfg.Identity != "" {
			if m.Identities == nil {
				m.Identities = make(map[string]string)
			}
			m.Identities[name] = b.cfg.Identity
		}
		exchanged := known[name] != "" && b.cfg.Identity != "" && known[name] != b.cfg.Identity
		if (exchanged || !slices.Contains(m.Members, name)) && !slices.Contains(m.New, name) {
			m.New = append(m.New, name)
		}
	}
	m.New = slices.DeleteFunc(m.New, func(name string) bool {
		return !slices.Contains(names, name) || slices.Contains(m.InSync, name)
	})
	m.Members = names
	for name := range m.BlobPlaces {
		if !slices.Contains(names, name) {
			m.setBlobPlace(name, "")
		}
	}
	gone := func(name string) bool { return !slices.Contains(names, name) }
	m.Placements, m.Overwritten = exceptFor(m.Placements, gone), exceptFor(m.Overwritten, gone)
	m.forgetInGeneration(gone)
}

// renamed returns the record with the backend names of the current configuration. A storage that is
// recognized by its Identity keeps its entries under its new name. A different storage under an old
// name inherits no knowledge of the log.
func (m Membership) renamed(backends []*backend) Membership {
	m.forget(func(name string) bool {
		return slices.ContainsFunc(backends, func(b *backend) bool { return b.cfg.Name == name && m.identityChanged(b) })
	})
	names := make(map[string]string)
	for former, identity := range m.Identities {
		if slices.ContainsFunc(backends, func(b *backend) bool { return b.cfg.Name == former }) {
			continue
		}
		for _, b := range backends {
			if b.cfg.Identity == identity && identity != "" && !slices.Contains(m.Members, b.cfg.Name) {
				names[former] = b.cfg.Name
			}
		}
	}
	if len(names) == 0 {
		return m
	}
	m.Members, m.InSync, m.Disabled = renameAll(m.Members, names), renameAll(m.InSync, names), renameAll(m.Disabled, names)
	m.Unpacked, m.Damaged, m.New = renameAll(m.Unpacked, names), renameAll(m.Damaged, names), renameAll(m.New, names)
	m.Uncompared = renameAll(m.Uncompared, names)
	for _, list := range m.Generation.Lists() {
		*list = renameAll(*list, names)
	}
	m.Forced, m.Obeyed = slices.Sorted(slices.Values(renameAll(m.Forced, names))), slices.Clone(m.Obeyed)
	for i, force := range m.Obeyed {
		m.Obeyed[i] = slices.Sorted(slices.Values(renameAll(force, names)))
	}
	m.Roles, m.Identities = renameKeys(m.Roles, names), renameKeys(m.Identities, names)
	m.BlobPlaces, m.Placements, m.Overwritten = renameKeys(m.BlobPlaces, names), renameKeys(m.Placements, names), renameKeys(m.Overwritten, names)
	m.Left, m.Told, m.Held, m.Overruled = renameKeys(m.Left, names), renameKeys(m.Told, names), renameKeys(m.Held, names), renameKeys(m.Overruled, names)
	m.Tails, m.Reached = renameKeys(m.Tails, names), renameKeys(m.Reached, names)
	return m
}

// forget deletes what the record knows about the logs of the backends for which others returns
// true.
func (m *Membership) forget(others func(name string) bool) {
	m.Left, m.Told, m.Overruled = exceptFor(m.Left, others), exceptFor(m.Told, others), exceptFor(m.Overruled, others)
	m.Held, m.Tails, m.Reached = exceptFor(m.Held, others), exceptFor(m.Tails, others), exceptFor(m.Reached, others)
	m.forgetInGeneration(others)
}

func exceptFor[V any](of map[string]V, others func(name string) bool) map[string]V {
	out := maps.Clone(of)
	maps.DeleteFunc(out, func(name string, _ V) bool { return others(name) })
	return out
}

func renameAll(list []string, names map[string]string) []string {
	list = slices.Clone(list)
	for i, former := range list {
		list[i] = cmp.Or(names[former], former)
	}
	return list
}

func renameKeys[V any](of map[string]V, names map[string]string) map[string]V {
	out := maps.Clone(of)
	for former, name := range names {
		if v, ok := of[former]; ok {
			delete(out, former)
			out[name] = v
		}
	}
	return out
}

// uneven reports whether in-sync backends may hold different old revisions and garbage.
func (m Membership) uneven() bool {
	return m.Lock != nil || slices.ContainsFunc(m.InSync, func(name string) bool { return slices.Contains(m.Unpacked, name) })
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

// CheckNoteName returns an [*InvalidError] if name is not a valid name for a note in a
// [Notebook].
func CheckNoteName(name string) error {
	if name == "" || strings.Trim(name, "abcdefghijklmnopqrstuvwxyz") != "" {
		return &InvalidError{Op: fmt.Sprintf("note %q", name), Reason: "name must consist of lower-case letters"}
	}
	return nil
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
	if err := cmp.Or(CheckNoteName(name), ctx.Err()); err != nil {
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

// ledger is the only writer of the membership record. Callers derive a record with Membership.next
// and store it with set. The commit slot guards all fields, but current may be called without it.
type ledger struct {
	m        *Mirror
	register Register
	close    func() error
	// record is never modified. It is replaced with both the commit slot and Mirror.mu held, so
	// either lock keeps it stable.
	record atomic.Pointer[Membership]

	epochLost  bool // an update was not confirmed, so the epoch must be bumped (rules S1, F3)
	packHasCut bool // a pack has recorded its cut and has not started to record its end
	// seen holds where logs ended when they were last found to differ. See complete.
	seen map[*backend]TID
	// doubtful holds the backends that may have foreign transactions, and where their logs end. The
	// startup that finds them reports them once.
	doubtful map[*backend]TID

	checkpoint checkpoint // what a complete replica holds (startup_validate.go)
	served     *Landmark  // the end of the log that startup chose, until it is served
	// closedAt is the end of the log at the preceding clean shutdown, or 0 if there was none or it
	// is unknown.
	closedAt TID
	// unusedTIDs is what that shutdown left of its reservation.
	unusedTIDs Tail
	// preseeded is set after a first start with several existing copies of the database, of which
	// only the ends were compared.
	preseeded bool
	// forceApplied is set if this startup applied Config.Force.
	forceApplied bool
	full         fullStart
	noted        notedGeneration // as the startup has found it
	// unstored is set while the current record is newer than the stored one of the same epoch,
	// because the state directory was full at startup.
	unstored atomic.Bool
}

func (l *ledger) open(m *Mirror) error {
	l.m, l.register, l.close = m, m.cfg.Membership, func() error { return nil }
	l.seen, l.doubtful = make(map[*backend]TID), make(map[*backend]TID)
	l.record.Store(&Membership{})
	if m.cfg.StateDir == "" {
		return nil
	}
	r, err := OpenFileRegister(m.cfg.StateDir)
	if err == nil {
		l.register, l.close = r, r.Close
	}
	return err
}

// current returns the current record, which must not be modified.
func (l *ledger) current() *Membership { return l.record.Load() }

// bumpEpoch rereads the record and stores it with the next epoch. This fences off an update whose
// reply was lost, or that a dead predecessor sent.
func (l *ledger) bumpEpoch(ctx context.Context, reason string) error {
	m := l.m
	record, err := l.load(ctx)
	if err != nil {
		return err
	}
	if l.unstored.Load() {
		epoch := record.Epoch
		record = *l.current()
		record.Epoch, reason = epoch, record.Reason
	}
	next := record.next(m.now(), reason)
	if next.Lock != nil && !l.packHasCut { // the reply to the pack's cut or end was lost
		next.Lock, next.Unfinished = nil, nil
	}
	// If the lost update was a reconfiguration, it has not taken effect.
	for _, s := range m.snapshots() {
		if s.state == StateDisabled && !slices.Contains(next.Disabled, s.name) {
			next.Disabled = append(next.Disabled, s.name)
		}
	}
	next.setMembers(m.backends, nil)
	if err := l.set(ctx, next); err != nil {
		return err
	}
	m.excludeUnlisted(reason)
	return nil
}

// load reads the record from the membership store, within Timeouts.Register.
func (l *ledger) load(ctx context.Context) (Membership, error) {
	ctx, cancel := pausetimer.WithTimeout(ctx, l.m.tunables().Timeouts.Register)
	defer cancel()
	record, err := l.register.Load(ctx)
	if err != nil {
		return Membership{}, fmt.Errorf("membership record: %w", err)
	}
	return record, nil
}

// set stores next, and publishes it only if the membership store confirms the update.
func (l *ledger) set(ctx context.Context, next Membership) error {
	m := l.m
	ctx, cancel := pausetimer.WithTimeout(ctx, m.tunables().Timeouts.Register)
	defer cancel()
	l.complete(&next) // landmarks and tails
	l.recordBlobPlaces(&next)
	l.recordPlacements(&next)
	next.Interim = next.Interim && !next.outgrewInterim()
	next.MovedAt = 0
	err := l.register.CompareAndSet(ctx, next)
	if l.full.skips(err) {
		next.Epoch--
	} else if err != nil {
		// The update may have been stored, or may still be stored later (rule M4).
		l.epochLost = true
		err = fmt.Errorf("membership record: %w", err)
		m.inDoubt.markUnresolved(err)
		return err
	}
	l.epochLost = false
	l.unstored.Store(err != nil)
	clear(l.doubtful)
	maps.DeleteFunc(l.seen, func(b *backend, _ TID) bool { return slices.Contains(next.InSync, b.cfg.Name) }) // commits move their ends
	m.publishRecord(&next)
	return nil
}

// amend updates the entries of b in the record, unless b has been removed. It acquires the commit slot.
func (b *backend) amend(ctx context.Context, reason string, edit func(next *Membership)) error {
	m := b.m
	if err := m.pipeline.lockResolved(ctx); err != nil {
		return err
	}
	defer m.pipeline.unlock()
	if b.hasLeft() || ctx.Err() != nil {
		return context.Canceled
	}
	next := m.ledger.current().next(m.now(), reason)
	edit(&next)
	return m.ledger.set(context.WithoutCancel(ctx), next)
}

// dropSessions is like drop, but takes sessions.
func (l *ledger) dropSessions(ctx context.Context, sessions []*session, reason string) error {
	backends := make([]*backend, len(sessions))
	for i, s := range sessions {
		backends[i] = s.b
	}
	return l.drop(ctx, backends, reason)
}

// drop removes backends from the in-sync set and then marks them as failed. The caller has verified
// that enough remain.
func (l *ledger) drop(ctx context.Context, backends []*backend, reason string) error {
	m := l.m
	next := l.current().next(m.now(), reason)
	for _, b := range backends {
		next.InSync = withoutNames(next.InSync, b.cfg.Name)
	}
	if len(next.InSync) == 0 { // rule M3; the callers' quorum checks prevent this
		return &UnavailableError{InSync: 0, Need: 1}
	}
	if err := l.set(ctx, next); err != nil {
		return err
	}
	m.exclude(backends, func(_, current string) string { return cmp.Or(current, reason) })
	return nil
}

// change stores next. If that is not confirmed, it tries to restore the previous record. The caller
// holds the commit slot.
func (l *ledger) change(ctx context.Context, next Membership) error {
	if err := l.set(ctx, next); err != nil {
		return unavailable(errors.Join(err, l.revert(ctx, next)))
	}
	return nil
}

// revert restores the record that preceded next, whether or not next was stored. The commit slot
// has been held throughout, so nothing was committed and the old in-sync set is still valid.
func (l *ledger) revert(ctx context.Context, next Membership) error {
	m := l.m
	stored, err := l.load(ctx)
	if err != nil {
		return err
	}
	back := l.current().next(m.now(), "reverted unconfirmed update: "+next.Reason)
	if stored.Epoch != l.current().Epoch {
		if stored.Epoch != next.Epoch || stored.Reason != next.Reason || !stored.Time.Equal(next.Time) {
			return &EpochError{Want: next.Epoch, Have: stored.Epoch}
		}
		back.Epoch = next.Epoch + 1
	}
	return l.set(ctx, back)
}

// dropDamaged is like drop, but also marks the backends as damaged. The caller holds the commit
// slot and has verified that enough remain.
func (l *ledger) dropDamaged(ctx context.Context, backends []*backend, reason func(name string) string) error {
	m := l.m
	next := l.current().next(m.now(), "verification found damage")
	for _, b := range backends {
		name := b.cfg.Name
		next.Reason += "; " + name + ": " + reason(name)
		next.InSync = withoutNames(next.InSync, name)
		if !slices.Contains(next.Damaged, name) {
			next.Damaged = append(next.Damaged, name)
		}
	}
	if err := l.set(ctx, next); err != nil {
		return err
	}
	for _, b := range backends {
		b.faults.Add(1)
	}
	m.exclude(backends, func(name, _ string) string { return reason(name) })
	return nil
}

// recordLogEnd records where the log of s ends after a failed recovery. A divergence is stored as
// reported, so that it does not prevent the next start. The backend keeps its extra transactions.
func (s *session) recordLogEnd(ctx context.Context, diverged bool) {
	m := s.m
	if s.dead.Load() {
		return
	}
	end, err := s.storage.LastTID(ctx)
	if err != nil || m.pipeline.lock(ctx) != nil {
		return
	}
	defer m.pipeline.unlock()
	name := s.b.cfg.Name
	if !diverged {
		if m.ledger.current().Told[name] < end { // otherwise an operator must decide about it
			m.ledger.seen[s.b] = end
		}
		return
	}
	if m.inDoubt.needsResolve() || m.ledger.current().Told[name] >= end {
		return
	}
	next := m.ledger.current().next(m.now(), name+" has diverged")
	ensureMap(&next.Told)
	next.Told[name] = end
	_ = m.ledger.set(context.WithoutCancel(ctx), next) // resolve handles a failure
}
