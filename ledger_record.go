package raidstorage

import (
	"cmp"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/placement"
	"github.com/zeoraid/raidstorage/internal/mirror/roster"
	"github.com/zeoraid/raidstorage/internal/replica/generations"
)

// membership is the membership record as the mirror works with it. [Membership], the public and stored form, spreads
// each backend over many lists, and documents the other fields. Only this file knows both forms.
type membership struct {
	Backends roster.Roster

	Epoch       uint64
	Mirror      string
	Reason      string
	Time        time.Time
	First, Last *Landmark
	Generation  generation
	LostBlobs   *LostBlobs

	PackHorizon TID
	Lock        *RecordLock
	Unfinished  *UnfinishedPack

	Forced  []string
	Obeyed  [][]string
	GivenUp *Tail
	Interim bool
	MovedAt uint64

	basis *Membership // as it was last loaded or stored, for the order of its lists; may be nil
}

// generation is [generations.Record] without its lists of backends.
type generation struct {
	ID, Blobs         string
	Replaced, Foreign TID
	Summed            bool
}

// next returns a copy of m with the next epoch, as the basis for an update.
func (m membership) next(now time.Time, reason string) *membership {
	m.Epoch++
	m.Backends, m.Forced, m.Obeyed = slices.Clone(m.Backends), slices.Clone(m.Forced), slices.Clone(m.Obeyed)
	m.Reason, m.Time = reason, now.UTC()
	return &m
}

// mayBePackedDifferently reports whether in-sync backends may hold different old revisions and garbage.
func (m *membership) mayBePackedDifferently() bool {
	return m.Lock != nil || m.Backends.HasUnpackedInSync()
}

// hasGivenUp reports whether GivenUp is set, and more than the remainder of an earlier forced start.
func (m *membership) hasGivenUp() bool {
	return m.GivenUp != nil && m.GivenUp.After != m.GivenUp.Through
}

// rewound is [roster.IsRewound] for this mirror's pack time.
func (m *membership) rewound(end, horizon, reached TID) bool {
	return roster.IsRewound(end, horizon, m.PackHorizon, reached)
}

// recordExternalPack records that a backend was packed outside the mirror. All backends count as
// unpacked until the mirror's next pack, so that none is blamed for the difference. That includes
// those outside the in-sync set, which may have been packed in the same way.
func (m *membership) recordExternalPack(through TID) {
	m.PackHorizon = max(m.PackHorizon, through)
	m.Backends.EditAll(func(e *roster.Entry) { e.Unpacked = true })
}

// recognize is [roster.Roster.Recognize], and also renames the backends in the history of Config.Force.
func (m *membership) recognize(configured []roster.Member) {
	renamed := m.Backends.Recognize(configured)
	if len(renamed) == 0 {
		return
	}
	rename := func(force []string) []string {
		force = slices.Clone(force)
		for i, former := range force {
			force[i] = cmp.Or(renamed[former], former)
		}
		slices.Sort(force)
		return force
	}
	m.Forced = rename(m.Forced)
	for i, force := range m.Obeyed {
		m.Obeyed[i] = rename(force)
	}
}

// membersOf describes backends to the roster, with their current roles or those in changed.
func membersOf(backends []*backend, changed map[*backend]MemberRole) []roster.Member {
	members := make([]roster.Member, len(backends))
	for i, b := range backends {
		role, ok := changed[b]
		if !ok {
			role = b.snapshot().role
		}
		members[i] = roster.Member{Name: b.cfg.Name, Identity: b.cfg.Identity, Role: roster.Role(role)}
	}
	return members
}

// membershipOf converts a stored record. It drops what released versions have kept about former members.
func membershipOf(s Membership) *membership {
	g := s.Generation
	m := &membership{
		Epoch: s.Epoch, Mirror: s.Mirror, Reason: s.Reason, Time: s.Time, First: s.First, Last: s.Last, LostBlobs: s.LostBlobs,
		Generation:  generation{ID: g.ID, Blobs: g.Blobs, Replaced: g.Replaced, Foreign: g.Foreign, Summed: g.Summed},
		PackHorizon: s.PackHorizon, Lock: s.Lock, Unfinished: s.Unfinished,
		Forced: slices.Clone(s.Forced), Obeyed: slices.Clone(s.Obeyed), GivenUp: s.GivenUp, Interim: s.Interim, MovedAt: s.MovedAt,
		basis: &s,
	}
	for _, name := range slices.Concat(s.Members, s.InSync) {
		if m.Backends.Has(name) {
			continue
		}
		e := roster.Entry{Name: name}
		for _, f := range s.backendFields(&e) {
			f.read(name)
		}
		m.Backends = append(m.Backends, e)
	}
	return m
}

// stored converts m. The result shares no list or map with it.
func (m *membership) stored() Membership {
	g := m.Generation
	s := Membership{
		Epoch: m.Epoch, Mirror: m.Mirror, Reason: m.Reason, Time: m.Time, First: m.First, Last: m.Last, LostBlobs: m.LostBlobs,
		Generation:  generations.Record{ID: g.ID, Blobs: g.Blobs, Replaced: g.Replaced, Foreign: g.Foreign, Summed: g.Summed},
		PackHorizon: m.PackHorizon, Lock: m.Lock, Unfinished: m.Unfinished,
		Forced: slices.Clone(m.Forced), Obeyed: slices.Clone(m.Obeyed), GivenUp: m.GivenUp, Interim: m.Interim, MovedAt: m.MovedAt,
	}
	for _, e := range m.Backends {
		s.Members = append(s.Members, e.Name)
		for _, f := range s.backendFields(&e) {
			f.write(e.Name)
		}
	}
	if m.basis != nil {
		s.keepOrderOf(m.basis)
	}
	return s
}

// keepOrderOf sorts the lists of m so that they show the order in which the backends have entered them.
func (m *Membership) keepOrderOf(earlier *Membership) {
	before := earlier.backendFields(new(roster.Entry))
	for i, f := range m.backendFields(new(roster.Entry)) {
		if f.list == nil {
			continue
		}
		place := func(name string) uint { return uint(slices.Index(*before[i].list, name)) } // a newcomer's is the largest
		slices.SortStableFunc(*f.list, func(a, b string) int { return cmp.Compare(place(a), place(b)) })
	}
}

// backendField connects a list or map of a Membership with a fact in the entry of one backend.
type backendField struct {
	read, write func(name string)
	list        *[]string // nil for a map
}

// backendFields lists where m stores each fact of e.
func (m *Membership) backendFields(e *roster.Entry) []backendField {
	return []backendField{
		keyed(&m.Identities, &e.Identity),
		keyed(&m.Roles, (*MemberRole)(&e.Role)),
		listed(&m.InSync, &e.InSync),
		listed(&m.Disabled, &e.Disabled),
		listed(&m.New, &e.New),
		listed(&m.Damaged, &e.Damaged),
		listed(&m.Uncompared, &e.MissedRewrite),
		listed(&m.Unpacked, &e.Unpacked),

		{
			read:  func(name string) { e.Held = (*roster.Landmark)(m.Held[name]) },
			write: func(name string) { putIf(e.Held != nil, &m.Held, name, (*Landmark)(e.Held)) },
		},
		keyed(&m.Reached, &e.Reached),
		keyed(&m.Tails, (*Tail)(&e.Tail)),
		{
			read:  func(name string) { e.Left, e.HasLeft = m.Left[name] },
			write: func(name string) { putIf(e.HasLeft, &m.Left, name, e.Left) },
		},
		keyed(&m.Told, &e.Told),
		keyed(&m.Overruled, &e.Overruled),

		listed(&m.Generation.Unverified, &e.MayHaveOldBlobs),
		listed(&m.Generation.Matched, &e.HasCurrentBlobs),
		listed(&m.Generation.Imported, &e.ExpectedImport),
		listed(&m.Generation.Unconfirmed, &e.UnconfirmedCopy),

		keyed(&m.BlobPlaces, &e.BlobPlace),
		{
			read:  func(name string) { e.Placement = m.Placements[name] },
			write: func(name string) { putIf(!e.Placement.Equal(placement.State{}), &m.Placements, name, e.Placement) },
		},
		keyed(&m.Overwritten, &e.Overwritten),
	}
}

// listed stores a flag as a name in list.
func listed(list *[]string, flag *bool) backendField {
	return backendField{
		list: list,
		read: func(name string) { *flag = slices.Contains(*list, name) },
		write: func(name string) {
			if *flag {
				*list = append(*list, name)
			}
		},
	}
}

// keyed stores a value in a map, unless it is zero.
func keyed[V comparable](values *map[string]V, value *V) backendField {
	var zero V
	return backendField{
		read:  func(name string) { *value = (*values)[name] },
		write: func(name string) { putIf(*value != zero, values, name, *value) },
	}
}

func putIf[V any](isSet bool, values *map[string]V, name string, value V) {
	if isSet {
		ensureMap(values)
		(*values)[name] = value
	}
}

// withoutNames removes names from list, in place.
func withoutNames(list []string, names ...string) []string {
	return slices.DeleteFunc(list, func(name string) bool { return slices.Contains(names, name) })
}
