package rules

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"testing"
	"unicode/utf8"
)

const (
	maxColumns = 140
	tabColumns = 4
	longLines  = "tests/rules/testdata/long-lines.txt"
)

func columns(line string) int {
	return utf8.RuneCountInString(line) + strings.Count(line, "\t")*(tabColumns-1)
}

// lineHash identifies a line in any file, however gofmt indents and aligns it.
func lineHash(line string) string {
	sum := sha256.Sum256([]byte(strings.Join(strings.Fields(line), " ")))
	return fmt.Sprintf("%x", sum[:4])
}

// TestNewLinesAreShort limits the width of Go source outside tests. The lines that are older than the limit are
// listed by their hashes, so the check needs no history, and they can move.
func TestNewLinesAreShort(t *testing.T) {
	t.Parallel()
	unused := make(map[string]int) // a hash is listed once for each occurrence of its line
	for entry := range strings.Lines(read(t, longLines)) {
		if hash := strings.TrimSpace(entry); hash != "" && !strings.HasPrefix(hash, "#") {
			unused[hash]++
		}
	}
	for _, s := range sources(t) {
		if s.test {
			continue
		}
		for i, line := range strings.Split(read(t, s.name), "\n") {
			width := columns(line)
			if width <= maxColumns {
				continue
			}
			if hash := lineHash(line); unused[hash] > 0 {
				unused[hash]--
			} else {
				t.Errorf("%s:%d has %d columns, at most %d are allowed (a tab counts as %d)", s.name, i+1, width, maxColumns, tabColumns)
			}
		}
	}
	for hash, n := range unused {
		if n > 0 {
			t.Errorf("%d long lines with the hash %s are gone; remove as many entries from %s", n, hash, longLines)
		}
	}
}
