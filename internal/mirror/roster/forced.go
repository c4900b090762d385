package roster

import "slices"

// WasForced reports whether an earlier start has forced the same backends, so that the request is a leftover.
// A mirror ignores it, and the server must predict that before it opens the mirror. last and earlier are the sorted
// names that the membership record keeps, in Forced and Obeyed.
func WasForced(force, last []string, earlier [][]string) bool {
	force = slices.Compact(slices.Sorted(slices.Values(force)))
	same := func(names []string) bool { return slices.Equal(names, force) }
	return len(force) > 0 && (same(last) || slices.ContainsFunc(earlier, same))
}
