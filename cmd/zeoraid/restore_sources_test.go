//go:build long || interop

package main

import (
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/server/restoring/decision"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// newBlobSite returns a stopped server whose backends a and b, and backup, have the log of siteWithDeletedFolder.
func newBlobSite(t *testing.T) *twoDatabases {
	d := &twoDatabases{t: t, dir: t.TempDir(), archives: t.TempDir()}
	text := "<zeo>\naddress 127.0.0.1:0\n</zeo>\n<raidstorage main>\nstate-dir " + d.dir + "/state\n<backup offsite>\nurl " + d.archives + "\n" + shortClaim + "\n</backup>\n"
	for _, name := range []string{"a", "b"} {
		testutil.Must(t, os.Mkdir(d.dir+"/"+name, 0o700))
		testutil.Must(t, siteWithDeletedFolder(t, d.file(name), d.dir+"/"+name+"/blobs").Close())
		text += "<filestorage " + name + ">\npath " + d.file(name) + "\nblob-dir " + d.dir + "/" + name + "/blobs\n</filestorage>\n"
	}
	testutil.Must(t, os.WriteFile(d.dir+"/zeo.conf", []byte(text+"</raidstorage>\n"), 0o600))
	expectOutput(t, exitClean, "created", "backup", "init", d.archives)
	expectOutput(t, exitClean, "copied", "copy", d.file("a"), d.archives, "-blob-dir", d.dir+"/a/blobs")
	return d
}

// loseBlob removes the blob that object 2 got at a minute.
func (d *twoDatabases) loseBlob(minute int, dirs ...string) {
	for _, dir := range dirs {
		testutil.Must(d.t, os.Remove(filepath.Join(d.dir, dir, blobdir.File(blobdir.Bushy, 2, minuteTID(minute)))))
	}
}

func (d *twoDatabases) wantBlob(want string, minute int) {
	d.t.Helper()
	s, stop := serveMachine(d.t, d.dir)
	defer stop()
	c := openMirrorClient(d.t, s.zeo, "main")
	defer c.Close()
	blob, err := c.OpenBlob(d.t.Context(), 2, minuteTID(minute))
	testutil.Must(d.t, err)
	defer blob.Close()
	if got, err := io.ReadAll(blob); string(got) != want || err != nil {
		d.t.Errorf("the blob is %q (%v), want %q", got, err, want)
	}
}

// Without rule O16: a job deletes the blob files of all backends. The operator restores the time before it. The
// restore cuts a backend, gives up the later commits and reports success, but the blobs are only in the archive.
func TestRestoreTakesMissingBlobsFromOtherSources(t *testing.T) {
	t.Parallel()
	for name, from := range map[string]func(*twoDatabases) []string{
		"backend": func(*twoDatabases) []string { return nil },
		"copied file": func(d *twoDatabases) []string {
			testutil.Must(d.t, os.CopyFS(d.dir+"/copy", os.DirFS(d.dir+"/a")))
			d.restoreSite(exitUnknown, "specify it with -blob-dir", "-from", d.file("copy"))
			return []string{"-from", d.file("copy"), "-blob-dir", d.dir + "/copy/blobs"}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := newBlobSite(t)
			d.loseBlob(35, "a/blobs", "b/blobs")
			d.restoreSite(exitClean, "lacks 1 of its blobs", append(from(d), "-at", minuteTID(35).String(), "-yes")...)
			d.wantBlob("blob 35", 35)
		})
	}
}

// A job deletes the blob files of all backends while the server runs. The mirror stays optimal,
// and its log needs no restore.
func TestRestoreNoticesBlobsThatAServedMirrorLacks(t *testing.T) {
	t.Parallel()
	d := newBlobSite(t)
	expectOutput(t, exitClean, "", "backup", "adopt", "-yes", d.archives)
	s, stop := serveMachine(t, d.dir)
	runExpecting(t, exitClean, "", "recover", "b", "-wait", "-admin", s.admin)
	d.loseBlob(0, "a/blobs", "b/blobs") // an old revision
	d.restoreSite(exitClean, "nothing to restore")
	testutil.Must(t, os.RemoveAll(d.dir+"/a/blobs/0x00"), os.RemoveAll(d.dir+"/b/blobs/0x00"))
	_, command, _ := strings.Cut(d.restoreSite(exitRecovering, "blobs are missing", "-yes"), "run: zeoraid ")
	command, _, _ = strings.Cut(command, "\n")
	runExpecting(t, exitClean, "restored from backup", append(strings.Fields(command), "-admin", s.admin)...)
	d.restoreSite(exitClean, "nothing to restore", "-yes")

	// The repair also succeeds without a second backend to compare with.
	runExpecting(t, exitClean, "", "disable", "b", "-admin", s.admin)
	testutil.Must(t, os.RemoveAll(d.dir+"/a/blobs/0x00"))
	runExpecting(t, exitClean, "restored from backup", append(strings.Fields(command), "-admin", s.admin)...)
	stop()
	d.wantBlob("blob 35", 35)
}

func TestRestoreGivesUpNoCommitForAStateWithoutItsBlobs(t *testing.T) {
	t.Parallel()
	d := newBlobSite(t)
	testutil.Must(t, os.RemoveAll(d.archives))
	expectOutput(t, exitClean, "created", "backup", "init", d.archives)
	at := []string{"-at", minuteTID(35).String(), "-yes"}
	d.loseBlob(35, "a/blobs", "b/blobs")
	d.restoreSite(exitUnknown, "-allow-missing-blobs", at...)
	if _, err := os.Stat(d.dir + "/state/decision.json"); err == nil {
		t.Error("the refused restore has left a decision")
	}
	d.restoreSite(exitRecovering, "missing blob: oid 0000000000000002", append(at, "-allow-missing-blobs")...)
	d.restoreSite(exitRecovering, "missing blob", "-yes") // it discards nothing
}

func TestLostBlobOfAnOldRevisionBlocksNoRestore(t *testing.T) {
	t.Parallel()
	d := newBlobSite(t)
	testutil.Must(t, os.RemoveAll(d.archives))
	expectOutput(t, exitClean, "created", "backup", "init", d.archives)
	d.loseBlob(0, "a/blobs", "b/blobs")
	d.loseBlob(35, "a/blobs")
	d.restoreSite(exitRecovering, "prepared", "-at", minuteTID(35).String(), "-yes")
	d.wantBlob("blob 35", 35)
}

// Without rule O17: an operator disables a backend whose disk is failing. A restore writes the database to that
// disk, enables the backend, and overwrites the healthy one from it.
func TestRestoreLeavesADisabledBackendAlone(t *testing.T) {
	t.Parallel()
	d := newTwoDatabases(t)
	at := d.commitBoth(2).String()
	s, stop := serveMachine(t, d.dir)
	runExpecting(t, exitClean, "", "disable", "a", "-mirror", "main", "-admin", s.admin)
	stop()
	d.restoreSite(exitClean, "restores  backend a\n", "-at", at, "-from", "main/a")
	d.restoreSite(exitClean, "into "+d.file("main/b"), "-at", at, "-from", "main/offsite", "-yes")
	s, stop = serveMachine(t, d.dir)
	defer stop()
	wantCommitted(t, s.zeo, "main", 2)
	if _, out, _ := runCommand(t, "details", "-mirror", "main", "-admin", s.admin); !strings.Contains(out, "disabled") {
		t.Errorf("the restore has enabled the backend:\n%s", out)
	}
}

// archiveOfAnotherDatabase replaces the archive of main by one of a packed database that ends later.
func (d *twoDatabases) archiveOfAnotherDatabase() {
	t, file := d.t, d.t.TempDir()+"/Data.fs"
	s, err := filestorage.Open(t.Context(), file, filestorage.Options{})
	testutil.Must(t, err)
	later := d.commitBoth(2) + 1<<24
	for oid := range storage.OID(3) {
		_, err := storage.Update(t.Context(), s, storage.Meta{TID: later + storage.TID(oid), Status: storage.StatusPacked}, func(txn storage.Txn) error {
			return txn.Store(t.Context(), oid, 0, mirrorRecord("other"))
		})
		testutil.Must(t, err)
	}
	testutil.Must(t, s.Close(), os.RemoveAll(d.archives+"/main"))
	expectOutput(t, exitClean, "created", "backup", "init", d.archives+"/main")
	expectOutput(t, exitClean, "copied", "copy", file, d.archives+"/main")
}

// Without rule O18: the URL of a backup names the archive of another, packed database. Its pack seems to explain
// why it lacks the mirror's transactions, so the restore takes it as the newest history, "discards nothing", and
// prints no way back.
func TestArchiveOfAnotherDatabaseIsRestoredOnlyByName(t *testing.T) {
	t.Parallel()
	d := newTwoDatabases(t)
	d.archiveOfAnotherDatabase()
	d.restoreSite(exitUnknown, "backup offsite holds another database", "-yes")
	out := d.restoreSite(exitClean, "holds another database, which replaces", "-from", "main/offsite", "-mirror", "main", "-yes")
	if !strings.Contains(out, "in backend a and backend b") {
		t.Errorf("the preview does not show what is discarded:\n%s", out)
	}
	d.commitBoth(4)
	d.restoreSite(exitClean, "restores  saved history", append(wayBack(t, out), "-yes")...)
	d.wantServed()
}

func TestWayBackSurvivesTheChangeFromADamagedSource(t *testing.T) {
	t.Parallel()
	d := newTwoDatabases(t)
	at := d.commitBoth(2).String()
	d.commitBoth(3)
	back := wayBack(t, d.restoreSite(exitClean, "prepared", "-at", at, "-yes"))
	d.commitBoth(4)
	damageMain(t, d.file("main/a")+".tr0")
	d.restoreSite(exitClean, "trying", append(back, "-yes")...)
	stored, err := decision.Dir(d.dir + "/main-state").Load()
	testutil.Must(t, err)
	if c := stored.Choice("main"); c == nil || c.ReplacedEnd == 0 || c.SavedLogPath == "" {
		t.Errorf("the decision does not name the history that it replaces: %+v", c)
	}
}

func TestBackupThatTheChosenHistoryContainsIsNotMissing(t *testing.T) {
	t.Parallel()
	d := newTwoDatabases(t)
	testutil.Must(t, os.CopyFS(d.dir+"/copy", os.DirFS(d.dir+"/main/a")))
	d.empty("main/a")
	d.empty("main/b")
	if out := d.restoreSite(exitClean, "restores", "-mirror", "main", "-from", d.file("copy")); strings.Contains(out, "  missing ") {
		t.Errorf("the restored commits are called missing:\n%s", out)
	}
}

func TestArchiveOfAnotherMirrorIsRecognizedWithoutBackends(t *testing.T) {
	t.Parallel()
	d := newTwoDatabases(t)
	testutil.Must(t, os.RemoveAll(d.archives+"/main"), os.CopyFS(d.archives+"/main", os.DirFS(d.archives+"/catalog")))
	d.empty("main/a")
	d.empty("main/b")
	d.restoreSite(exitUnknown, "backup offsite holds another database", "-yes")
}

// The history that replaces main has transactions between the ends of main and catalog, so no time selects both.
func TestWayBackFromSwappedArchives(t *testing.T) {
	t.Parallel()
	d := newTwoDatabases(t)
	testutil.Must(t, os.Rename(d.archives+"/main", d.archives+"/x"), os.Rename(d.archives+"/catalog", d.archives+"/main"), os.Rename(d.archives+"/x", d.archives+"/catalog"))
	if out := d.restoreSite(exitUnknown, "hint: check its url"); strings.Contains(out, "  missing ") || strings.Contains(out, "to preview") {
		t.Errorf("the archive of another mirror is offered:\n%s", out)
	}
	back := wayBack(t, d.restoreSite(exitClean, "another database", "-from", "main/offsite", "-from", "catalog/offsite", "-yes"))
	d.commitBoth(2)
	d.restoreSite(exitClean, "prepared", append(back, "-yes")...)
	d.wantServed()
}

func TestRestoreThatLeavesABackupOfAnotherDatabaseIsNoSuccess(t *testing.T) {
	t.Parallel()
	d := newTwoDatabases(t)
	d.empty("main/a")
	d.empty("main/b")
	testutil.Must(t, os.RemoveAll(d.dir+"/main-state"))
	conf := readText(t, d.dir+"/zeo.conf")
	writeText(t, d.dir+"/zeo.conf", regexp.MustCompile(`(?s)<backup.*?</backup>`).ReplaceAllString(conf, ""))
	s, stop := serveMachine(t, d.dir)
	defer stop()
	commitTo(t, s.zeo, "main", 0)
	commitTo(t, s.zeo, "main", 1)
	writeText(t, d.dir+"/zeo.conf", conf)
	d.restoreSite(exitRecovering, "nothing was changed, but a backup holds another database", "-yes")
	d.restoreSite(exitClean, "", "-mirror", "catalog", "-yes")
}

func TestRestoreOfAnotherDatabaseWarnsThatTheBackupStops(t *testing.T) {
	t.Parallel()
	d := newTwoDatabases(t)
	testutil.Must(t, os.CopyFS(d.dir+"/old", os.DirFS(d.dir+"/main/a")))
	d.commitBoth(2)
	for from, stops := range map[string]bool{
		d.file("catalog/a"): true, d.archives + "/catalog": true,
		d.file("old"): false, d.archives + "/main": false, "main/offsite": false, "main/a": false,
	} {
		out := d.restoreSite(exitClean, "", "-mirror", "main", "-from", from)
		if strings.Contains(out, "the backup will stop, and with it all packs") != stops {
			t.Errorf("from %s:\n%s", from, out)
		}
	}
}

func TestRestoreOfASalvagedFileNamesTheLossAndTheWayBack(t *testing.T) {
	t.Parallel()
	d := newTwoDatabases(t)
	lost := len(readText(t, d.file("main/a")))
	d.commitBoth(2)
	next := len(readText(t, d.file("main/a")))
	d.commitBoth(3)
	log := readText(t, d.file("main/a"))
	writeText(t, d.dir+"/damaged.fs", log[:lost]+strings.Repeat("\x00", next-lost)+log[next:])
	_, err := filestorage.Recover(t.Context(), d.dir+"/damaged.fs", d.dir+"/salvaged.fs", filestorage.InspectOptions{})
	testutil.Must(t, err)
	out := d.restoreSite(exitClean, "lacks transaction", "-mirror", "main", "-from", d.dir+"/salvaged.fs", "-yes")
	saved := d.file("main/a") + ".tr0"
	if d.commitBoth(4); !strings.Contains(out, saved) || readText(t, saved) != log {
		t.Errorf("the way back does not lead to the replaced log:\n%s", out)
	}
}
