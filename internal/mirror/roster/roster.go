package roster

import "slices"

// Roster has one entry for each member of a mirror, in configured order. A published roster is never
// modified; an update edits a clone.
type Roster []Entry

// Member is a backend as the configuration describes it.
type Member struct {
	Name, Identity string
	Role           Role
}

func (r Roster) index(name string) int {
	for i := range r { // without copying the entries, because commits come here
		if r[i].Name == name {
			return i
		}
	}
	return -1
}

// Has reports whether the named backend is a member.
func (r Roster) Has(name string) bool { return r.index(name) >= 0 }

// Get returns the entry of the named backend, or the zero value if that is no member.
func (r Roster) Get(name string) Entry { return *r.Edit(name) }

// Edit returns the entry of the named backend for modification. If that is no member, the
// modifications have no effect.
func (r Roster) Edit(name string) *Entry {
	if i := r.index(name); i >= 0 {
		return &r[i]
	}
	return new(Entry)
}

// EditAll calls edit for each entry.
func (r Roster) EditAll(edit func(*Entry)) {
	for i := range r {
		edit(&r[i])
	}
}

// Names returns the names of the entries that match.
func (r Roster) Names(match func(Entry) bool) (names []string) {
	for _, e := range r {
		if match(e) {
			names = append(names, e.Name)
		}
	}
	return names
}

// InSync returns the names of the in-sync set.
func (r Roster) InSync() []string { return r.Names(func(e Entry) bool { return e.InSync }) }

// IsInSync reports whether the named backend is in the in-sync set.
func (r Roster) IsInSync(name string) bool {
	i := r.index(name)
	return i >= 0 && r[i].InSync
}

// CountInSync returns the size of the in-sync set.
func (r Roster) CountInSync() (n int) {
	for i := range r {
		if r[i].InSync {
			n++
		}
	}
	return n
}

// HasUnpackedInSync reports whether in-sync backends may hold different old revisions and garbage.
func (r Roster) HasUnpackedInSync() bool {
	for i := range r {
		if r[i].InSync && r[i].Unpacked {
			return true
		}
	}
	return false
}

// Recognize matches the entries to the configured storages, by their identities. A storage under a new
// name keeps its entry. Another storage under an old name inherits no knowledge of the data. The
// result maps the former names to the new ones.
func (r Roster) Recognize(configured []Member) (renamed map[string]string) {
	renamed = make(map[string]string)
	for i := range r {
		e := &r[i]
		if at := slices.IndexFunc(configured, func(m Member) bool { return m.Name == e.Name }); at >= 0 {
			if e.IsReplacedBy(configured[at].Identity) {
				e.Log, e.Provenance = Log{}, Provenance{}
			}
			continue
		}
		isRenamed := func(m Member) bool { return m.Identity != "" && m.Identity == e.Identity && !r.Has(m.Name) }
		if at := slices.IndexFunc(configured, isRenamed); at >= 0 {
			renamed[e.Name], e.Name = configured[at].Name, configured[at].Name
		}
	}
	return renamed
}

// Reconcile makes the configured backends the members. Nothing remains of the others. A backend that is
// unknown, or has another storage, is marked new, so that its name vouches for nothing. A backend that is
// not full leaves the in-sync set.
func (r *Roster) Reconcile(configured []Member) {
	members := make(Roster, len(configured))
	for i, m := range configured {
		e := r.Get(m.Name)
		e.New = e.New || !r.Has(m.Name) || e.IsReplacedBy(m.Identity)
		e.Name, e.Identity, e.Role = m.Name, m.Identity, m.Role
		e.InSync = e.InSync && e.IsFull()
		members[i] = e
	}
	*r = members
}
