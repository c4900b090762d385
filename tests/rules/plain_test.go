package rules

import (
	"go/ast"
	"go/types"
	"path"
	"slices"
	"strings"
	"testing"
)

// plainTestFiles returns the test files that `go test` compiles without tags.
func plainTestFiles(t *testing.T) []source {
	t.Helper()
	plain := make(map[string]bool)
	for _, p := range packages(t) {
		for _, base := range slices.Concat(p.TestGoFiles, p.XTestGoFiles) {
			plain[path.Join(p.name, base)] = true
		}
	}
	return slices.DeleteFunc(slices.Clone(sources(t)), func(s source) bool { return !plain[s.name] })
}

// TestPlainTestsStartNoProcesses keeps `go test ./...` short. Tests that start processes wait in real
// time, and those that build programs take minutes with an empty build cache.
func TestPlainTestsStartNoProcesses(t *testing.T) {
	t.Parallel()
	starters := []string{
		"exec.Command", "exec.CommandContext", "exec.Cmd", "os.StartProcess", "syscall.ForkExec",
		"os.Executable", "hosttest.Program", "testutil.Shell", "fsynctest.Run",
	}
	exceptions := map[string]string{
		"tests/compat/source_test.go":      "go list provides the exported API",
		"tests/maintenance/bench_test.go":  "it has only a benchmark",
		"tests/rules/dependencies_test.go": "go list provides the imports",
		"tests/rules/module_test.go":       "go list provides the packages",
	}
	found := make(map[string]bool)
	for _, s := range plainTestFiles(t) {
		ast.Inspect(s.file, func(n ast.Node) bool {
			if e, ok := n.(*ast.SelectorExpr); ok && slices.Contains(starters, types.ExprString(e)) {
				found[s.name] = true
				if exceptions[s.name] == "" {
					t.Errorf("%s: %s belongs in a file with the build tag long", s.at(e), types.ExprString(e))
				}
			}
			return true
		})
	}
	for name := range exceptions {
		if !found[name] {
			t.Errorf("%s needs no exception", name)
		}
	}
}

// TestLongTestsLeavePlainOnes finds packages that `go test ./...` no longer tests at all.
func TestLongTestsLeavePlainOnes(t *testing.T) {
	t.Parallel()
	tested := make(map[string]bool)
	for _, s := range plainTestFiles(t) {
		s.functions(func(f *ast.FuncDecl) {
			if name := f.Name.Name; strings.HasPrefix(name, "Test") && name != "TestMain" {
				tested[s.pkg] = true
			}
		})
	}
	for _, s := range sources(t) {
		if s.test && !tested[s.pkg] && len(s.file.Comments) > 0 && strings.HasPrefix(s.file.Comments[0].List[0].Text, "//go:build long") {
			t.Errorf("%s has the build tag long, and its package has no test without tags", s.name)
		}
	}
}
