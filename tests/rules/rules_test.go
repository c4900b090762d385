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

// mayImport reports whether package from may import package to. Both are paths within the module,
// and "" is the root. Tests may import whatever they compose.
func mayImport(from, to string) bool {
	in := func(path string, dirs ...string) bool {
		return slices.ContainsFunc(dirs, func(dir string) bool { return path == dir || strings.HasPrefix(path, dir+"/") })
	}
	switch {
	case in(to, "examples", "cmd"): // programs are not libraries
		return in(from, "cmd") && in(to, "cmd")
	case from == "internal/testkit/testutil": // the tests of any package can import it without a cycle
		return false
	case in(to, "internal/testkit", "tests", "filestorage/internal/logtest"): // not for the product
		return in(from, "internal/testkit", "tests", "filestorage/internal/logtest")
	case in(from, "config", "admin", "cmd", "examples", "internal/server", "internal/server/setup/archiveurl"): // these compose the other packages
		return true
	case from == "internal/testkit/configtest": // it opens and serves configurations
		return true
	case in(to, "internal/server"): // the library does not link the server
		return false
	case from == "backup", from == "internal/services/backups": // they connect archivers to a mirror
		return to == "" || to == "storage" || to == "archive" || in(to, "internal/base", "internal/disk", "internal/mirror", "internal/text")
	case from == "storage": // every backend links the contract
		return in(to, "internal/base/opening", "internal/base/silence", "internal/base/backoff", "internal/base/errtype", "internal/base/readers", "internal/base/loadhint", "internal/base/txlink", "internal/base/horizon", "internal/base/checksum")
	case to == "storage":
		return true
	case from == "internal/server/hosts/remote" && (to == "" || to == "internal/server/hosts/cluster"): // it exports and dials plain storages
		return false
	case to == "": // backends, the server and the mirror's own parts do not link the mirror
		return in(from, "internal/hosts", "internal/testkit/clustertest", "monitor", "metrics", "internal/services/promstatus", "internal/server/process/autopack", "internal/server/hosts/succession", "internal/server/restoring/migrate", "storagetest", "internal/testkit/mirrorfixture", "internal/testkit/lineartest", "internal/server/reports/loadgen")
	case from == "": // the mirror knows no backend, file format or protocol
		return in(to, "internal") && !in(to, "internal/hosts", "internal/zeo", "internal/format/pickle", "internal/format/pickleref", "internal/format/btrees")
	case in(to, "filestorage/internal"):
		return in(from, "filestorage")
	case in(to, "internal/hosts"):
		return in(from, "internal/hosts", "internal/server/restoring/migrate", "internal/testkit/clustertest", "internal/testkit/lineartest")
	case in(to, "internal"):
		return true
	case to == "zodb":
		return in(from, "internal/inspect", "kv")
	case to == "archive": // stores implement its interface, it holds the consistent points, and it has metrics
		return in(from, "archive", "metrics", "internal/server/restoring/consistent")
	case from == "internal/testkit/hosttest": // it reaches hosts only as processes and as storages
		return to == "storagetest"
	case from == "storagetest" && to == "filestorage": // it mirrors the tested backend with a file
		return true
	case in(from, "internal/testkit/filefixture", "filestorage/internal/logtest"):
		return to == "filestorage"
	case from == "archive": // it verifies by restoring a file
		return to == "filestorage"
	case in(to, "zeoclient", "zeoserver"): // hosts reach each other's backends through ZEO
		return in(from, "internal/hosts", "door", "internal/server/hosts/gateway")
	}
	return in(from, "storagetest", "internal/testkit/mirrorfixture") && in(to, "memstorage", "storagetest")
}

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
		return strings.HasPrefix(from, "cmd/zeoraid")
	}
	if slices.ContainsFunc([]string{"go.etcd.io/", "go.uber.org/zap", "golang.org/x/net/dns/", "google.golang.org/", "github.com/grpc-ecosystem/"}, func(prefix string) bool { return strings.HasPrefix(path, prefix) }) {
		return from == "internal/server/process/member" // no library can import it
	}
	if path == "go.uber.org/goleak" {
		return from == "internal/testkit/testutil"
	}
	tests := from == "storagetest" || from == "internal/testkit/mirrorfixture"
	return tests && strings.HasPrefix(path, "github.com/google/go-cmp/")
}

func TestImportTable(t *testing.T) {
	t.Parallel()
	tests := map[string]bool{ // importer, imported
		" memstorage":                                                false,
		" internal/format/pickleref":                                 false,
		" internal/replica/compare":                                  true,
		"internal/replica/compare ":                                  false,
		"memstorage ":                                                false,
		"memstorage storage":                                         true,
		"zeoserver ":                                                 false,
		"storage ":                                                   false,
		"storage internal/zeo/zeowire":                               false,
		"memstorage internal/format/pickleref":                       true,
		"memstorage filestorage":                                     false,
		"filestorage storagetest":                                    false,
		"internal/zeo/zeowire ":                                      false,
		"internal/zeo/zeowire memstorage":                            false,
		"config internal/testkit/mirrorfixture":                      false,
		"internal/testkit/mirrorfixture memstorage":                  true,
		"config internal/testkit/testutil":                           false,
		"storagetest internal/testkit/testutil":                      false,
		"internal/testkit/testutil storage":                          false,
		"zeoserver examples/wrap":                                    false,
		"config filestorage":                                         true,
		"cmd/zeoraid config":                                         true,
		"cmd/zeoraid cmd/zeoraid/internal":                           true,
		"config cmd/zeoraid":                                         false,
		"internal/server/hosts/cluster zeoserver":                    true,
		"internal/server/hosts/cluster filestorage":                  false,
		"examples/wrap memstorage":                                   true,
		"internal/server/hosts/etcd internal/server/hosts/cluster":   true,
		"config internal/server/hosts/cluster":                       true,
		"internal/server/hosts/remote internal/server/hosts/cluster": false,
		"zeoclient internal/server/hosts/cluster":                    false,
	}
	for pair, want := range tests {
		from, to, _ := strings.Cut(pair, " ")
		if got := mayImport(from, to); got != want {
			t.Errorf("may %q import %q: %v, want %v", from, to, got, want)
		}
	}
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
