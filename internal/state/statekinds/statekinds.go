// Package statekinds lists everything that is stored for a mirror, other than in its backends and archives.
//
// A standalone server keeps that state in the mirror's state directory. A cluster keeps the shared part in etcd, under
// the mirror's name. The [Scope] of each kind decides what happens to it when the mirror changes its place:
//
//	                                      OfRecord    OfData       OfFiles     OfStandalone   OfDirectory
//	serve -adopt                          moved       moved        moved       set aside      stays
//	first start with existing data:       recreated   inherited    recreated   recreated      recreated
//	  a cluster becomes a single server,
//	  renames a mirror, or has lost etcd
//	zeoraid forget, in a cluster          retired     retired      retired     -              stays
//
// Package migrate implements the first two rows, and package cluster the last, in removed.go.
package statekinds

import "slices"

// Scope is what a kind of state describes, and so how long it is valid.
type Scope int

const (
	// OfRecord is valid only together with the membership record. A first start never inherits the record, because the
	// data may be a copy, which must not act as the original towards its archives.
	OfRecord Scope = iota
	// OfData describes the database, whichever server has it.
	OfData
	// OfFiles is what checks have found in the backends. Nothing shows whether those were replaced before a first start.
	OfFiles
	// OfStandalone is maintained only by a standalone server, and would mislead a cluster.
	OfStandalone
	// OfDirectory belongs to the server or host, and stays in its state directory.
	OfDirectory
)

// The files that implement the membership store of a standalone server.
const (
	RecordFile     = "membership.json"
	MarksFile      = "marks.json"
	CheckpointFile = "acknowledged.json"
	LockFile       = "lock"
	// GrowthFile is kept by package admin.
	GrowthFile = "growth.log"
	// TempDir is the fallback for temporary files.
	TempDir = "tmp"
)

// NotesSuffix is appended to the name of a data file, for the copy of the state that a first start inherits.
const NotesSuffix = ".notes"

// Referrers is the note without which a pack removes objects that an absent database needs (rule K21). It is a JSON
// object, whose keys are the names of storages. The other notes only save work or repeat a warning.
const Referrers = "referrers"

// Barrier is the note in which a cluster marks an unfinished restore (rule O3). Its file has another format, so a
// conversion is refused while the barrier is up.
const Barrier = "barrier"

// Kind is a kind of stored state.
type Kind struct {
	File  string // in the state directory, as a pattern of [path.Match]
	Note  string // its name in a raidstorage.Notebook, if it is a note
	Scope Scope
}

// Kinds returns all kinds. A new note or file of the state directory needs a row here.
func Kinds() []Kind {
	note := func(name string, s Scope) Kind { return Kind{File: NoteFile(name), Note: name, Scope: s} }
	file := func(pattern string, s Scope) Kind { return Kind{File: pattern, Scope: s} }
	return []Kind{
		file(RecordFile, OfRecord),
		file(CheckpointFile, OfRecord),
		note("generation", OfRecord),

		file(MarksFile, OfData),
		note(Referrers, OfData),
		note("references", OfData), // how far the log was searched for references to other databases
		note("autopack", OfData),

		note("damage", OfFiles), // damaged transactions
		note("faults", OfFiles), // other unrepaired damage
		note("scrub", OfFiles),

		file("halt.json", OfStandalone), // where the log ended at the last stop

		note(Barrier, OfDirectory),
		note("seen", OfDirectory), // what a host knows of its cluster
		file("decision.json", OfDirectory),
		file("mirrors.json", OfDirectory),
		file("server.json", OfDirectory),
		file("addresses.json", OfDirectory),
		file("host", OfDirectory),
		file("restore-refused", OfDirectory),
		file(GrowthFile, OfDirectory),
		file("etcd*", OfDirectory),
		file("*.created", OfDirectory),
		file("*.adopted", OfDirectory),
		file("*.lock", OfDirectory),
		file(LockFile, OfDirectory),
		file(TempDir, OfDirectory),
	}
}

// Recreated names the files that a standalone server recreates along with those of its membership store (rule F5). The
// remaining ones return by themselves, or would do harm if they were a moment out of date, as a decision or a halt would.
func Recreated() []string { return []string{"server.json", "mirrors.json", NoteFile(Barrier)} }

// NoteFile returns the file in which a standalone server keeps a note.
func NoteFile(name string) string { return name + ".json" }

// Of returns the kinds that have one of the scopes.
func Of(scopes ...Scope) []Kind {
	return slices.DeleteFunc(Kinds(), func(k Kind) bool { return !slices.Contains(scopes, k.Scope) })
}

// Notes returns the names of the notes that have one of the scopes.
func Notes(scopes ...Scope) (names []string) {
	for _, k := range Of(scopes...) {
		if k.Note != "" {
			names = append(names, k.Note)
		}
	}
	return names
}
