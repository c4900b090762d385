//go:build long && linux

package main

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/manual"
)

func TestRolesManual(t *testing.T) {
	e := newExampleServer(t)
	before := readText(t, e.conf)
	e.follow(manual.Find(t, "operating.md", "-role async"), exitClean)
	e.watch(manual.Find(t, "operating.md", "Add an asynchronous backend > zeoraid status"), exitClean)
	e.follow(manual.Find(t, "operating.md", "zeoraid promote third"), exitClean)
	e.follow(manual.Find(t, "operating.md", "zeoraid demote third"), exitClean)

	writeText(t, e.conf, before)
	e.do("reload")
	e.follow(manual.Find(t, "operating.md", "-role spare"), exitClean)
	e.watch(manual.Find(t, "operating.md", "Add a spare > zeoraid status"), exitClean)
}
