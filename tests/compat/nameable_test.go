package compat

import (
	"go/types"
	"slices"
	"testing"
)

// A program must be able to declare a variable for each public field, and to pass its value to a function of its own.
func TestUsersCanNameTheTypeOfEachPublicField(t *testing.T) {
	t.Parallel()
	var public []*types.TypeName
	nameable := make(map[string]bool) // by full name, because a package may have been loaded twice
	for _, pkg := range checked(t) {
		if internal(pkg) || pkg.Name() == "main" {
			continue
		}
		for _, name := range pkg.Scope().Names() {
			o, ok := pkg.Scope().Lookup(name).(*types.TypeName)
			if !ok || !o.Exported() {
				continue
			}
			public = append(public, o)
			if named, ok := types.Unalias(o.Type()).(*types.Named); ok && inModule(named.Obj().Pkg()) {
				nameable[fullName(named.Obj())] = true
			}
		}
	}
	for _, o := range public {
		for _, f := range publicFields(o.Type(), nil) {
			field := short(o.Pkg()) + "." + o.Name() + "." + f.Name()
			for _, used := range namedTypes(f.Type()) {
				if inModule(used.Pkg()) && !nameable[fullName(used)] {
					t.Errorf("%s has the type %s, for which no public package has a name", field, word(used.Type()))
				}
			}
		}
	}
}

func fullName(o *types.TypeName) string { return o.Pkg().Path() + "." + o.Name() }

// publicFields returns the exported fields of a struct, with those that it gets through unexported embedded fields.
// outer holds the enclosing structs, and ends the descent into a recursive one.
func publicFields(t types.Type, outer []*types.Struct) (fields []*types.Var) {
	if pointer, ok := t.Underlying().(*types.Pointer); ok {
		t = pointer.Elem()
	}
	u, ok := t.Underlying().(*types.Struct)
	if !ok || slices.Contains(outer, u) {
		return nil
	}
	for f := range u.Fields() {
		if f.Exported() {
			fields = append(fields, f)
		} else if f.Embedded() {
			fields = append(fields, publicFields(f.Type(), append(slices.Clip(outer), u))...)
		}
	}
	return fields
}

// namedTypes returns the names that a program needs in order to write t.
func namedTypes(t types.Type) (names []*types.TypeName) {
	var parts []types.Type
	switch t := types.Unalias(t).(type) {
	case *types.Named:
		names, parts = []*types.TypeName{t.Obj()}, slices.Collect(t.TypeArgs().Types())
	case *types.Map:
		parts = []types.Type{t.Key(), t.Elem()}
	case interface{ Elem() types.Type }:
		parts = []types.Type{t.Elem()}
	case *types.Signature:
		parts = []types.Type{t.Params(), t.Results()}
	case *types.Tuple:
		for v := range t.Variables() {
			parts = append(parts, v.Type())
		}
	case *types.Struct:
		for f := range t.Fields() {
			parts = append(parts, f.Type())
		}
	case *types.Interface:
		for m := range t.Methods() {
			parts = append(parts, m.Type())
		}
	}
	for _, part := range parts {
		names = append(names, namedTypes(part)...)
	}
	return names
}
