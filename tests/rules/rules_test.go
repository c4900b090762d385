package rules

import (
	"go/ast"
	"go/token"
	"go/types"
	"slices"
	"strconv"
	"strings"
	"testing"
)

func position(line int) string { return strconv.Itoa(line) }

// mayImportModule reports whether the non-test code of package from may import a package of another
// module.
func mayImportModule(from, path string) bool {
	if strings.HasPrefix(path, "github.com/hashicorp/go-multierror") || strings.HasPrefix(path, "golang.org/x/sync/") {
		return true
	}
	if strings.HasPrefix(path, "golang.org/x/sys/") {
		return from != "" // the root is portable
	}
	if strings.HasPrefix(path, "github.com/prometheus/") {
		users := []string{"admin", "metrics", "internal/services/promstatus", "examples/fileserver"}
		return slices.Contains(users, from) // a mirror alone links no Prometheus
	}
	if strings.HasPrefix(path, "github.com/klauspost/compress/") || path == "filippo.io/age" {
		return from == "archive"
	}
	if strings.HasPrefix(path, "github.com/minio/minio-go/") {
		return from == "archive/s3"
	}
	if path == "golang.org/x/crypto/x509roots/fallback" { // it changes what the whole program trusts
		return from == "cmd/zeoraid"
	}
	if path == "github.com/cespare/xxhash/v2" { // the metrics link it anyway
		return from == "internal/server/restoring/transfer"
	}
	if strings.HasPrefix(path, "github.com/coreos/go-systemd/") {
		return isIn(from, "cmd/zeoraid", "internal/server/process")
	}
	if slices.ContainsFunc([]string{"go.etcd.io/", "go.uber.org/zap", "golang.org/x/net/dns/", "google.golang.org/", "github.com/grpc-ecosystem/"}, func(prefix string) bool { return strings.HasPrefix(path, prefix) }) {
		return from == "internal/server/process/member" // see TestPublicPackagesLinkOnlyWhatTheyNeed
	}
	if path == "go.uber.org/goleak" {
		return from == "internal/testkit/testutil"
	}
	tests := from == "storagetest" || from == "internal/testkit/mirrorfixture"
	return tests && strings.HasPrefix(path, "github.com/google/go-cmp/")
}

func TestImports(t *testing.T) {
	t.Parallel()
	for _, p := range packages(t) {
		for _, path := range p.Imports {
			first, _, _ := strings.Cut(path, "/")
			to, ours := strings.CutPrefix(path+"/", modulePath+"/")
			switch {
			case ours:
				if to = strings.TrimSuffix(to, "/"); !mayImport(p.name, to) {
					t.Errorf("package %q must not import %q", p.name, to)
				}
			case strings.Contains(first, ".") && !mayImportModule(p.name, path):
				t.Errorf("package %q must not import %s", p.name, path)
			}
		}
	}
}

// TestEachPackageHasItsPlaceInTheMap keeps internal grouped, and docs/develop/internals.md complete.
func TestEachPackageHasItsPlaceInTheMap(t *testing.T) {
	t.Parallel()
	page := read(t, "docs/develop/internals.md")
	for _, p := range packages(t) {
		parts := strings.Split(p.name, "/")
		folder := parts[0]
		if folder == "internal" {
			if len(parts) < 3 {
				t.Errorf("package %s is in none of the groups of internal", p.name)
				continue
			}
			folder += "/" + parts[1]
			if parts[1] == "server" {
				folder += "/" + parts[2]
			}
		}
		if folder != "" && !strings.Contains(page, "\n| `"+folder+"` |") {
			t.Errorf("docs/develop/internals.md has no line for %s", folder)
		}
	}
}

func TestLengths(t *testing.T) {
	t.Parallel()
	const maxFile, maxFunction = 1000, 80
	for _, s := range sources(t) {
		if s.lines > maxFile {
			t.Errorf("%s has %d lines, at most %d are allowed", s.name, s.lines, maxFile)
		}
		s.functions(func(f *ast.FuncDecl) {
			if n := s.ownLength(f); n > maxFunction && !s.test {
				t.Errorf("%s: %s has %d lines, at most %d are allowed", s.at(f), f.Name.Name, n, maxFunction)
			}
		})
	}
}

// TestDocumentation checks that every exported name has a doc comment, except for self-explanatory
// methods.
func TestDocumentation(t *testing.T) {
	t.Parallel()
	obvious := []string{"Error", "Unwrap"}
	for _, s := range sources(t) {
		if s.test || s.file.Name.Name == "main" {
			continue
		}
		for _, d := range s.file.Decls {
			switch d := d.(type) {
			case *ast.FuncDecl:
				if d.Name.IsExported() && d.Doc == nil && exportedReceiver(d) && !slices.Contains(obvious, d.Name.Name) {
					t.Errorf("%s: %s has no doc comment", s.at(d), d.Name.Name)
				}
			case *ast.GenDecl:
				for _, spec := range d.Specs {
					for _, name := range undocumented(d, spec) {
						t.Errorf("%s: %s has no doc comment", s.at(spec), name)
					}
				}
			}
		}
	}
}

// exportedReceiver reports whether f is a function, or a method of an exported type.
func exportedReceiver(f *ast.FuncDecl) bool {
	if f.Recv == nil {
		return true
	}
	typ := f.Recv.List[0].Type
	if star, ok := typ.(*ast.StarExpr); ok {
		typ = star.X
	}
	if generic, ok := typ.(*ast.IndexExpr); ok {
		typ = generic.X
	}
	name, ok := typ.(*ast.Ident)
	return ok && name.IsExported()
}

// undocumented returns the exported names in spec that have neither a comment of their own nor one
// on their group.
func undocumented(d *ast.GenDecl, spec ast.Spec) (names []string) {
	switch spec := spec.(type) {
	case *ast.TypeSpec:
		if spec.Name.IsExported() && spec.Doc == nil && d.Doc == nil {
			names = append(names, spec.Name.Name)
		}
	case *ast.ValueSpec:
		for _, name := range spec.Names {
			if name.IsExported() && spec.Doc == nil && spec.Comment == nil && d.Doc == nil {
				names = append(names, name.Name)
			}
		}
	}
	return names
}

// TestNoPackageState forbids init functions and package variables, except for interface assertions,
// error values, embedded files and fixed unexported tables.
func TestNoPackageState(t *testing.T) {
	t.Parallel()
	for _, s := range sources(t) {
		s.functions(func(f *ast.FuncDecl) {
			if f.Name.Name == "init" && f.Recv == nil {
				t.Errorf("%s: there is an init function", s.at(f))
			}
		})
		if s.test {
			continue // tests may have flags and error values
		}
		for _, d := range s.file.Decls {
			g, ok := d.(*ast.GenDecl)
			if !ok || g.Tok != token.VAR || embeds(g) {
				continue
			}
			for _, spec := range g.Specs {
				v := spec.(*ast.ValueSpec) // always holds in a var declaration
				for i, name := range v.Names {
					if name.Name != "_" && !(i < len(v.Values) && harmless(name, v.Values[i])) {
						t.Errorf("%s: package variable %s", s.at(spec), name.Name)
					}
				}
			}
		}
	}
}

// embeds reports whether a declaration has a go:embed directive.
func embeds(g *ast.GenDecl) bool {
	return g.Doc != nil && strings.HasPrefix(g.Doc.List[len(g.Doc.List)-1].Text, "//go:embed ")
}

// harmless reports whether a package variable is an error value or a table.
func harmless(name *ast.Ident, value ast.Expr) bool {
	switch v := value.(type) {
	case *ast.CallExpr:
		return (strings.HasPrefix(name.Name, "Err") || strings.HasPrefix(name.Name, "err")) && called(v) == "errors.New"
	case *ast.SelectorExpr: // re-exported
		return strings.HasPrefix(name.Name, "Err") && v.Sel.Name == name.Name
	case *ast.CompositeLit:
		array, ok := v.Type.(*ast.ArrayType)
		return ok && array.Len != nil && !name.IsExported()
	}
	return false
}

// called returns the name of the called function, such as "errors.New", if it is a plain name.
func called(c *ast.CallExpr) string {
	if sel, ok := c.Fun.(*ast.SelectorExpr); ok {
		if x, ok := sel.X.(*ast.Ident); ok {
			return x.Name + "." + sel.Sel.Name
		}
		return "." + sel.Sel.Name
	}
	return ""
}

// inBubbles lists the files that run only in a testing/synctest bubble, where sleeping advances
// simulated time. Files that import that package need not be listed.
func inBubbles() []string {
	return []string{"tests/mirrortests/startup_select_test.go", "tests/mirrortests/startup_select_restored_test.go",
		"tests/mirrortests/recovery_interrupted_test.go", "internal/testkit/mirrorfixture/disk.go",
		"tests/histories/memory_end_test.go", "tests/histories/memory_faults_test.go",
		"tests/histories/site_events_test.go", "tests/histories/site_pack_test.go",
		"tests/mirrortests/backend_open_long_test.go", "tests/mirrortests/rewind_long_test.go",
		"tests/mirrortests/rewind_sources_test.go",
		"tests/mirrortests/role_spare_test.go", "tests/mirrortests/startup_select_restored_long_test.go",
		"internal/server/process/autopack/autopack_long_test.go",
		"zeoclient/reconnect_test.go", "archive/unavailable_test.go"}
}

// Without rule D1: A page fault hangs. The garbage collector waits for that thread, and every other
// thread waits for the collector.
func TestNoFileMapping(t *testing.T) {
	t.Parallel()
	for _, s := range sources(t) {
		ast.Inspect(s.file, func(n ast.Node) bool {
			if c, ok := n.(*ast.CallExpr); ok && strings.HasSuffix(called(c), ".Mmap") && !s.test && types.ExprString(c.Args[0]) != "-1" {
				t.Errorf("%s: a file is mapped into memory", s.at(n))
			}
			return true
		})
	}
}

// TestNoSleep forbids sleeping, which makes code slow, or flaky on a slow machine.
func TestNoSleep(t *testing.T) {
	t.Parallel()
	for _, s := range sources(t) {
		bubble := slices.Contains(inBubbles(), s.name) || s.imports("testing/synctest")
		ast.Inspect(s.file, func(n ast.Node) bool {
			if c, ok := n.(*ast.CallExpr); ok && called(c) == "time.Sleep" && !bubble {
				t.Errorf("%s: time.Sleep", s.at(n))
			}
			return true
		})
	}
}
