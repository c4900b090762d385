//go:build long

package main

import (
	"fmt"
	"os"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// A stopped server cannot object, so only the plan can keep a staging copy from taking its archive.
func TestRestoreNamesTheServerThatItDisplaces(t *testing.T) {
	t.Parallel()
	production := newTwoDatabases(t)
	host, err := os.Hostname()
	testutil.Must(t, err)
	const takesOver = "takes over"
	wantNone(t, production.restoreSite(exitClean, "restores  backup", "-mirror", "main", "-from", "main/offsite"), takesOver)

	url := production.archives + "/main"
	staging := emptyMachine(t, "<backup main>\nurl "+url+"\n</backup>") + "/zeo.conf"
	owner := fmt.Sprintf("takes over backup main from the server on host %q", host)
	runExpecting(t, exitClean, owner, "restore", "-config", staging)
	runExpecting(t, exitClean, "it will refuse commits", "restore", "-config", staging)

	withoutBackup := emptyMachine(t, "") + "/zeo.conf"
	wantNone(t, runExpecting(t, exitClean, "restores  source", "restore", "-config", withoutBackup, "-from", url), takesOver)
}
