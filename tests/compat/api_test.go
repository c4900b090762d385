package compat

import (
	"fmt"
	"go/importer"
	"go/token"
	"go/types"
	"slices"
	"strings"
	"testing"
)

// TestAPI checks that programs written against a release still compile and keep their meaning.
func TestAPI(t *testing.T) {
	t.Parallel()
	keep(t, "api", publicAPI(t))
}

// publicAPI lists the API of all public packages.
func publicAPI(t *testing.T) (lines []string) {
	t.Helper()
	for _, pkg := range checked(t) {
		if !internal(pkg) && pkg.Name() != "main" {
			lines = append(lines, exported(pkg)...)
		}
	}
	return lines
}

// exported lists a package's API, so that any package with a superset of the lines can replace it.
// As in Go's compatibility promise, struct literals are assumed to be keyed.
func exported(pkg *types.Package) (lines []string) {
	add := func(format string, args ...any) { lines = append(lines, short(pkg)+": "+fmt.Sprintf(format, args...)) }
	scope := pkg.Scope()
	for _, name := range scope.Names() {
		object := scope.Lookup(name)
		if !object.Exported() {
			continue
		}
		switch o := object.(type) {
		case *types.Const:
			add("const %s %s", name, word(o.Type()))
			add("const %s = %s", name, o.Val().ExactString())
		case *types.Var:
			add("var %s %s", name, word(o.Type()))
		case *types.Func:
			add("func %s%s", name, strings.TrimPrefix(word(o.Type()), "func"))
		case *types.TypeName:
			describe(o, add)
		}
	}
	return lines
}

// short returns a package's path within the module, or its name for the root.
func short(pkg *types.Package) string {
	if pkg.Path() == modulePath {
		return pkg.Name()
	}
	return strings.TrimPrefix(pkg.Path(), modulePath+"/")
}

func describe(o *types.TypeName, add func(format string, args ...any)) {
	named, _ := types.Unalias(o.Type()).(*types.Named)
	// An alias of a type of the same name in this module is that type, moved to another package.
	if o.IsAlias() && (named == nil || named.Obj().Name() != o.Name() || !inModule(named.Obj().Pkg())) {
		add("type %s = %s", o.Name(), word(types.Unalias(o.Type())))
		internalFields(o.Name(), o.Type(), nil, add)
		if named != nil && unlisted(named) {
			methods(named, o.Name(), add)
		}
		return
	}
	head := o.Name() + parameters(named.TypeParams())
	switch u := named.Underlying().(type) {
	case *types.Interface:
		// An interface must not gain methods, unless other packages cannot implement it.
		if !slices.ContainsFunc(slices.Collect(u.Methods()), func(m *types.Func) bool { return !m.Exported() }) {
			add("type %s %s", head, word(u))
			return
		}
		add("type %s interface, of this package alone", head)
		for m := range u.Methods() {
			if m.Exported() {
				add("method (%s) %s%s", o.Name(), m.Name(), strings.TrimPrefix(word(m.Type()), "func"))
			}
		}
		return
	case *types.Struct:
		add("type %s struct", head)
		if types.Comparable(u) {
			add("type %s struct, comparable", head)
		}
		for i := range u.NumFields() {
			if f := u.Field(i); f.Exported() {
				line := fmt.Sprintf("field %s.%s %s", o.Name(), f.Name(), word(f.Type()))
				if f.Embedded() {
					line += ", embedded"
				}
				if tag := u.Tag(i); tag != "" {
					line += " " + tag
				}
				add("%s", line)
			}
		}
		promotedFields(named, u, nil, add)
	default:
		add("type %s %s", head, word(u))
	}
	methods(named, word(named), add)
}

// unlisted reports whether a type is private to this module, and so has no lines of its own.
func unlisted(t *types.Named) bool {
	pkg := t.Obj().Pkg()
	return pkg != nil && !t.Obj().Exported() || inModule(pkg) && internal(pkg)
}

// methods lists the exported methods of a type and of its pointer, under the given name.
func methods(named *types.Named, name string, add func(format string, args ...any)) {
	for prefix, receiver := range map[string]types.Type{"": named, "*": types.NewPointer(named)} {
		for m := range types.NewMethodSet(receiver).Methods() {
			if m.Obj().Exported() {
				add("method (%s%s) %s%s", prefix, name, m.Obj().Name(), strings.TrimPrefix(word(m.Type()), "func"))
			}
		}
	}
}

// promotedFields lists the exported fields that owner gets from the [unlisted] structs that u embeds.
// outer holds the enclosing structs, and ends the descent into a recursive one.
func promotedFields(owner *types.Named, u *types.Struct, outer []*types.Struct, add func(format string, args ...any)) {
	for embedded := range u.Fields() {
		t := types.Unalias(embedded.Type())
		if pointer, ok := t.(*types.Pointer); ok {
			t = types.Unalias(pointer.Elem())
		}
		named, _ := t.(*types.Named)
		inner, ok := t.Underlying().(*types.Struct)
		if !embedded.Embedded() || !ok || slices.Contains(outer, inner) || named != nil && !unlisted(named) {
			continue
		}
		for f := range inner.Fields() {
			if found, _, _ := types.LookupFieldOrMethod(owner, true, nil, f.Name()); f.Exported() && found == f {
				add("field %s.%s %s", owner.Obj().Name(), f.Name(), word(f.Type()))
			}
		}
		promotedFields(owner, inner, append(slices.Clip(outer), inner), add)
	}
}

// internalFields lists the fields that programs reach through a type of an internal package, which
// has no lines of its own. outer holds the enclosing types, and ends the descent into a recursive one.
func internalFields(path string, t types.Type, outer []*types.Named, add func(format string, args ...any)) {
	switch t := types.Unalias(t).(type) {
	case interface{ Elem() types.Type }:
		internalFields(path, t.Elem(), outer, add)
	case *types.Named:
		u, ok := t.Underlying().(*types.Struct)
		if !ok || !inModule(t.Obj().Pkg()) || !internal(t.Obj().Pkg()) || slices.Contains(outer, t) {
			return
		}
		for i := range u.NumFields() {
			if f := u.Field(i); f.Exported() {
				add("%s", strings.TrimSpace(fmt.Sprintf("field %s.%s %s %s", path, f.Name(), word(f.Type()), u.Tag(i))))
				internalFields(path+"."+f.Name(), f.Type(), append(slices.Clip(outer), t), add)
			}
		}
	}
}

func internal(pkg *types.Package) bool {
	return strings.Contains(pkg.Path(), "/internal/") || strings.HasPrefix(short(pkg), "tests/")
}

func parameters(list *types.TypeParamList) string {
	var all []string
	for p := range list.TypeParams() {
		all = append(all, p.Obj().Name()+" "+word(p.Constraint()))
	}
	if len(all) == 0 {
		return ""
	}
	return "[" + strings.Join(all, ", ") + "]"
}

// word formats a type without parameter names, which are free to change.
func word(t types.Type) string {
	return types.TypeString(nameless(t), func(p *types.Package) string {
		switch {
		case p.Path() == modulePath+"/storage": // released as part of the root, which has aliases
			return "raidstorage"
		case inModule(p):
			return p.Name()
		}
		return p.Path()
	})
}

func inModule(p *types.Package) bool { return p != nil && strings.HasPrefix(p.Path(), modulePath) }

func nameless(t types.Type) types.Type {
	switch t := t.(type) {
	case *types.Signature:
		params := slices.Collect(t.TypeParams().TypeParams())
		if len(params) > 0 {
			return t // they belong to one signature only
		}
		return types.NewSignatureType(nil, nil, nil, namelessAll(t.Params()), namelessAll(t.Results()), t.Variadic())
	case *types.Pointer:
		return types.NewPointer(nameless(t.Elem()))
	case *types.Slice:
		return types.NewSlice(nameless(t.Elem()))
	case *types.Map:
		return types.NewMap(nameless(t.Key()), nameless(t.Elem()))
	case *types.Interface:
		if t.NumEmbeddeds() > 0 && !t.IsMethodSet() {
			return t // a constraint
		}
		var methods []*types.Func
		for m := range t.Methods() {
			methods = append(methods, types.NewFunc(token.NoPos, m.Pkg(), m.Name(), nameless(m.Type()).(*types.Signature)))
		}
		return types.NewInterfaceType(methods, nil).Complete()
	}
	return t
}

func namelessAll(vars *types.Tuple) *types.Tuple {
	var all []*types.Var
	for v := range vars.Variables() {
		all = append(all, types.NewParam(token.NoPos, v.Pkg(), "", nameless(v.Type())))
	}
	return types.NewTuple(all...)
}

// TestAPIListingDetectsBreakingChanges tests the listing itself, on changes to small packages.
func TestAPIListingDetectsBreakingChanges(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name, old, new string
		breaks         bool
	}{
		{"nothing", "func F(a int) error", "func F(b int) error", false},
		{"a new function", "func F()", "func F()\nfunc G()", false},
		{"a function that goes", "func F()\nfunc G()", "func F()", true},
		{"another parameter", "func F(a int)", "func F(a int64)", true},
		{"a parameter more", "func F(a int)", "func F(a int, b ...int)", true},
		{"a parameter of a callback renamed", "func F(f func(a int))", "func F(f func(b int))", false},
		{"a new value of a constant", "const C = 1", "const C = 2", true},
		{"a typed constant", "const C = 1", "const C int = 1", true},
		{"a new field", "type T struct { A int }", "type T struct { B, A int }", false},
		{"a field that goes", "type T struct { A, B int }", "type T struct { A int }", true},
		{"another key in JSON", "type T struct { A int `json:\"a\"` }", "type T struct { A int `json:\"b\"` }", true},
		{"not comparable any more", "type T struct { A int }", "type T struct { A int; B []int }", true},
		{"a hidden field", "type T struct { A int }", "type T struct { A int; b int }", false},
		{"a method more to implement", "type I interface { A() }", "type I interface { A(); B() }", true},
		{"a method less to call", "type I interface { A(); B() }", "type I interface { A() }", true},
		{"the order of methods", "type I interface { A(); B() }", "type I interface { B(); A() }", false},
		{"a method that nobody else has to implement", "type I interface { A(); i() }", "type I interface { A(); B(); i() }", false},
		{"an interface that is closed", "type I interface { A() }", "type I interface { A(); i() }", true},
		{"a method of a value that needs a pointer", "type T int\nfunc (T) M() {}", "type T int\nfunc (*T) M() {}", true},
		{"a method of a pointer that takes a value", "type T int\nfunc (*T) M() {}", "type T int\nfunc (T) M() {}", false},
		{"a promoted method that goes", "type T struct { e }\ntype e int\nfunc (e) M() {}", "type T struct { e }\ntype e int", true},
		{"a promoted field that goes", "type T struct { *e }\ntype e struct { *e; A int }", "type T struct { *e }\ntype e struct { *e }", true},
		{"another constraint", "func F[T any](T) {}", "func F[T comparable](T) {}", true},
		{"an unexported type", "type t int\nfunc F()", "func F()", false},
	} {
		if lines := gone(apiOf(t, c.old), apiOf(t, c.new)); (len(lines) > 0) != c.breaks {
			t.Errorf("%s: gone is %q, want some: %v", c.name, lines, c.breaks)
		}
	}
}

// apiOf lists the API of a package p that has the given declarations.
func apiOf(t *testing.T, declarations string) []string {
	t.Helper()
	pkg, err := check(token.NewFileSet(), importer.Default(), "p", []string{"p.go"}, "package p\n"+declarations)
	if err != nil {
		t.Fatalf("%q: %v", declarations, err)
	}
	return exported(pkg)
}
