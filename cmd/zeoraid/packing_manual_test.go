//go:build linux

package main

import (
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/storage"
)

func TestPackingManual(t *testing.T) {
	e := newExampleServer(t)
	e.publish("recent")
	e.publish("newest")
	e.follow(manual.Find(t, "packing.md", "zeoraid pack -days 7 -dry-run"), exitClean)
	e.follow(manual.Find(t, "packing.md", "Pack the mirror > zeoraid pack"), exitClean)
	if log := readText(t, e.disk(2)+"/Data.fs"); strings.Contains(log, "draft") || !strings.Contains(log, "recent text") {
		t.Error("the pack has not kept exactly the history of the last week")
	}

	e.add(manual.Find(t, "packing.md", "pack-schedule sun"))
	e.follow(manual.Find(t, "packing.md", "Scheduled packs > zeoraid reload"), exitClean)
	e.watch(manual.Find(t, "packing.md", "Scheduled packs > zeoraid details"), exitClean)
}

func TestPackingManualIgnoresABrokenBackup(t *testing.T) {
	e := newExampleServer(t)
	e.edit("</raidstorage>", "<backup offsite>\nurl "+e.root+"/mnt/backup\n</backup>\n</raidstorage>") // no archive is there
	e.do("reload")
	e.follow(manual.Find(t, "packing.md", "-ignore-backup"), exitClean)
	if strings.Contains(readText(t, e.disk(1)+"/Data.fs"), "draft") {
		t.Error("the old revisions are still there")
	}
}

func TestPackingManualAfterTheClockWasAhead(t *testing.T) {
	e := newExampleServer(t)
	ahead := int(time.Now().AddDate(10, 0, 0).Sub(minuteTID(0).Time()).Minutes())
	commitRecords(t, client(t, e.zeo), ahead, "editor", "/Plone/news/edit", map[storage.OID]string{exampleNews: exampleNewsRecord("ahead")})
	e.publish("noted")
	out := e.follow(manual.Find(t, "packing.md", "After the clock was ahead > zeoraid details"), exitClean)
	e.publish("later")
	pack := manual.Find(t, "packing.md", "zeoraid pack -to")
	tid := regexp.MustCompile(`\b[0-9a-f]{16}\b`)
	e.replace = []string{tid.FindString(pack.Text), tid.FindString(out)}
	e.follow(pack, exitClean)
	if log := readText(t, e.disk(1)+"/Data.fs"); strings.Contains(log, "ahead text") || !strings.Contains(log, "noted text") {
		t.Error("the pack has not kept exactly the history since the noted transaction")
	}
}

func TestPackingManualListsLeftoverBlobs(t *testing.T) {
	e := newExampleServer(t)
	must(t, os.WriteFile(e.logoFile(1, 5), []byte("rolled back"), 0o400))
	e.follow(manual.Find(t, "packing.md", "zeoraid fs check"), exitClean)
}
