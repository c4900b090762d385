package rules

import (
	"go/types"
	"path/filepath"
	"regexp"
	"slices"
	"testing"
)

const settingsPackage = "internal/server/config"

// TestEverySettingIsUsedByTheServer finds a key that is parsed but never passed on. The keys of a
// mirror have a stricter test in package config.
func TestEverySettingIsUsedByTheServer(t *testing.T) {
	t.Parallel()
	// These files only parse, validate, compare or write settings.
	passive := regexp.MustCompile(`/config/(build|check|diff|generate|layout|load)|/running/reload`)
	exempt := []string{"Server.EarlyVotes"} // documented to have no effect
	used := make(map[string]bool)
	var config *types.Package
	for _, name := range []string{"internal/server/process/daemon", "internal/server/process/running", settingsPackage} {
		fset, checked, selections := typeCheck(t, name)
		config = checked
		for expr, sel := range selections {
			if !passive.MatchString(name + "/" + filepath.Base(fset.Position(expr.Pos()).Filename)) {
				used[settingsType(sel.Recv())+"."+sel.Obj().Name()] = true
			}
		}
	}
	pending, seen := []string{"Config", "FileStorage", "ZEOClient", "Backup"}, make(map[string]bool)
	for len(pending) > 0 {
		name := pending[0]
		pending = pending[1:]
		if name == "" || name == "Pos" || name == "Fault" || seen[name] {
			continue
		}
		seen[name] = true
		section, ok := config.Scope().Lookup(name).Type().Underlying().(*types.Struct)
		if !ok {
			continue
		}
		for f := range section.Fields() {
			pending = append(pending, settingsType(f.Type()))
			if field := name + "." + f.Name(); f.Name() != "Pos" && used[field] == slices.Contains(exempt, field) {
				t.Errorf("config.%s: used by the server is %t; pass a setting on where its section is opened", field, used[field])
			}
		}
	}
	if !seen["Host"] {
		t.Errorf("only these sections were found: %v", seen)
	}
}

// settingsType returns the name of the type of package config that typ is, points to or lists, or "".
func settingsType(typ types.Type) string {
	switch typ := typ.(type) {
	case interface{ Elem() types.Type }:
		return settingsType(typ.Elem())
	case *types.Named:
		if p := typ.Obj().Pkg(); p != nil && p.Path() == modulePath+"/"+settingsPackage {
			return typ.Obj().Name()
		}
	}
	return ""
}
