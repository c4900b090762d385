package rules

import (
	"go/ast"
	"go/token"
	"go/types"
	"slices"
	"testing"
)

func TestOneStatementDoesOneThing(t *testing.T) {
	t.Parallel()
	const maxAssignments = 3
	for _, s := range sources(t) {
		if s.test {
			continue
		}
		for node := range ast.Preorder(s.file) {
			switch n := node.(type) {
			case *ast.IfStmt:
				if beginsWithUnrelatedStatement(n) {
					t.Errorf("%s: the if begins with an unrelated statement; give that its own line", s.at(n))
				}
			case *ast.AssignStmt:
				if len(n.Rhs) > maxAssignments {
					t.Errorf("%s: the statement has %d assignments, at most %d are allowed", s.at(n), len(n.Rhs), maxAssignments)
				}
			}
		}
	}
}

// beginsWithUnrelatedStatement reports whether the first statement of s declares nothing, and sets nothing that the
// condition reads. Such an if looks like an error check.
func beginsWithUnrelatedStatement(s *ast.IfStmt) bool {
	switch first := s.Init.(type) {
	case nil:
		return false
	case *ast.AssignStmt:
		return first.Tok != token.DEFINE && !containsAny(s.Cond, first.Lhs...)
	case *ast.IncDecStmt:
		return !containsAny(s.Cond, first.X)
	default:
		return true
	}
}

func containsAny(whole ast.Expr, parts ...ast.Expr) bool {
	var texts []string
	for _, part := range parts {
		texts = append(texts, types.ExprString(part))
	}
	for node := range ast.Preorder(whole) {
		if e, ok := node.(ast.Expr); ok && slices.Contains(texts, types.ExprString(e)) {
			return true
		}
	}
	return false
}
