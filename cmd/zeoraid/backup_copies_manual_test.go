//go:build long && linux

package main

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// newArchivedExample is newExampleServer with a complete backup in /mnt/backup/site. keys are further lines of its section.
func newArchivedExample(t *testing.T, keys string) *exampleServer {
	e := newExampleServer(t)
	e.edit("</raidstorage>", e.localize("<backup offsite>\nurl /mnt/backup/site\n"+keys+"\n"+shortClaim+"\n</backup>\n</raidstorage>"))
	e.do("backup", "init", "offsite")
	e.do("reload")
	awaitArchived(t, e.admin, minuteTID(12))
	return e
}

func TestManualKeepsAMonthlyBackup(t *testing.T) {
	e := newArchivedExample(t, "key-file /etc/zeoraid/backup.key")
	e.publish("this month")
	awaitArchived(t, e.admin, commitOne(t, e.zeo, 0x7000))
	e.follow(manual.Find(t, "setups/archives.md", "/mnt/backup/monthly"), exitClean)
	e.publish("later")
	e.stop()
	testutil.Must(t, os.RemoveAll(e.root+"/mnt/backup/site"))
	months, err := filepath.Glob(e.root + "/mnt/backup/monthly/20??-??")
	testutil.Must(t, err)
	if len(months) != 1 {
		t.Fatalf("the monthly backups are %q", months)
	}
	e.do("restore", "-from", months[0], "-key-file", e.root+"/etc/zeoraid/backup.key", "-yes")
	e.start()
	e.wantNews("this month")
}

func TestManualEncryptsAnArchiveWithItsHistory(t *testing.T) {
	e := newArchivedExample(t, "")
	old, encrypted, key := e.root+"/mnt/backup/site", e.root+"/mnt/backup/encrypted", e.root+"/etc/zeoraid/new.key"
	c := client(t, e.zeo)
	commitRecords(t, c, 20, "editor", "", map[storage.OID]string{exampleLogo: blobClassRecord})
	testutil.Must(t, c.Close())
	awaitArchived(t, e.admin, minuteTID(20))
	e.do("pack")
	e.stop()
	e.server, e.end = startServer(t, "serve", "-config", e.conf, "-force", "1/first") // which uploads a packed base
	awaitBackupStatus(t, e.admin, func(admin.Backup) bool {
		bases, _ := filepath.Glob(old + "/base/*/manifest*")
		return len(bases) == 2
	})
	awaitArchived(t, e.admin, commitOne(t, e.zeo, 0x7000))

	status := runExpecting(t, exitClean, "", "backup", "status", old)
	first := regexp.MustCompile(`restorable +([0-9a-f]{16})`).FindStringSubmatch(status)[1]
	checkCopiesReportOmittedHistory(t, old, first)
	checkOvertakenArchiveGetsABase(t, old, minuteTID(12).String())
	e.replace = []string{"040aa3ca0d1e2f30", first}
	e.follow(manual.Find(t, "setups/archives.md", "/srv/history"), exitClean)
	runExpecting(t, exitUnknown, "with -dest-key-file", "copy", old, encrypted)
	e.publish("between the copy and the reload")
	e.edit("url "+old, "url "+encrypted+"\nkey-file "+key)
	e.do("reload")
	awaitArchived(t, e.admin, commitOne(t, e.zeo, 0x7001))
	awaitBackupStatus(t, e.admin, func(b admin.Backup) bool { return !b.Verified.IsZero() })
	if out := e.do("backup", "status"); !strings.Contains(out, first) {
		t.Errorf("the new archive does not begin at %s:\n%s", first, out)
	}
	testutil.Must(t, os.RemoveAll(old), os.RemoveAll(e.root+"/srv/history"))

	before, blobs := minuteTID(20)-1, e.root+"/blobs"
	runExpecting(t, exitClean, "", "restore", encrypted, e.root+"/a.fs", "-blob-dir", blobs, "-key-file", key, "-at", before.String())
	if got := readText(t, filepath.Join(blobs, blobdir.File(blobdir.Bushy, exampleLogo, minuteTID(0)))); got != "blob 0" {
		t.Errorf("the blob that the pack has removed is %q", got)
	}
	runExpecting(t, exitUnknown, "with -key-file", "show", encrypted)
}

// checkCopiesReportOmittedHistory copies an archive whose history begins at first, and whose newest base is packed.
func checkCopiesReportOmittedHistory(t *testing.T, source, first string) {
	d := t.TempDir()
	toFile := func(name string) []string { return []string{"copy", source, d + name + ".fs", "-blob-dir", d + name} }
	runExpecting(t, exitClean, "with -at "+first, toFile("/packed")...)
	runExpecting(t, exitClean, `"omitted_history_from":"`+first, "copy", source, emptyArchive(t, d+"/archive", nil), "-json")
	for _, args := range [][]string{
		toFile("/packed"), // it is up to date
		append(toFile("/whole"), "-at", first),
		toFile("/whole"),
		{"restore", source, d + "/restored.fs", "-blob-dir", d + "/restored"},
	} {
		if out := runExpecting(t, exitClean, "", args...); strings.Contains(out, "lacks the history") {
			t.Errorf("%q: %s", args, out)
		}
	}
}

// checkOvertakenArchiveGetsABase repeats a copy between archives after a pack. Without a new base, the destination would
// keep what the pack has removed, and could never expire it.
func checkOvertakenArchiveGetsABase(t *testing.T, source, beforePack string) {
	dest := emptyArchive(t, t.TempDir()+"/archive", nil)
	runExpecting(t, exitClean, "", "copy", source, dest, "-at", beforePack)
	out := runExpecting(t, exitClean, "", "copy", source, dest)
	if bases, _ := filepath.Glob(dest + "/base/*/manifest*"); len(bases) != 2 {
		t.Errorf("the copy has the bases %q", bases)
	}
	if strings.Contains(out, "lacks the history") {
		t.Errorf("the copy has kept its earlier history, but says: %s", out)
	}
}
