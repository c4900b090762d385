package rules

import (
	"bytes"
	"encoding/json"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
)

// root is the module's directory, relative to this package.
const root = "../.."

// modulePath is the module's name in go.mod.
const modulePath = "github.com/zeoraid/raidstorage"

// pkg is a package as reported by `go list -json`.
type pkg struct {
	ImportPath     string
	Dir            string
	GoFiles        []string
	IgnoredGoFiles []string // with a build tag
	TestGoFiles    []string
	XTestGoFiles   []string
	Imports        []string // of GoFiles

	name string // the import path in the module, "" for the root
}

// packages lists the module's packages. The tests share the result.
func packages(t *testing.T) []pkg {
	t.Helper()
	all, err := listPackages()
	if err != nil || len(all) < 4 {
		t.Fatalf("go list found %d packages: %v", len(all), err)
	}
	return all
}

var listPackages = sync.OnceValues(func() (all []pkg, err error) {
	// Without a list of fields, go list also determines which packages are stale.
	cmd := exec.Command("go", "list", "-json=ImportPath,Dir,GoFiles,IgnoredGoFiles,TestGoFiles,XTestGoFiles,Imports", "./...")
	cmd.Dir, cmd.Stderr = root, os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, err
	}
	for d := json.NewDecoder(bytes.NewReader(out)); d.More(); {
		var p pkg
		if err := d.Decode(&p); err != nil {
			return nil, err
		}
		p.name = strings.TrimPrefix(strings.TrimPrefix(p.ImportPath, modulePath), "/")
		all = append(all, p)
	}
	return all, touch()
})

// touch opens all directories, so that the go command invalidates the cached test result when a
// file is added.
func touch() error {
	return filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() && path != root && strings.HasPrefix(d.Name(), ".") {
			return fs.SkipDir
		}
		return err
	})
}

// source is a parsed file.
type source struct {
	name  string // its path in the module
	pkg   string // the package's path in the module
	test  bool   // a _test.go file
	lines int
	file  *ast.File
	fset  *token.FileSet
}

// at returns the position of n, for messages.
func (s source) at(n ast.Node) string {
	p := s.fset.Position(n.Pos())
	return s.name + ":" + position(p.Line)
}

func (s source) imports(path string) bool {
	return slices.ContainsFunc(s.file.Imports, func(i *ast.ImportSpec) bool { return i.Path.Value == strconv.Quote(path) })
}

// ownLength returns the number of lines of f, excluding function literals, because a table of small
// functions is as readable as its entries.
func (s source) ownLength(f *ast.FuncDecl) int {
	lines := func(n ast.Node) int { return s.fset.Position(n.End()).Line - s.fset.Position(n.Pos()).Line }
	n := lines(f) + 1
	ast.Inspect(f, func(inner ast.Node) bool {
		literal, ok := inner.(*ast.FuncLit)
		if ok {
			n -= lines(literal)
		}
		return !ok
	})
	return n
}

// functions calls f for each function declaration.
func (s source) functions(f func(*ast.FuncDecl)) {
	for _, d := range s.file.Decls {
		if fn, ok := d.(*ast.FuncDecl); ok {
			f(fn)
		}
	}
}

// sources parses all Go files of the module, whatever their build tags. The tests share the result.
func sources(t *testing.T) []source {
	t.Helper()
	all, err := parseSources()
	if err != nil || len(all) == 0 {
		t.Fatalf("%d files were parsed: %v", len(all), err)
	}
	return all
}

var parseSources = sync.OnceValues(func() (all []source, err error) {
	listed, err := listPackages()
	if err != nil {
		return nil, err
	}
	for _, p := range listed {
		for _, base := range slices.Concat(p.GoFiles, p.IgnoredGoFiles, p.TestGoFiles, p.XTestGoFiles) {
			text, err := os.ReadFile(filepath.Join(p.Dir, base))
			if err != nil {
				return nil, err
			}
			s := source{
				name: strings.TrimPrefix(p.name+"/"+base, "/"), pkg: p.name,
				test: strings.HasSuffix(base, "_test.go"), lines: bytes.Count(text, []byte("\n")), fset: token.NewFileSet(),
			}
			if s.file, err = parser.ParseFile(s.fset, s.name, text, parser.ParseComments|parser.SkipObjectResolution); err != nil {
				return nil, err
			}
			all = append(all, s)
		}
	}
	return all, nil
})

// typeCheck checks a package, named by its path in the module, without its tests, and returns its selector expressions.
func typeCheck(t *testing.T, name string) (*token.FileSet, *types.Package, map[*ast.SelectorExpr]*types.Selection) {
	t.Helper()
	all := packages(t)
	p := all[slices.IndexFunc(all, func(p pkg) bool { return p.name == name })]
	list := slices.Concat([]string{"list", "-export", "-deps", "-f", "{{.ImportPath}} {{.Export}}"}, p.Imports)
	cmd := exec.CommandContext(t.Context(), "go", list...)
	cmd.Dir, cmd.Stderr = root, t.Output()
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}
	exports := make(map[string]string)
	for line := range strings.Lines(string(out)) {
		path, file, _ := strings.Cut(strings.TrimSpace(line), " ")
		exports[path] = file
	}
	fset := token.NewFileSet()
	var files []*ast.File
	for _, base := range p.GoFiles {
		f, err := parser.ParseFile(fset, filepath.Join(p.Dir, base), nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, f)
	}
	open := func(path string) (io.ReadCloser, error) { return os.Open(exports[path]) }
	config := types.Config{Importer: importer.ForCompiler(fset, "gc", open)}
	info := types.Info{Selections: make(map[*ast.SelectorExpr]*types.Selection)}
	checked, err := config.Check(p.ImportPath, fset, files, &info)
	if err != nil {
		t.Fatal(err)
	}
	return fset, checked, info.Selections
}
