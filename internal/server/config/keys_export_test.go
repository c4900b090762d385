package config

import (
	"slices"

	"github.com/zeoraid/raidstorage"
)

// TableKeys returns the keys that a file can set through [Mirror.keys].
func TableKeys() []string {
	s := (&builder{}).section(&node{})
	for _, k := range new(Mirror).keys(new(raidstorage.Config)) {
		k.read(s)
	}
	return s.known
}

// CompareWithout compares two mirrors as if the table had no row for a key.
func CompareWithout(key string, from, to *Mirror) (changes, fixed []string) {
	return compareMirrors(from, to, func(m *Mirror, cfg *raidstorage.Config) []mirrorKey {
		return slices.DeleteFunc(m.keys(cfg), func(k mirrorKey) bool { return k.name == key })
	})
}

// ReloadableKeys returns the keys of [Mirror.keys] that a reload applies.
func ReloadableKeys() (names []string) {
	for _, k := range new(Mirror).keys(new(raidstorage.Config)) {
		if k.live && slices.Contains(TableKeys(), k.name) {
			names = append(names, k.name)
		}
	}
	return names
}
