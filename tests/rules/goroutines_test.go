package rules

import (
	"go/ast"
	"go/types"
	"path"
	"strings"
	"testing"
)

// TestGoroutinesAreCheckedForLeaks requires a leak check in the tests of every package of the product that starts a
// goroutine. A package without tests must be imported by one that has the check.
func TestGoroutinesAreCheckedForLeaks(t *testing.T) {
	t.Parallel()
	hasTests, isChecked := make(map[string]bool), make(map[string]bool)
	starts := make(map[string]string) // one place in each package
	for _, s := range sources(t) {
		hasTests[s.pkg] = hasTests[s.pkg] || s.test
		for n := range ast.Preorder(s.file) {
			switch {
			case s.test && checksLeaks(n):
				isChecked[s.pkg] = true
			case !s.test && startsGoroutine(n):
				starts[s.pkg] = s.at(n)
			}
		}
	}
	hasCheckedUser := make(map[string]bool)
	for _, p := range packages(t) {
		for _, imported := range p.Imports {
			hasCheckedUser[imported] = hasCheckedUser[imported] || isChecked[p.name]
		}
	}
	for name, place := range starts {
		isForTests := strings.HasPrefix(name, "internal/testkit/") || strings.HasPrefix(name, "tests/")
		isCovered := isChecked[name] || !hasTests[name] && hasCheckedUser[path.Join(modulePath, name)]
		if !isForTests && !isCovered {
			t.Errorf("%s starts a goroutine, so its package needs a TestMain that calls testutil.RunWithLeakCheck", place)
		}
	}
}

func checksLeaks(n ast.Node) bool {
	call, ok := n.(*ast.CallExpr)
	if !ok {
		return false
	}
	name := types.ExprString(call.Fun)
	return name == "testutil.RunWithLeakCheck" || name == "goleak.VerifyTestMain" // the examples use no internal package
}

// startsGoroutine reports whether n is a go statement, or a call such as WaitGroup.Go.
func startsGoroutine(n ast.Node) bool {
	switch n := n.(type) {
	case *ast.GoStmt:
		return true
	case *ast.CallExpr:
		method, ok := n.Fun.(*ast.SelectorExpr)
		return ok && method.Sel.Name == "Go"
	}
	return false
}
