//go:build long && linux

package main

import (
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

func TestPackingManual(t *testing.T) {
	e := newExampleServer(t)
	e.publish("recent")
	e.publish("newest")
	e.follow(manual.Find(t, "guide/packing.md", "zeoraid pack -days 7 -dry-run"), exitClean)
	e.follow(manual.Find(t, "guide/packing.md", "Pack now > zeoraid pack"), exitClean)
	if log := readText(t, e.disk(2)+"/Data.fs"); strings.Contains(log, "draft") || !strings.Contains(log, "recent text") {
		t.Error("the pack has not kept exactly the history of the last week")
	}

	e.add(manual.Find(t, "guide/packing.md", "pack-schedule sun"))
	e.follow(manual.Find(t, "guide/packing.md", "Scheduled packs > zeoraid reload"), exitClean)
	e.watch(manual.Find(t, "guide/packing.md", "Scheduled packs > zeoraid details"), exitClean)
}

func TestPackingManualIgnoresABrokenBackup(t *testing.T) {
	e := newExampleServer(t)
	e.edit("</raidstorage>", "<backup offsite>\nurl "+e.root+"/mnt/backup\n</backup>\n</raidstorage>") // no archive is there
	e.stop()
	e.start()
	e.follow(manual.Find(t, "guide/packing.md", "-ignore-backup"), exitClean)
	if strings.Contains(readText(t, e.disk(1)+"/Data.fs"), "draft") {
		t.Error("the old revisions are still there")
	}
}

func TestPackingManualAfterTheClockWasAhead(t *testing.T) {
	e := newExampleServer(t)
	ahead := int(time.Now().AddDate(10, 0, 0).Sub(minuteTID(0).Time()).Minutes())
	commitRecords(t, client(t, e.zeo), ahead, "editor", "/Plone/news/edit", map[storage.OID]string{exampleNews: exampleNewsRecord("ahead")})
	e.publish("noted")
	out := e.follow(manual.Find(t, "reference/packs.md", "After the clock was ahead > zeoraid details"), exitClean)
	e.publish("later")
	pack := manual.Find(t, "reference/packs.md", "zeoraid pack -to")
	tid := regexp.MustCompile(`\b[0-9a-f]{16}\b`)
	e.replace = []string{tid.FindString(pack.Text), tid.FindString(out)}
	e.follow(pack, exitClean)
	if log := readText(t, e.disk(1)+"/Data.fs"); strings.Contains(log, "ahead text") || !strings.Contains(log, "noted text") {
		t.Error("the pack has not kept exactly the history since the noted transaction")
	}
}

func TestPackingManualRemovesOrphanedBlobs(t *testing.T) {
	e := newExampleServer(t)
	c := client(t, e.zeo)
	current, err := c.LoadBefore(t.Context(), exampleLogo, storage.MaxTID)
	testutil.Must(t, err)
	logo, err := storage.Update(t.Context(), c, storage.Meta{}, func(txn storage.Txn) error {
		return storage.StoreBlob(t.Context(), txn, exampleLogo, current.Serial, []byte(blobClassRecord), strings.NewReader("logo"))
	})
	testutil.Must(t, err)
	orphan := e.logoFile(1, 5)
	testutil.Must(t, os.WriteFile(orphan, []byte("rolled back"), 0o400))

	list := manual.Find(t, "reference/packs.md", "Orphaned blobs > zeoraid fs check")
	for range 2 { // the second pack has nothing to remove
		want := "backend first: orphaned blobs kept in " + e.disk(1) + "/blobs: 1; to list them, run: " + e.localize(list.Text)
		if _, out := e.terminal("zeoraid pack"); !strings.Contains(out, want) || strings.Contains(out, "backend second") ||
			strings.Contains(out, "warning") {
			t.Errorf("the pack prints:\n%s\nwant only: %s", out, want)
		}
	}
	if _, out := e.terminal("zeoraid details"); strings.Contains(out, e.disk(1)+"/blobs\n") || strings.Contains(out, orphan) {
		t.Errorf("the details invite a deletion:\n%s", out)
	}
	e.follow(list, exitClean)
	remove := manual.Find(t, "reference/packs.md", "--remove-files")
	e.follow(remove, exitClean)
	e.follow(remove, 1) // pasted again, it keeps the tar file
	if _, out := e.terminal("zeoraid pack && zeoraid verify -blobs"); strings.Contains(out, "warning") || strings.Contains(out, "orphaned") {
		t.Errorf("after the removal:\n%s", out)
	}
	if got := readText(t, e.disk(1)+"/blobs/"+blobdir.File(blobdir.Bushy, exampleLogo, logo)); got != "logo" {
		t.Errorf("the blob in use is %q", got)
	}
	if _, err := os.Stat(orphan); err == nil {
		t.Error("the orphan is still there")
	}
	if e.terminal("tar -xPf /mnt/disk1/zeoraid/orphans/blobs.tar"); readText(t, orphan) != "rolled back" {
		t.Error("the tar file has not kept the orphan")
	}
}

func TestPackWithoutATimeNeedsAnAnswerOnAMirrorWithARetention(t *testing.T) {
	e := newExampleServer(t)
	e.edit("</raidstorage>", "pack-retention 7d\n</raidstorage>")
	e.do("reload")
	e.publish("recent")
	e.publish("newest")
	hasHistory := func() bool { return strings.Contains(readText(t, e.disk(1)+"/Data.fs"), "recent text") }
	pack := []string{"pack", "-config", e.conf}
	runExpecting(t, exitUnknown, "-days 0 to remove all history", pack...)
	runExpecting(t, exitUnknown, "no pack time", append(pack, "-yes")...)
	runExpecting(t, exitClean, "would drop", append(pack, "-dry-run")...)
	if status, errs := interactive(t.Context(), strings.NewReader("y\n"), append(pack, "-yes")...); status != exitUnknown {
		t.Errorf("-yes on a terminal: status %d\n%s", status, errs)
	}
	runExpecting(t, exitClean, "packed", append(pack, "-to", "1h ago")...)
	if !hasHistory() {
		t.Fatal("the recent history is gone")
	}
	if status, errs := interactive(t.Context(), strings.NewReader("y\n"), pack...); status != exitClean || hasHistory() {
		t.Errorf("the confirmed pack has not removed all history: status %d\n%s", status, errs)
	}
}

func TestPackBeyondTheRetentionWarns(t *testing.T) {
	const logged = `level=WARN msg="pack goes beyond pack-retention"`
	warning := strings.TrimSpace(manual.Find(t, "guide/packing.md", "warning: the pack goes beyond").Text)
	text := strings.TrimPrefix(warning, "warning: ")
	e := newExampleServer(t)
	e.publish("recent")
	pack := func(flags ...string) string {
		t.Helper()
		status, out, errs := runCommand(t, append([]string{"pack", "-config", e.conf}, flags...)...)
		if status != exitClean {
			t.Fatalf("%v: status %d\n%s%s", flags, status, out, errs)
		}
		return out + errs
	}
	confirmation := func(flags ...string) string {
		_, errs := interactive(t.Context(), strings.NewReader("n\n"), append([]string{"pack", "-config", e.conf}, flags...)...)
		return errs
	}
	zeopack := func(at time.Time) {
		t.Helper()
		testutil.Must(t, client(t, e.zeo).Pack(t.Context(), storage.PackOptions{Through: storage.TIDFromTime(at), GC: true}))
	}
	silent := pack("-days", "6") // no retention is configured yet
	e.edit("</raidstorage>", "pack-schedule off\npack-retention 7d\n</raidstorage>")
	e.do("reload")
	silent += confirmation("-days", "7") + pack("-days", "7", "-dry-run") + pack("-days", "7")
	zeopack(time.Now().Add(-7*24*time.Hour + time.Minute))
	if strings.Contains(silent, "pack-retention") {
		t.Errorf("a pack within the retention warns:\n%s", silent)
	}
	for _, c := range [][2]string{
		{confirmation(), text}, {confirmation("-to", "1h ago"), text},
		{pack("-days", "5", "-dry-run"), warning}, {pack("-days", "5"), warning}, {pack("-days", "0", "-json"), `"warnings":["` + text},
	} {
		if !strings.Contains(c[0], c[1]) {
			t.Errorf("the output lacks %q:\n%s", c[1], c[0])
		}
	}
	zeopack(time.Now())
	e.stop()
	if n := strings.Count(e.log.String(), logged); n != 3 {
		t.Errorf("%d packs are logged as beyond the retention, want 3:\n%s", n, e.log)
	}
}
