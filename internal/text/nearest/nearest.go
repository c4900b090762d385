// Package nearest suggests corrections for mistyped names.
package nearest

import (
	"slices"
	"strings"
)

// maxName bounds the work for a name that is too long to be a typo.
const maxName = 256

// First returns known sorted by edit distance to unknown, ignoring case. The sort is stable.
func First(unknown string, known []string) []string {
	sorted := slices.Clone(known)
	if len(unknown) > maxName {
		return sorted
	}
	far := make(map[string]int, len(known))
	for _, name := range known {
		far[name] = len(unknown) + len(name)
		if len(name) <= maxName {
			far[name] = Distance(strings.ToLower(unknown), strings.ToLower(name))
		}
	}
	slices.SortStableFunc(sorted, func(a, b string) int { return far[a] - far[b] })
	return sorted
}

// Distance returns the number of byte insertions, deletions, substitutions and adjacent
// transpositions that turn a into b. It takes time proportional to the product of their lengths.
func Distance(a, b string) int {
	last, row, next := make([]int, len(b)+1), make([]int, len(b)+1), make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := 1; i <= len(a); i++ {
		next[0] = i
		for j := 1; j <= len(b); j++ {
			differs := 1
			if a[i-1] == b[j-1] {
				differs = 0
			}
			next[j] = min(row[j]+1, next[j-1]+1, row[j-1]+differs)
			if i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1] {
				next[j] = min(next[j], last[j-2]+1)
			}
		}
		last, row, next = row, next, last
	}
	return row[len(b)]
}
