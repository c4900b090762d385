package rules

import (
	"go/ast"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// TestFullOnlyListNamesTestsAndSteps finds lines of .ci/full-only that have no effect.
func TestFullOnlyListNamesTestsAndSteps(t *testing.T) {
	t.Parallel()
	var tests []string
	for _, s := range sources(t) {
		for _, decl := range s.file.Decls {
			if f, ok := decl.(*ast.FuncDecl); ok && s.test {
				tests = append(tests, f.Name.Name)
			}
		}
	}
	script := read(t, ".ci/run")
	for line := range strings.Lines(read(t, ".ci/full-only")) {
		fields := strings.Fields(line)
		if len(fields) == 0 || fields[0] == "#" {
			continue
		}
		if len(fields) != 2 {
			t.Errorf("%q is not a step and a test", line)
			continue
		}
		step, test := fields[0], fields[1]
		if !strings.Contains(script, "$(full_only "+step) {
			t.Errorf("%s: the step %s does not read the list", test, step)
		}
		function, _, _ := strings.Cut(test, "/")
		if !slices.ContainsFunc(tests, regexp.MustCompile("^"+function+"$").MatchString) {
			t.Errorf("no test is named %s", function)
		}
	}
}
