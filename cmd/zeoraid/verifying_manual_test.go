//go:build long && linux

package main

import (
	"os"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// logoFile returns the path of the example's blob, as committed at a minute.
func (e *exampleServer) logoFile(disk int, minute int) string {
	return e.disk(disk) + "/blobs/0x00/0x00/0x00/0x00/0x00/0x00/0x03/0x10/0x" + minuteTID(minute).String() + ".blob"
}

// damageNews changes one byte of the newest revision in the second backend, which loses its sums first.
func (e *exampleServer) damageNews() {
	path := e.disk(2) + "/Data.fs"
	e.stop()
	testutil.Must(e.t, os.Remove(path+".sums"))
	e.start()
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	testutil.Must(e.t, err)
	_, err = f.WriteAt([]byte("!"), int64(strings.LastIndex(readText(e.t, path), " text")))
	testutil.Must(e.t, err, f.Close())
}

func TestVerifyingManualRepairsDamage(t *testing.T) {
	if ranInChild(t) {
		return
	}
	e := newExampleServer(t)
	e.publish("intact")
	e.follow(manual.Find(t, "reference/damage.md", "Verification > zeoraid verify"), exitClean)
	e.damageNews()
	e.follow(manual.Find(t, "guide/runbooks.md", "zeoraid verify -keep-all"), exitFindings)
	e.follow(manual.Find(t, "guide/runbooks.md", "Repair a damaged backend > zeoraid verify -repair"), exitClean)
	e.do("verify")

	e.damageNews()
	runExpecting(t, exitFindings, "record differs", "verify", "-config", e.conf)
	e.follow(manual.Find(t, "guide/runbooks.md", "If repair is not possible > zeoraid recover -rollback"), exitClean)
	e.do("verify")
	e.follow(manual.Find(t, "reference/damage.md", "Data.fs.index"), exitClean)
	e.do("verify")

	e.add(manual.Find(t, "reference/damage.md", "scrub-interval 7d"))
	e.stop()
	e.start()
	e.watch(manual.Find(t, "reference/damage.md", "Schedule a scrub > zeoraid details"), exitClean)
}

func TestVerifyingManualRestoresLostBlobs(t *testing.T) {
	e := newExampleServer(t)
	content := readText(t, e.logoFile(1, 0))
	lose := func() { testutil.Must(t, os.Remove(e.logoFile(1, 0)), os.Remove(e.logoFile(2, 0))) }
	wantRestored := func() {
		t.Helper()
		if got := readText(t, e.logoFile(2, 0)); got != content {
			t.Errorf("the blob is %q, want %q", got, content)
		}
	}
	lose()
	e.follow(manual.Find(t, "reference/damage.md", "zeoraid fs check"), exitFindings)
	writeText(t, e.logoFile(1, 0), content)
	e.follow(manual.Find(t, "reference/damage.md", "Restore a blob from elsewhere > zeoraid verify"), exitClean)
	wantRestored()

	runExpecting(t, exitClean, "", "backup", "init", e.root+"/mnt/backup")
	e.edit("</raidstorage>", "<backup offsite>\nurl "+e.root+"/mnt/backup\n</backup>\n</raidstorage>")
	e.do("reload")
	awaitArchived(t, e.root+"/control", minuteTID(12))
	lose()
	e.follow(manual.Find(t, "reference/damage.md", "Restore a blob from the backup > zeoraid verify"), exitClean)
	wantRestored()
}

func TestVerifyingManualReplacesABlob(t *testing.T) {
	e := newExampleServer(t)
	runExpecting(t, exitClean, "", "backup", "init", e.root+"/mnt/backup")
	e.edit("</raidstorage>", "<backup offsite>\nurl "+e.root+"/mnt/backup\n</backup>\n</raidstorage>")
	e.do("reload")
	awaitArchived(t, e.root+"/control", minuteTID(12))
	e.stop()
	writeText(t, e.root+"/redacted.pdf", "[redacted]")
	step := manual.Find(t, "reference/damage.md", "Replace a blob > install")
	step.Text = strings.NewReplacer("040c5ed2a1b2c3d4", minuteTID(0).String(), " redacted.pdf", " "+e.root+"/redacted.pdf").Replace(step.Text)
	e.follow(step, exitClean)
	e.start()
	runExpecting(t, exitFindings, "replaced on purpose", "verify", "-blobs", "-repair", "-config", e.conf)
	e.follow(manual.Find(t, "reference/damage.md", "Replace a blob > zeoraid verify"), exitClean)

	testutil.Must(t, os.Remove(e.logoFile(1, 0)), os.Remove(e.logoFile(2, 0)))
	e.do("verify", "-blobs", "-repair")
	if got := readText(t, e.logoFile(2, 0)); got != "[redacted]" {
		t.Errorf("the backup has restored %q", got)
	}
}

func TestVerifyingManualAcceptsDamageOnEveryBackend(t *testing.T) {
	e := newExampleServer(t)
	e.publish("intact")
	e.publish("later") // damage in the last transaction would prevent the start
	e.stop()
	logo := strings.ToUpper(readText(t, e.logoFile(1, 0)))
	for _, disk := range []int{1, 2} {
		path := e.disk(disk) + "/Data.fs"
		writeText(t, path, strings.Replace(readText(t, path), "intact", "broken", 1))
		testutil.Must(t, os.Remove(e.logoFile(disk, 0)))
		writeText(t, e.logoFile(disk, 0), logo)
	}
	e.start()
	download := func() (string, error) {
		return mirrorfixture.ReadBlob(client(t, e.zeo).OpenBlob(t.Context(), exampleLogo, minuteTID(0)))
	}
	if got, err := download(); err == nil || !strings.Contains(err.Error(), "-accept-damage") {
		t.Errorf("the download returns %q, %v", got, err)
	}
	runExpecting(t, exitUnknown, "does not match its checksum", "copy", "zeo://"+e.zeo, e.root+"/copy.fs", "-blob-dir", e.root+"/copy-blobs")

	e.follow(manual.Find(t, "reference/damage.md", "Damage on every backend > tee"), exitClean)
	list := readText(t, e.root+"/damaged-objects.txt")
	for _, oid := range []storage.OID{exampleNews, exampleLogo} {
		if !strings.Contains(list, oid.String()) {
			t.Errorf("object %v is not in the list:\n%s", oid, list)
		}
	}
	e.follow(manual.Find(t, "reference/damage.md", "Damage on every backend > -accept-damage"), exitClean)
	e.wantNews("later")
	if got, err := download(); got != logo || err != nil {
		t.Errorf("the accepted blob is %q, %v", got, err)
	}
	e.publish("corrected")
	e.do("verify", "-blobs")
}
