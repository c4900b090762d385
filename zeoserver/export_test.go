package zeoserver

import (
	"maps"
	"slices"
)

// Methods returns the number of required arguments of each method in the table, and the sorted names.
func Methods() (names []string, arguments map[string]int) {
	arguments = make(map[string]int)
	for name, m := range methodTable() {
		arguments[name] = m.min
	}
	return slices.Sorted(maps.Keys(arguments)), arguments
}

// MaxReloads is how often a load is repeated.
const MaxReloads = maxReloads
