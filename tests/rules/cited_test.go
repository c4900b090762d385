package rules

import (
	"io/fs"
	"os"
	"path"
	"regexp"
	"strings"
	"testing"
)

// listedRules returns the number of rows that each rule has in docs/develop/rules.md.
func listedRules(t *testing.T) map[string]int {
	t.Helper()
	known := make(map[string]int)
	for _, m := range regexp.MustCompile(`(?m)^\| ([A-Z][0-9]+) \|`).FindAllStringSubmatch(read(t, "docs/develop/rules.md"), -1) {
		known[m[1]]++
	}
	return known
}

// TestCitedRules checks that each rule cited in a comment appears exactly once in docs/develop/rules.md.
func TestCitedRules(t *testing.T) {
	t.Parallel()
	known := listedRules(t)
	for rule, n := range known {
		if n > 1 {
			t.Errorf("docs/develop/rules.md has %s %d times", rule, n)
		}
	}
	cited := regexp.MustCompile(`\b[A-HJ-NPRSVWY][0-9]{1,2}\b`)
	found := 0
	for _, f := range sources(t) {
		if strings.HasPrefix(f.name, "zeo") || strings.HasPrefix(f.name, "internal/zeo/zeowire") {
			continue // M5 is an encoding there
		}
		for _, group := range f.file.Comments {
			for _, rule := range cited.FindAllString(group.Text(), -1) {
				if found++; known[rule] == 0 {
					t.Errorf("%s: %s is not in docs/develop/rules.md", f.at(group), rule)
				}
			}
		}
	}
	if found < 100 {
		t.Errorf("comments cite %d rules only", found)
	}
}

// TestEachRuleHasOneCounterexampleInATest checks the comment paragraphs that lead from a rule in
// docs/develop/rules.md to its test.
func TestEachRuleHasOneCounterexampleInATest(t *testing.T) {
	t.Parallel()
	known := listedRules(t)
	paragraph := regexp.MustCompile(`(?m)^[ \t]*(?://|#) Without rule (\w+): \S`)
	files := make(map[string][]string) // by rule
	for _, name := range testFiles(t) {
		for _, m := range paragraph.FindAllStringSubmatch(read(t, name), -1) {
			rule := m[1]
			files[rule] = append(files[rule], name)
			if known[rule] == 0 {
				t.Errorf("%s has a counterexample of rule %s, which is not in docs/develop/rules.md", name, rule)
			}
		}
	}
	optional := regexp.MustCompile(`^([PFG][0-9]+|C5|H5)$`)
	for rule := range known {
		switch n := len(files[rule]); {
		case n > 1:
			t.Errorf("rule %s has %d counterexamples, want one: %v", rule, n, files[rule])
		case n == 0 && !optional.MatchString(rule):
			t.Errorf(`rule %s has no counterexample; add the comment "Without rule %[1]s: ..." to its test`, rule)
		}
	}
}

// testFiles returns the paths in the module of the Go and Python test files.
func testFiles(t *testing.T) (names []string) {
	t.Helper()
	for _, f := range sources(t) {
		if f.test {
			names = append(names, f.name)
		}
	}
	for _, pattern := range []string{"*/testdata/*.py", "tests/*/testdata/*.py", "packaging/*_check.py", "python/tests/*.py", "python/tests/*/*.py"} {
		scripts, err := fs.Glob(os.DirFS(root), pattern)
		if err != nil {
			t.Fatal(err)
		}
		names = append(names, scripts...)
	}
	return names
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
	for _, page := range []string{"docs/develop/internals.md", "docs/develop/rules.md"} {
		found += look(page, read(t, page))
	}
	if found < 100 {
		t.Errorf("%d files are named only", found)
	}
}
