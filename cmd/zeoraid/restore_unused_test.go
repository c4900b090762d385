//go:build long

package main

import (
	"fmt"
	"os"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestRestorePreparesADatabaseThatWasNeverUsed(t *testing.T) {
	t.Parallel()
	d := newBlobSite(t)
	conf, empty := d.dir+"/zeo.conf", t.TempDir()
	original := readText(t, conf)
	addShop := func(backup string) {
		text := "<raidstorage shop>\nstate-dir " + d.dir + "/shop-state\n" + backup
		for _, name := range []string{"shop1", "shop2"} {
			text += fmt.Sprintf("<filestorage %s>\npath %s\n</filestorage>\n", name, d.file(name))
		}
		writeText(t, conf, original+text+"</raidstorage>\n")
	}
	testutil.Must(t, os.RemoveAll(d.dir+"/a"), os.RemoveAll(d.dir+"/b"))

	// Without a backup that can be read, the database may have data on a disk that is not mounted.
	backup := "<backup offsite>\nurl " + empty + "\n</backup>\n"
	for _, section := range []string{"", backup} {
		addShop(section)
		wantNone(t, d.restoreSite(exitClean, "will be created", "-mirror", "main"), "will be created.*shop")
	}

	expectOutput(t, exitClean, "created", "backup", "init", empty)
	d.restoreSite(exitClean, "prepared", "-yes")
	s, stop := serveMachine(t, d.dir)
	defer stop()
	commitTo(t, s.zeo, "shop", 0)
}
