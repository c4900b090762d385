package rules

import (
	"regexp"
	"testing"
)

// TestRetiredWords keeps the project-specific words that the glossary in CONTRIBUTING.md
// replaces out of the manual. Released names and messages can still be quoted as code.
func TestRetiredWords(t *testing.T) {
	t.Parallel()
	code := regexp.MustCompile("(?s)```.*?```|`[^`]*`")
	retired := regexp.MustCompile(`(?i)\b(mend(s|ed|ing)?|keepers?|seats?|lends?|lenders?|foretells?|foretold|deposed|verbs?|whoever|somebody)\b`)
	for _, name := range pages(t) {
		for _, word := range retired.FindAllString(code.ReplaceAllString(read(t, name), ""), -1) {
			t.Errorf("%s uses the retired word %q; see the glossary in CONTRIBUTING.md", name, word)
		}
	}
}
