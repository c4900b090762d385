//go:build long && linux

package main

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/manual"
)

func TestRolesManual(t *testing.T) {
	e := newExampleServer(t)
	before := readText(t, e.conf)
	e.follow(manual.Find(t, "setups/roles.md", "-role async"), exitClean)
	e.watch(manual.Find(t, "setups/roles.md", "Add an asynchronous backend > zeoraid status"), exitClean)
	e.follow(manual.Find(t, "setups/roles.md", "zeoraid promote third"), exitClean)
	e.follow(manual.Find(t, "setups/roles.md", "zeoraid demote third"), exitClean)

	writeText(t, e.conf, before)
	e.do("reload")
	e.follow(manual.Find(t, "setups/roles.md", "-role spare"), exitClean)
	e.watch(manual.Find(t, "setups/roles.md", "Add a spare > zeoraid status"), exitClean)
}
