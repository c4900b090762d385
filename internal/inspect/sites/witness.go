package sites

// References whose objects were lost can fit a storage of another site by chance, and then look exactly like a wrong
// line. Only the references of another storage, the witness, can tell the two apart.

import "slices"

// Witness is the references of one storage to one name.
type Witness struct{ Storage, Name string }

// Witnesses returns the references that can show that suspect is not the database name of storage from. There are
// none unless that name is declared, and suspect is in another site.
func (m *Map) Witnesses(from, name, suspect string) []Witness {
	declared := m.Resolve(from, name)
	if !declared.Certain || m.Related(from, suspect) {
		return nil
	}
	// The declared storage may refer back.
	all := []Witness{{declared.Storages[0], m.nameOf(from)}}
	// The suspect may be in use by the database that from would have to be.
	for _, d := range m.sites[suspect].Databases {
		if d.Name == m.nameOf(from) && d.Storage != suspect {
			all = append(all, Witness{d.Storage, m.nameOf(suspect)})
		}
	}
	return all
}

// Judge is like [Map.Weigh] for the samples of storage from, but disregards the suspects that a witness clears.
func (m *Map) Judge(from, name string, samplesOf func(storage string) Samples) Target {
	e := samplesOf(from).Evidence(name)
	confirms := func(w Witness) bool { return m.fitsOnlyItsSite(w, samplesOf(w.Storage).Evidence(w.Name)) }
	t := m.Weigh(from, name, e)
	if t.Certain || !m.isPlausible(from, name, samplesOf) {
		return t
	}
	for _, suspect := range t.Storages {
		if slices.ContainsFunc(m.Witnesses(from, name, suspect), confirms) {
			delete(e.Found, suspect)
		}
	}
	return m.Weigh(from, name, e)
}

// isPlausible reports whether the storage that is declared for a name refers back, and fits no other name of from.
// Otherwise it may be a placeholder for a storage that two sites share, or another database of the site.
func (m *Map) isPlausible(from, name string, samplesOf func(storage string) Samples) bool {
	t := m.Resolve(from, name)
	if !t.Certain {
		return false
	}
	declared := t.Storages[0]
	for other := range samplesOf(from) {
		if e := samplesOf(from).Evidence(other); other != name && e.isMost(e.Found[declared]) {
			return false
		}
	}
	back := samplesOf(declared).Evidence(m.nameOf(from))
	return back.isMost(back.Found[from])
}

// fitsOnlyItsSite reports whether the declared storage has most objects of w, and every storage outside the site is
// known to lack most.
func (m *Map) fitsOnlyItsSite(w Witness, e Evidence) bool {
	declared := m.Resolve(w.Storage, w.Name).Storages[0]
	rivals := m.others(w.Storage, func(s string) bool { return !m.Together(w.Storage, s) && !e.isMost(e.Missing[s]) })
	return e.isMost(e.Found[declared]) && len(rivals) == 0
}

// nameOf returns the name of a declared storage in its site.
func (m *Map) nameOf(storage string) string {
	all := m.sites[storage].Databases
	return all[slices.IndexFunc(all, func(d Database) bool { return d.Storage == storage })].Name
}
