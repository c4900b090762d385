//go:build long && linux

package main

import (
	"os"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/manual"
)

func TestRolesManual(t *testing.T) {
	e := newExampleServer(t)
	must(t, os.MkdirAll(e.disk(3), 0o700), os.MkdirAll(e.disk(4), 0o700))
	async := e.add(manual.Find(t, "operating.md", "role async"))
	e.do("reload")
	e.watch(manual.Find(t, "operating.md", "Add an asynchronous backend > zeoraid status"), exitClean)
	e.follow(manual.Find(t, "operating.md", "zeoraid promote third"), exitClean)
	e.follow(manual.Find(t, "operating.md", "zeoraid demote third"), exitClean)

	e.edit(async, "")
	e.do("reload")
	e.add(manual.Find(t, "operating.md", "role spare"))
	e.do("reload")
	e.watch(manual.Find(t, "operating.md", "Add a spare > zeoraid status"), exitClean)
}
