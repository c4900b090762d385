package sites

import (
	"cmp"
	"maps"
	"slices"

	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	maxSamples = 64 // for each name
	maxNames   = 32 // each reference can have another one
)

// Sample is a cross-database reference. It is stored, so it may only gain fields.
type Sample struct {
	From  storage.OID `json:"from"`
	TID   storage.TID `json:"tid"` // the revision of From
	To    storage.OID `json:"to"`
	Class string      `json:"class,omitempty"`
	// Has holds the results of [Sample.Note], by storage. It is never modified in place.
	Has map[string]bool `json:"has,omitempty"`
	// Unlike lists the storages whose object has another class. It is never modified in place either.
	Unlike []string `json:"unlike,omitempty"`
}

// Note records whether a storage has the object. record is its current record of s.To, or nil.
func (s *Sample) Note(storage string, record []byte) {
	class := pickleref.ClassName(record)
	classMayMatch := class == s.Class || class == "" || s.Class == ""
	has := make(map[string]bool)
	maps.Copy(has, s.Has)
	has[storage], s.Has = len(record) > 0 && classMayMatch, has
	s.Unlike = slices.DeleteFunc(slices.Clone(s.Unlike), func(name string) bool { return name == storage })
	if !classMayMatch {
		s.Unlike = append(s.Unlike, storage)
	}
}

// Samples holds a bounded, uniform sample of the objects that one storage refers to, by the name of their
// database. Names beyond the bound share the key "".
type Samples map[string][]Sample

// Add offers the references of the record that scanner has just read without an error.
func (s Samples) Add(scanner *pickleref.Scanner, from storage.OID, tid storage.TID) {
	for i, to := range scanner.Foreign() {
		name := scanner.ForeignDatabase(i)
		if len(s) >= maxNames && s[name] == nil {
			name = ""
		}
		all := s[name]
		at, known := slices.BinarySearchFunc(all, rank(to), func(s Sample, r uint64) int { return cmp.Compare(rank(s.To), r) })
		if known {
			all[at].From, all[at].TID, all[at].Class = from, tid, scanner.ForeignClass(i) // a migration may rename it
		} else if at < maxSamples {
			s[name] = slices.Insert(all[:min(len(all), maxSamples-1)], at, Sample{From: from, TID: tid, To: to, Class: scanner.ForeignClass(i)})
		}
	}
}

// rank permutes the oids. Keeping the lowest ranks gives a sample that rarely changes as the log grows.
func rank(oid storage.OID) uint64 { return uint64(oid) * 0x9e3779b97f4a7c15 }

// Clone returns a copy that can be changed independently. It is never nil.
func (s Samples) Clone() Samples {
	clone := make(Samples, len(s))
	for name, all := range s {
		clone[name] = slices.Clone(all)
	}
	return clone
}

// Evidence sums up what has been noted about the samples of a name.
func (s Samples) Evidence(name string) Evidence {
	e := Evidence{Objects: len(s[name]), Found: make(map[string]int), Missing: make(map[string]int), Unlike: make(map[string]int)}
	for _, sample := range s[name] {
		for _, storage := range sample.Unlike {
			// Without a match for the class, a migration may have renamed it.
			if slices.ContainsFunc(s[name], func(other Sample) bool { return other.Class == sample.Class && other.Has[storage] }) {
				e.Unlike[storage]++
			}
		}
		for storage, has := range sample.Has {
			if has {
				e.Found[storage]++
			} else {
				e.Missing[storage]++
			}
		}
	}
	return e
}
