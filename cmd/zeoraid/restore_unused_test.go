//go:build long

package main

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// A database without data in its backup may never have been used. But its backup may also never have worked, and its disks
// may not be mounted.
func TestRestoreLetsTheOperatorStartADatabaseEmpty(t *testing.T) {
	t.Parallel()
	for name, hasBackup := range map[string]bool{"empty backup": true, "no backup": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := newBlobSite(t)
			text := readText(t, d.dir+"/zeo.conf") + "<raidstorage shop>\nstate-dir " + d.dir + "/shop-state\n"
			if hasBackup {
				empty := t.TempDir()
				expectOutput(t, exitClean, "created", "backup", "init", empty)
				text += "<backup offsite>\nurl " + empty + "\n</backup>\n"
			}
			for _, name := range []string{"shop1", "shop2"} {
				text += fmt.Sprintf("<filestorage %s>\npath %s\n</filestorage>\n", name, d.file(name))
			}
			writeText(t, d.dir+"/zeo.conf", text+"</raidstorage>\n")
			testutil.Must(t, os.RemoveAll(d.dir+"/a"), os.RemoveAll(d.dir+"/b"))

			const advice = "only if it is to start empty, run: "
			_, rest, _ := strings.Cut(d.restoreSite(exitClean, advice, "-yes"), advice)
			if _, err := os.Stat(d.dir + "/shop1"); err == nil {
				t.Fatal("the restore has prepared the database to start empty")
			}
			command, _, _ := strings.Cut(rest, "\n")
			testutil.Must(t, exec.CommandContext(t.Context(), "sh", "-c", command).Run())
			if info, err := os.Stat(d.dir + "/shop1"); err != nil || info.Mode().Perm() != 0o750 {
				t.Fatalf("%s has left %v, %v", command, info, err)
			}
			s, stop := serveMachine(t, d.dir)
			defer stop()
			commitTo(t, s.zeo, "shop", 0)
		})
	}
}
