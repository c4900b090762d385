package raidstorage

// The membership record says which backends hold every acknowledged transaction.
// It is the only memory of a mirror besides the backends themselves, and it is
// written before anything relies on it: a backend leaves the record before a
// commit goes on without it, and enters it before a read or a quorum counts on it.
//
// Invariants (docs/rules.md, P1 and M1-M5): InSync is never empty; every change
// raises Epoch by one, compares the epoch of the view on which the decision was
// made, and names its reason; a backend enters only through recovery.

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"
)

// Membership is the record of which backends are in sync. Names are those of
// Config.Backends.
type Membership struct {
	Epoch       uint64   `json:"epoch"`  // 0: there is no record yet
	Mirror      string   `json:"mirror"` // identifies the mirror, chosen at its first start
	Members     []string `json:"members"`
	InSync      []string `json:"in_sync"`
	Disabled    []string `json:"disabled,omitempty"`     // taken out by an operator
	Joining     string   `json:"joining,omitempty"`      // rule M3, for several front-ends
	PackHorizon TID      `json:"pack_horizon,omitempty"` // the greatest pack time: no undo at or before it, rules K2, K5
	// Unpacked names the backends that may hold other old revisions and garbage than
	// the rest: they were not there at the last pack, or it failed or was interrupted.
	Unpacked []string `json:"unpacked,omitempty"`
	// Damaged names the backends that a verification found to be wrong: they are
	// compared as a whole before they are taken back.
	Damaged []string `json:"damaged,omitempty"`
	// New names the members that no recovery has compared yet: they are compared as a
	// whole, too.
	New []string `json:"new,omitempty"`
	// Roles are those of the members that are, or are configured as, something else than
	// RoleFull. InSync holds full ones only.
	Roles map[string]MemberRole `json:"roles,omitempty"`
	// Identities are Backend.Identity of the members that have one.
	Identities map[string]string `json:"identities,omitempty"`
	// BlobPlaces are those in which members had all their blobs, of storages that tell
	// (BlobsBeside). Never changed in place.
	BlobPlaces map[string]string `json:"blob_places,omitempty"`
	// First and Last are what a whole copy holds: the first transaction of the log, and the
	// last acknowledged one as far as it was noted. A record of an earlier version has
	// neither; the next start adds them. Never changed in place.
	First *Landmark `json:"first,omitempty"`
	Last  *Landmark `json:"last,omitempty"`
	// Left tells of members that are not in sync up to which tid their logs are known. What
	// they hold beyond it, and the others do not, somebody else wrote. It tells nothing of those that follow.
	Left map[string]TID `json:"left,omitempty"`
	// Told tells of members that have diverged up to which tid that was told: no start is
	// refused for it.
	Told map[string]TID `json:"told,omitempty"`
	// Held are, of members that were whole when they left, the last acknowledged transaction
	// that was noted by then: who holds it is a copy of this database.
	Held map[string]*Landmark `json:"held,omitempty"`
	// Tails tell of members that have left what they may hold more than the rest, and nobody
	// acknowledged.
	Tails map[string]Tail `json:"tails,omitempty"`
	// Reached is, for each backend that has left, the last acknowledged transaction that it
	// is known to have held. A log that ends before it was restored from a backup.
	Reached map[string]TID `json:"reached,omitempty"`
	// Forced is Config.Force of the last start, sorted, and Obeyed are those of starts before it:
	// the same names count once.
	Forced []string   `json:"forced,omitempty"`
	Obeyed [][]string `json:"obeyed,omitempty"`
	// Overruled tells of members up to which tid a recovery may cut off what only they hold,
	// which it keeps beside the storage: an operator has given it up by Force.
	Overruled map[string]TID `json:"overruled,omitempty"`
	// GivenUp are the tids from the end of the log that Force has chosen until then: a copy that has one
	// of them is of another log (S13). It is kept while the log ends there. Never changed in place.
	GivenUp *Tail       `json:"given_up,omitempty"`
	Lock    *RecordLock `json:"lock,omitempty"` // rule V6; never changed in place
	// Unfinished is a pack that has made its cut and has not come to its end: the next
	// start makes it again. Never changed in place.
	Unfinished *UnfinishedPack `json:"unfinished_pack,omitempty"`
	// LostBlobs are those that no backend has, nil for none. Never changed in place.
	LostBlobs *LostBlobs `json:"lost_blobs,omitempty"`
	Reason    string     `json:"reason"`
	Time      time.Time  `json:"time"`
}

// Tail is a range of tids that were given to transactions of this mirror: the end of what was
// acknowledged, and the last one that was given.
type Tail struct {
	After   TID `json:"after"`
	Through TID `json:"through"`
}

// UnfinishedPack says how to make a pack again.
type UnfinishedPack struct {
	Through TID  `json:"through"`
	GC      bool `json:"gc"`
}

// RecordLock says who is packing. A front-end that is alone removes what its dead
// predecessor left.
type RecordLock struct {
	Holder string    `json:"holder"`
	Reason string    `json:"reason"`
	Since  time.Time `json:"since"`
}

// next returns the record that a change of m for reason starts from.
func (m Membership) next(now time.Time, reason string) Membership {
	m.Epoch++
	m.Members = slices.Clone(m.Members)
	m.InSync = slices.Clone(m.InSync)
	m.Disabled = slices.Clone(m.Disabled)
	m.Unpacked = slices.Clone(m.Unpacked)
	m.Damaged = slices.Clone(m.Damaged)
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

// withoutNames returns the list, which is the caller's, without some names.
func withoutNames(list []string, names ...string) []string {
	return slices.DeleteFunc(list, func(name string) bool { return slices.Contains(names, name) })
}

// fit makes backends the members, with their roles, or those in changed. What the record
// does not know is new, and nothing about it is trusted; what is not full is not in sync.
func (m *Membership) fit(backends []*backend, changed map[*backend]MemberRole) {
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
}

// renamed returns the record with the names that the configuration has for the members now:
// a storage that is known by its Identity keeps what is known of it, and nothing is known of one that has
// the name of another.
func (m Membership) renamed(backends []*backend) Membership {
	m.forget(func(name string) bool {
		return slices.ContainsFunc(backends, func(b *backend) bool { return b.cfg.Name == name && m.exchanged(b) })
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
	m.Forced, m.Obeyed = slices.Sorted(slices.Values(renameAll(m.Forced, names))), slices.Clone(m.Obeyed)
	for i, force := range m.Obeyed {
		m.Obeyed[i] = slices.Sorted(slices.Values(renameAll(force, names)))
	}
	m.Roles, m.Identities = renameKeys(m.Roles, names), renameKeys(m.Identities, names)
	m.BlobPlaces = renameKeys(m.BlobPlaces, names)
	m.Left, m.Told, m.Held, m.Overruled = renameKeys(m.Left, names), renameKeys(m.Told, names), renameKeys(m.Held, names), renameKeys(m.Overruled, names)
	m.Tails, m.Reached = renameKeys(m.Tails, names), renameKeys(m.Reached, names)
	return m
}

// forget drops what the record knows of the logs of some members, whose storages are others now.
func (m *Membership) forget(others func(name string) bool) {
	m.Left, m.Told, m.Overruled = exceptFor(m.Left, others), exceptFor(m.Told, others), exceptFor(m.Overruled, others)
	m.Held, m.Tails, m.Reached = exceptFor(m.Held, others), exceptFor(m.Tails, others), exceptFor(m.Reached, others)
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

// uneven tells whether backends in sync may hold different old revisions and garbage.
func (m Membership) uneven() bool {
	return m.Lock != nil || slices.ContainsFunc(m.InSync, func(name string) bool { return slices.Contains(m.Unpacked, name) })
}

// Marks are what a mirror has handed out, or may have: no tid and no oid up to
// them is ever given again.
type Marks struct {
	TID TID `json:"tid"`
	OID OID `json:"oid"`
}

// Register keeps a Membership and Marks with compare-and-set: in a file for a
// mirror with one front-end, in a service such as etcd for several. It must be
// linearizable, and durable when it answers. All methods obey their context; a
// mirror adds a deadline. It may be used from several goroutines.
type Register interface {
	// Load returns the stored record, the zero Membership when there is none.
	Load(ctx context.Context) (Membership, error)

	// CompareAndSet stores next if the stored record's epoch is next.Epoch-1, else
	// it returns *EpochError and stores nothing. After any other error next may
	// have been stored, or be stored later; the mirror then moves the epoch on.
	CompareAndSet(ctx context.Context, next Membership) error

	// Reserve raises each mark by step, counted from the greater of the stored mark
	// and floor, and returns what it counted from: what lies above it, up to and
	// including the raised mark, now belongs to the caller alone.
	Reserve(ctx context.Context, floor, step Marks) (from Marks, err error)
}

// Notebook is a Register that also keeps notes by name, each a JSON value: what a mirror can
// do without, such as how far the verification in the background was.
type Notebook interface {
	// WriteNote stores note in place of the one of that name, which is of lower-case letters.
	WriteNote(ctx context.Context, name string, note json.RawMessage) error
	// ReadNote returns what was stored last, nil if there is nothing.
	ReadNote(ctx context.Context, name string) (json.RawMessage, error)
}

// CheckNoteName returns an *InvalidError if a Notebook must not take name.
func CheckNoteName(name string) error {
	if name == "" || strings.Trim(name, "abcdefghijklmnopqrstuvwxyz") != "" {
		return &InvalidError{Op: fmt.Sprintf("note %q", name), Reason: "name must consist of lower-case letters"}
	}
	return nil
}

// Reserve is the arithmetic of Register.Reserve: it returns what that returns, and the marks
// to be stored in place of m.
func (m Marks) Reserve(floor, step Marks) (from, raised Marks) {
	if m.TID > MaxGivenTID { // raised by a tid that is refused today: floor is later than all there are
		m.TID = 0
	}
	if m.OID > MaxGivenOID {
		m.OID = 0
	}
	from = Marks{TID: max(m.TID, floor.TID), OID: max(m.OID, floor.OID)}
	return from, Marks{TID: from.TID + step.TID, OID: from.OID + step.OID}
}

// MemoryRegister is a Register that lives as long as the process, for tests and
// scratch mirrors. The zero value is ready to use.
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

// WriteNote implements Notebook.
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

// ReadNote implements Notebook.
func (r *MemoryRegister) ReadNote(ctx context.Context, name string) (json.RawMessage, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.notes[name]), ctx.Err()
}

// Note implements Noter.
func (r *MemoryRegister) Note(ctx context.Context, n Note) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err := ctx.Err(); err != nil {
		return err
	}
	r.note = n
	return nil
}

// Noted implements Noter.
func (r *MemoryRegister) Noted(ctx context.Context) (Note, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.note, ctx.Err()
}

// Load implements Register.
func (r *MemoryRegister) Load(ctx context.Context) (Membership, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.record, ctx.Err()
}

// CompareAndSet implements Register.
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

// Reserve implements Register.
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
