package rules

import (
	"go/types"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// stateOwner is the only file that accesses the state embedded in a backend.
const stateOwner = "backend_state.go"

// lockUsers returns the files that may use Mirror.mu. Other files need a snapshot or a transition
// in stateOwner instead.
func lockUsers() []string {
	return []string{
		stateOwner,
		"raidstorage.go", // replaces the view and the membership record
		"pipeline.go",    // transactions in flight
		"reconfigure.go", // plans a change against one consistent state
		"status.go",
		"events.go",
	}
}

// TestBackendStateHasOneOwner checks which files use Mirror.mu and the backend state that it
// guards.
func TestBackendStateHasOneOwner(t *testing.T) {
	t.Parallel()
	fset, mirror, selections := typeCheck(t, "")
	field := func(typeName, name string) types.Object {
		typ := mirror.Scope().Lookup(typeName)
		if typ == nil {
			t.Fatalf("the root package has no type %s", typeName)
		}
		f, _, _ := types.LookupFieldOrMethod(typ.Type(), true, mirror, name)
		if f == nil {
			t.Fatalf("%s has no field %s", typeName, name)
		}
		return f
	}
	for f, allowed := range map[types.Object][]string{
		field("Mirror", "mu"):            lockUsers(),
		field("backend", "backendState"): {stateOwner},
	} {
		used := make(map[string]bool)
		for expr, sel := range selections {
			if !selects(sel, f) {
				continue
			}
			at := fset.Position(expr.Pos())
			file := filepath.Base(at.Filename)
			if used[file] = true; !slices.Contains(allowed, file) {
				t.Errorf("%s:%d: %s is allowed only in %v", file, at.Line, types.ExprString(expr), allowed)
			}
		}
		for _, file := range allowed {
			if !used[file] {
				t.Errorf("%s is on the list and does not use %s", file, f.Name())
			}
		}
	}
}

// selects reports whether sel selects field, or a field or method that is promoted through it.
func selects(sel *types.Selection, field types.Object) bool {
	typ := sel.Recv()
	path := sel.Index()
	for _, i := range path[:len(path)-1] {
		if p, ok := typ.Underlying().(*types.Pointer); ok {
			typ = p.Elem()
		}
		embedded := typ.Underlying().(*types.Struct).Field(i)
		if embedded == field {
			return true
		}
		typ = embedded.Type()
	}
	return sel.Obj() == field
}

// Mirror.cfg is the configuration at Open, so the settings that Change replaces must not be read
// from it.
func TestChangeableSettingsAreNotReadFromTheInitialConfig(t *testing.T) {
	t.Parallel()
	setting := regexp.MustCompile(`\bm\.cfg\.(WriteQuorum|StartQuorum|ReadPolicy|Timeouts|Backends)\b`)
	checked := 0
	for _, s := range sources(t) {
		if s.test || s.file.Name.Name != "raidstorage" {
			continue
		}
		checked++
		for i, line := range strings.Split(read(t, s.name), "\n") {
			if found := setting.FindString(line); found != "" && !strings.Contains(line, "range m.cfg.Backends") {
				t.Errorf("%s:%d: %s is the value at Open; use tunables or backends", s.name, i+1, found)
			}
		}
	}
	if checked == 0 {
		t.Error("found no source file of the mirror")
	}
}
