package rules

import (
	"path"
	"regexp"
	"strings"
	"testing"
)

// TestCitedRules checks that each rule cited in a comment appears exactly once in docs/rules.md.
func TestCitedRules(t *testing.T) {
	t.Parallel()
	known := make(map[string]int)
	for _, m := range regexp.MustCompile(`(?m)^\| ([A-Z][0-9]+) \|`).FindAllStringSubmatch(read(t, "docs/rules.md"), -1) {
		known[m[1]]++
	}
	for rule, n := range known {
		if n > 1 {
			t.Errorf("docs/rules.md has %s %d times", rule, n)
		}
	}
	cited := regexp.MustCompile(`\b[CFGHJKLMPRSV][0-9]{1,2}\b`)
	found := 0
	for _, f := range sources(t) {
		if strings.HasPrefix(f.name, "zeo") || strings.HasPrefix(f.name, "internal/zeo") {
			continue // M5 is an encoding there
		}
		for _, group := range f.file.Comments {
			for _, rule := range cited.FindAllString(group.Text(), -1) {
				if found++; known[rule] == 0 {
					t.Errorf("%s: %s is not in docs/rules.md", f.at(group), rule)
				}
			}
		}
	}
	if found < 100 {
		t.Errorf("comments cite %d rules only", found)
	}
}

// TestNamedFiles checks that each Go file mentioned in a comment or a page exists.
func TestNamedFiles(t *testing.T) {
	t.Parallel()
	all := sources(t)
	known := make(map[string]bool)
	for _, f := range all {
		known[path.Base(f.name)] = true
	}
	named := regexp.MustCompile(`\b[a-z][a-z0-9_]*\.go\b`)
	look := func(where, text string) (found int) {
		for _, name := range named.FindAllString(text, -1) {
			if found++; !known[name] {
				t.Errorf("%s: there is no %s", where, name)
			}
		}
		return found
	}
	found := 0
	for _, f := range all {
		for _, group := range f.file.Comments {
			found += look(f.at(group), group.Text())
		}
	}
	for _, page := range []string{"docs/internals.md", "docs/rules.md"} {
		found += look(page, read(t, page))
	}
	if found < 100 {
		t.Errorf("%d files are named only", found)
	}
}
