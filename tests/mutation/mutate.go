package main

import (
	"cmp"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"regexp"
	"slices"
	"strings"
)

// change names the function of package mutant that makes it.
type change string

const (
	alwaysTrue  change = "True"
	alwaysFalse change = "False"
	omitted     change = "Omit"
)

type mutant struct {
	id     int // from 1
	file   string
	line   int
	change change
	text   string // of the expression
}

func (m mutant) String() string {
	return fmt.Sprintf("%d\t%s:%d\t%s\t%s", m.id, m.file, m.line, strings.ToLower(string(m.change)), m.text)
}

// place is an expression to be changed.
type place struct {
	expr   ast.Expr
	change change
}

// mutate returns the source of a file with its mutants, which it numbers from firstID. Every line keeps its number.
func mutate(name string, source []byte, firstID int) (string, []mutant, error) {
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, name, source, parser.SkipObjectResolution)
	if err != nil {
		return "", nil, err
	}
	type insertion struct {
		at   token.Pos
		text string
	}
	var mutants []mutant
	var closing, opening []insertion
	for i, p := range places(file) {
		m := mutant{firstID + i, name, files.Position(p.expr.Pos()).Line, p.change, types.ExprString(p.expr)}
		before, after := fmt.Sprintf("mutant.%s(%d, ", m.change, m.id), ")"
		if m.change == omitted {
			before, after = before+"func() error { return ", " })"
		}
		mutants, opening = append(mutants, m), append(opening, insertion{p.expr.Pos(), before})
		closing = append(closing, insertion{p.expr.End(), after})
	}
	if mutants == nil {
		return string(source), nil, nil
	}
	slices.Reverse(closing) // places lists an expression before its parts
	all := slices.Concat([]insertion{{file.Name.End(), fmt.Sprintf("; import %q", switchPackage)}}, closing, opening)
	slices.SortStableFunc(all, func(a, b insertion) int { return cmp.Compare(a.at, b.at) })
	var out strings.Builder
	done := 0
	for _, in := range all {
		offset := files.Position(in.at).Offset
		out.WriteString(string(source[done:offset]) + in.text)
		done = offset
	}
	return out.String() + string(source[done:]), mutants, nil
}

func places(file *ast.File) (all []place) {
	fsync := regexp.MustCompile(`^([sS]ync(Dir|Parent|FS|Blobs?|Sums|File|Contents|Created|Tail|Locked|Batch)?|Datasync)$`)
	var hasResults ast.Expr // a call that returns more than an error
	for n := range ast.Preorder(file) {
		switch n := n.(type) {
		case *ast.AssignStmt:
			if len(n.Lhs) > len(n.Rhs) {
				hasResults = n.Rhs[0]
			}
		case *ast.IfStmt:
			all = append(all, branchPlaces(n.Cond, n.Else == nil && leaves(n.Body.List))...)
		case *ast.SwitchStmt:
			for _, clause := range n.Body.List {
				if c := clause.(*ast.CaseClause); n.Tag == nil {
					for _, condition := range c.List {
						all = append(all, branchPlaces(condition, true)...)
					}
				}
			}
		case *ast.BinaryExpr:
			for _, operand := range []ast.Expr{n.X, n.Y} {
				switch {
				case operator(operand) == n.Op: // its own operands follow
				case n.Op == token.LAND:
					all = append(all, place{operand, alwaysTrue})
				case n.Op == token.LOR:
					all = append(all, place{operand, alwaysFalse})
				}
			}
		case *ast.CallExpr:
			if name, ok := n.Fun.(*ast.SelectorExpr); ok && n != hasResults && fsync.MatchString(name.Sel.Name) {
				all = append(all, place{n, omitted})
			}
		}
	}
	// Outer expressions come first.
	slices.SortStableFunc(all, func(a, b place) int {
		return cmp.Or(cmp.Compare(a.expr.Pos(), b.expr.Pos()), cmp.Compare(b.expr.End(), a.expr.End()))
	})
	return all
}

// branchPlaces omits the changes that those of the operands imply. It also omits a guard that always fires, which any test would notice.
func branchPlaces(condition ast.Expr, isGuard bool) (all []place) {
	op := operator(condition)
	if op != token.LOR {
		all = append(all, place{condition, alwaysFalse})
	}
	if op != token.LAND && !isGuard {
		all = append(all, place{condition, alwaysTrue})
	}
	return all
}

func operator(e ast.Expr) token.Token {
	if binary, ok := ast.Unparen(e).(*ast.BinaryExpr); ok {
		return binary.Op
	}
	return token.ILLEGAL
}

// leaves reports whether a block only returns, continues or breaks.
func leaves(block []ast.Stmt) bool {
	if len(block) != 1 {
		return false
	}
	switch block[0].(type) {
	case *ast.ReturnStmt, *ast.BranchStmt:
		return true
	}
	return false
}
