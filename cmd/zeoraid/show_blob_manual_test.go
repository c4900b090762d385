//go:build long && linux

package main

import (
	"fmt"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/manual"
)

func TestManualGetsAnOverwrittenPageAndFileBack(t *testing.T) {
	e := newExampleShell(t)
	overwrittenSite(t, e.disk(1))
	writeText(t, e.conf, "<zeo>\naddress 127.0.0.1:0\n</zeo>\n"+e.section("1", 1))
	e.server, e.end = startServer(t, "serve", "-config", e.conf, "-admin", "127.0.0.1:0")
	e.replace = []string{"db1:8100", e.zeo, "040c5ea0b1d2e3f4", minuteTID(42).String()}
	e.program("jq", `sed -n 's/.*"value":"\(.*\)"}$/\1/p'`) // the tests need no other software

	history := e.follow(manual.Find(t, "guide/restore.md", "_blob -history"), exitClean)
	if !strings.Contains(history, fmt.Sprintf(`"tid":"%v"`, minuteTID(42))) {
		t.Errorf("the history lacks the upload:\n%s", history)
	}
	e.follow(manual.Find(t, "guide/restore.md", "-o report.pdf"), exitClean)
	if got := readText(t, e.root+"/report.pdf"); got != "blob 0" {
		t.Errorf("the file has %q", got)
	}
	e.follow(manual.Find(t, "guide/restore.md", "_raw_holder"), exitClean)
}
