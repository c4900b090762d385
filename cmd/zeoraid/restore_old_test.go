//go:build long || interop

package main

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// packAndRot packs the site, and damages a record and a blob that backend a has then only in its old files.
func (d *twoDatabases) packAndRot() {
	d.applyRestore()
	s, stop := serveMachine(d.t, d.dir)
	commitTo(d.t, s.zeo, "main", 9)
	runExpecting(d.t, exitClean, "packed", "pack", "-yes", "-ignore-backup", "-admin", s.admin)
	stop()
	d.emptyArchive()
	log, blob := d.file("a")+".old", filepath.Join(d.blobDir("a")+".old", blobdir.File(blobdir.Bushy, 2, minuteTID(35)))
	data, err := os.ReadFile(log)
	testutil.Must(d.t, err, os.WriteFile(log, bytes.Replace(data, []byte("Folder"), []byte("Golder"), 1), 0o600))
	testutil.Must(d.t, os.Chmod(blob, 0o600), os.Truncate(blob, 3))
}

func TestWayBackAfterAPackSpreadsNoDamage(t *testing.T) {
	t.Parallel()
	d := newMigratedSite(t)
	back := wayBack(t, d.restoreSite(exitClean, "prepared", "-at", minuteTID(42).String(), "-yes"))
	d.packAndRot()
	d.restoreSite(exitClean, "prepared", append(back, "-yes")...)
	d.wantIntact("a")
}

func TestRestoreOfTheOldFilesSpreadsNoDamage(t *testing.T) {
	t.Parallel()
	d := newMigratedSite(t)
	d.packAndRot()
	d.restoreSite(exitClean, "prepared", "-from", d.file("a")+".old", "-blob-dir", d.blobDir("a")+".old", "-yes")
	d.wantIntact("a")
}

// otherBlobs returns the flags that restore a copy of backend a in which one blob differs on purpose.
func (d *twoDatabases) otherBlobs() []string {
	from := d.snapshot("other")
	testutil.Must(d.t, os.Remove(d.file("other")+blobdir.SumsSuffix))
	d.rotBlob("other")
	return append(from, "-converted-blobs")
}

func TestSavedHistoryWithReplacedBlobsIsAvoided(t *testing.T) {
	t.Parallel()
	const warning = "blobs have been replaced"
	d := newMigratedSite(t)
	d.restoreSite(exitClean, "prepared", append(d.otherBlobs(), "-at", minuteTID(42).String())...)
	d.applyRestore()
	out := d.restoreSite(exitClean, warning, "-from", d.file("b")+".tr0")
	_, advice, _ := strings.Cut(out, warning)
	if advice, _, _ = strings.Cut(advice, "\n"); !strings.Contains(advice, "-from "+d.file("a")+".tr0") {
		t.Errorf("the warning does not name the complete history:\n%s", out)
	}
	if out := d.restoreSite(exitClean, "restores", "-from", d.file("a")+".tr0"); strings.Contains(out, warning) {
		t.Errorf("a history with its own blobs has the warning:\n%s", out)
	}
	testutil.Must(t, os.Remove(d.file("a")+".tr0"))
	d.restoreSite(exitClean, "restores  backup", "-at", minuteTID(50).String(), "-yes")
	d.wantIntact("a")
}

func TestRestoreThatOnlyReplacesFilesHasAWayBack(t *testing.T) {
	t.Parallel()
	d := newMigratedSite(t)
	const advice = "to take it back, run: zeoraid restore "
	_, command, _ := strings.Cut(d.restoreSite(exitClean, advice, d.otherBlobs()...), advice)
	command, _, _ = strings.Cut(command, "\n")
	d.applyRestore()
	d.restoreSite(exitClean, "prepared", append(strings.Fields(command), "-yes")...)
	d.wantIntact("b")
}
