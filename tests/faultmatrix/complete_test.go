package faultmatrix

import (
	"context"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"maps"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// declarations returns the top-level declarations of the package in dir, a folder of the module.
func declarations(t *testing.T, dir string) (all []ast.Decl) {
	paths, err := filepath.Glob(filepath.Join("..", "..", dir, "*.go"))
	if err != nil || len(paths) == 0 {
		t.Fatalf("no source in %s: %v", dir, err)
	}
	for _, path := range paths {
		if strings.HasSuffix(path, "_test.go") {
			continue
		}
		f, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, f.Decls...)
	}
	return all
}

// publicOperations returns the root package's functions that take a context, and the methods of its
// transactions that can fail.
func publicOperations(t *testing.T, s *site) (names []string) {
	for _, decl := range declarations(t, ".") {
		fn, ok := decl.(*ast.FuncDecl)
		if !ok || fn.Recv != nil || !fn.Name.IsExported() {
			continue
		}
		takes := func(typ ...string) bool {
			return slices.ContainsFunc(fn.Type.Params.List, func(p *ast.Field) bool { return slices.Contains(typ, types.ExprString(p.Type)) })
		}
		if takes("context.Context") && takes("Storage", "*Mirror", "Txn", "Config") {
			names = append(names, fn.Name.Name)
		}
	}
	txn, err := s.m.Begin(s.ctx, storage.Meta{})
	s.must(err)
	defer txn.Abort(s.ctx)
	for prefix, typ := range map[string]reflect.Type{"Txn.": reflect.TypeOf(txn), "Tx.": reflect.TypeFor[*storage.Tx]()} {
		for method := range typ.Methods() {
			if slices.Contains(slices.Collect(method.Type.Outs()), reflect.TypeFor[error]()) {
				names = append(names, prefix+method.Name)
			}
		}
	}
	return names
}

// plausibleArguments returns arguments for a method of the mirror: the name of a backend for each string, and
// otherwise zero values.
func plausibleArguments(s *site, method reflect.Type) (args []reflect.Value) {
	for typ := range method.Ins() {
		switch typ {
		case reflect.TypeFor[context.Context]():
			args = append(args, reflect.ValueOf(s.ctx))
		case reflect.TypeFor[string]():
			args = append(args, reflect.ValueOf("diskA"))
		case reflect.TypeFor[raidstorage.State]():
			args = append(args, reflect.ValueOf(raidstorage.StateInSync))
		default:
			args = append(args, reflect.Zero(typ))
		}
	}
	return args
}

// withoutBackends lists the methods of a mirror that answer from its memory or its membership store.
const withoutBackends = `CanPrepare ClearWarning LastTID Name Notebook Plan Python2 Recoveries Retry SetReadPolicy
	SetWarning Settings Status Subscribe Supports TellRoom WaitFor WaitForBackend Watch`

func TestEveryPublicOperationIsInTheMatrix(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, layouts(operation{})[0], operation{})
		names := publicOperations(t, s)
		for method, value := range reflect.ValueOf(s.m).Methods() {
			if !slices.Contains(strings.Fields(withoutBackends), method.Name) {
				names = append(names, "Mirror."+method.Name)
				continue
			}
			s.disks[0].countCalls()
			args := plausibleArguments(s, value.Type())
			if method.Name == "Supports" {
				args[0] = reflect.ValueOf(reflect.TypeFor[storage.Undoer]())
			}
			value.Call(args)
			synctest.Wait()
			if calls := s.disks[0].countCalls(); len(calls) > 0 {
				t.Errorf("Mirror.%s calls a backend (%v): give it an operation", method.Name, calls)
			}
		}
		var covered []string
		for _, op := range operations() {
			covered = append(covered, strings.Fields(op.covers)...)
		}
		for _, name := range names {
			if !slices.Contains(covered, name) {
				t.Errorf("no operation covers %s", name)
			}
		}
		for _, name := range covered {
			if !slices.Contains(names, name) {
				t.Errorf("an operation covers %s, which does not exist", name)
			}
		}
	})
}

// injectableCalls returns the constants of type storagetest.Call.
func injectableCalls(t *testing.T) (calls []storagetest.Call) {
	for _, decl := range declarations(t, "storagetest") {
		ast.Inspect(decl, func(n ast.Node) bool {
			if spec, ok := n.(*ast.ValueSpec); ok && len(spec.Values) == 1 && spec.Type != nil && types.ExprString(spec.Type) == "Call" {
				name, _ := strconv.Unquote(types.ExprString(spec.Values[0]))
				calls = append(calls, storagetest.Call(name))
			}
			return true
		})
	}
	if len(calls) == 0 {
		t.Fatal("storagetest has no calls")
	}
	return calls
}

func TestEveryCallToABackendIsInTheMatrix(t *testing.T) {
	t.Parallel()
	made := map[storagetest.Call]int{}
	for _, op := range operations() {
		for _, calls := range rehearse(t, layouts(op)[0], op).calls {
			maps.Copy(made, calls)
		}
	}
	for _, call := range append(injectableCalls(t), extraCalls()...) {
		fromTheMirror := call != storagetest.CallAny && call != storagetest.CallNotify
		if fromTheMirror && made[call] == 0 {
			t.Errorf("no operation makes the call %q", call)
		}
	}
}
