package rules

import (
	"strings"
	"testing"
	"unicode/utf8"
)

const (
	maxColumns = 140
	tabColumns = 4
	// maxLongLines is per 10,000 lines. It leaves space for lines that are long because of one string.
	maxLongLines = 25
)

func columns(line string) int {
	return utf8.RuneCountInString(line) + strings.Count(line, "\t")*(tabColumns-1)
}

func TestLongLinesAreRare(t *testing.T) {
	t.Parallel()
	var all, long int
	for _, s := range sources(t) {
		if s.test {
			continue
		}
		for line := range strings.Lines(read(t, s.name)) {
			all++
			if columns(strings.TrimSuffix(line, "\n")) > maxColumns {
				long++
			}
		}
	}
	if allowed := all * maxLongLines / 10_000; long > allowed {
		t.Errorf("%d lines outside tests have more than %d columns, at most %d may (a tab counts as %d)", long, maxColumns, allowed, tabColumns)
	}
}
