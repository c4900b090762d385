package compat

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// root is the module's directory, relative to this package.
const root = "../.."

const modulePath = "github.com/zeoraid/raidstorage"

// module type-checks the packages once for all tests.
var module = sync.OnceValues(checkModule)

// checked returns the module's packages, excluding examples and tests.
func checked(t *testing.T) []*types.Package {
	t.Helper()
	all, err := module()
	testutil.Must(t, err)
	return all
}

func checkModule() ([]*types.Package, error) {
	type listed struct {
		ImportPath, Dir, Export string
		GoFiles                 []string
		Module                  *struct{ Main bool }
	}
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Minute) // it may have to compile everything
	defer cancel()
	cmd := exec.CommandContext(ctx, "go", "list", "-export", "-deps", "-json=ImportPath,Dir,Export,GoFiles,Module", "./...")
	cmd.Dir = root
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("go list: %w\n%s", err, &stderr)
	}
	exports := make(map[string]string)
	var ours []listed
	for d := json.NewDecoder(bytes.NewReader(out)); ; {
		var p listed
		if err := d.Decode(&p); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return nil, fmt.Errorf("go list: %w", err)
		}
		exports[p.ImportPath] = p.Export
		if p.Module != nil && p.Module.Main && !strings.Contains(p.ImportPath, "/examples/") {
			ours = append(ours, p)
		}
	}
	fset := token.NewFileSet()
	from := importer.ForCompiler(fset, "gc", func(path string) (io.ReadCloser, error) { return os.Open(exports[path]) })
	var all []*types.Package
	for _, p := range ours {
		// The cache of go test does not see what go list reads, and would miss a new file or package.
		if _, err := os.ReadDir(p.Dir); err != nil {
			return nil, err
		}
		var files []string
		for _, name := range p.GoFiles {
			files = append(files, filepath.Join(p.Dir, name))
		}
		pkg, err := check(fset, from, p.ImportPath, files, nil)
		if err != nil {
			return nil, err
		}
		all = append(all, pkg)
	}
	return all, nil
}

// check type-checks a package that consists of files, or of the single source text src.
func check(fset *token.FileSet, from types.Importer, path string, files []string, src any) (*types.Package, error) {
	var parsed []*ast.File
	for _, name := range files {
		f, err := parser.ParseFile(fset, name, src, parser.SkipObjectResolution)
		if err != nil {
			return nil, err
		}
		parsed = append(parsed, f)
	}
	cfg := types.Config{Importer: from}
	pkg, err := cfg.Check(path, fset, parsed, nil)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return pkg, nil
}
