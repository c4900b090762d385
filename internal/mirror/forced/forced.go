// Package forced decides whether a request for a forced start is a leftover. A mirror ignores such a request,
// and the server must predict that before it opens the mirror.
package forced

import "slices"

// WasApplied reports whether an earlier start has forced the same backends. last and earlier are the sorted
// names that the membership record keeps, in Forced and Obeyed.
func WasApplied(force, last []string, earlier [][]string) bool {
	force = slices.Compact(slices.Sorted(slices.Values(force)))
	same := func(names []string) bool { return slices.Equal(names, force) }
	return len(force) > 0 && (same(last) || slices.ContainsFunc(earlier, same))
}
