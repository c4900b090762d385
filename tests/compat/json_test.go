package compat

import (
	"go/types"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// TestJSON checks that the command's output and the mirror's files keep their JSON keys. TestAPI
// covers the keys of exported types.
func TestJSON(t *testing.T) {
	t.Parallel()
	var now []string
	for _, pkg := range checked(t) {
		if short(pkg) != "internal/server/hosts/etcd" { // its types mirror etcd's API; TestClusterState covers what it stores
			now = append(now, objects(pkg)...)
		}
	}
	if recording() != "" {
		keep(t, "json", now)
		return
	}
	for _, path := range released(t, "json.txt") {
		for _, old := range listing(t, path) {
			if slices.ContainsFunc(now, func(line string) bool { return extends(line, old) }) {
				now = append(now, old)
			}
		}
	}
	keep(t, "json", now)
}

// unexportedType matches type names that are free to change.
var unexportedType = regexp.MustCompile(`\b\w+\.[a-z]\w*`)

// objects lists the types of a package that have JSON keys and are not part of the Go API. The type
// names are free to change.
func objects(pkg *types.Package) (lines []string) {
	for _, name := range pkg.Scope().Names() {
		u, ok := pkg.Scope().Lookup(name).Type().Underlying().(*types.Struct)
		if !ok || pkg.Scope().Lookup(name).Exported() && !internal(pkg) {
			continue
		}
		var keys []string
		for i := range u.NumFields() {
			if tag := reflect.StructTag(u.Tag(i)).Get("json"); tag != "" {
				keys = append(keys, tag+" "+unexportedType.ReplaceAllString(word(u.Field(i).Type()), "_"))
			}
		}
		if len(keys) > 0 {
			owner, _, _ := strings.Cut(short(pkg), "/internal/") // a type may move below its package
			if strings.HasPrefix(owner, "internal/") {
				owner = "internal/" + pkg.Name() // a package may move to another group
			}
			lines = append(lines, owner+": "+strings.Join(keys, "; "))
		}
	}
	return lines
}

// extends reports whether the object in line has all the keys of old.
func extends(line, old string) bool {
	where, keys, _ := strings.Cut(line, ": ")
	oldWhere, oldKeys, _ := strings.Cut(old, ": ")
	there := strings.Split(keys, "; ")
	return where == oldWhere && !slices.ContainsFunc(strings.Split(oldKeys, "; "), func(key string) bool { return !slices.Contains(there, key) })
}

func TestObjectsMayGrow(t *testing.T) {
	t.Parallel()
	const old = "p: a int; b,omitempty string"
	for line, want := range map[string]bool{
		old: true, "p: c int; b,omitempty string; a int": true,
		"p: a int": false, "p: a int64; b,omitempty string": false, "q: a int; b,omitempty string": false,
	} {
		if got := extends(line, old); got != want {
			t.Errorf("%q extends %q: %v", line, old, got)
		}
	}
}
