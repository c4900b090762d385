//go:build long && linux

package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// serveWithStateOnDisk2 restarts the example with a backup, and with its state directory on the disk of the backend second.
func (e *exampleServer) serveWithStateOnDisk2() {
	e.stop()
	e.edit(e.root+"/state", e.root+"/mnt/disk2/lib/state")
	e.edit("</raidstorage>", "<backup offsite>\nurl "+e.root+"/archive\ninterval 10ms\n</backup>\n</raidstorage>")
	expectOutput(e.t, exitClean, "created", "backup", "init", e.root+"/archive")
	e.start()
	e.awaitBackup()
}

func (e *exampleServer) awaitBackup() {
	e.t.Helper()
	awaitCondition(e.t, "a healthy backup", func() bool {
		status, out, _ := runCommand(e.t, "backup", "status", "-config", e.conf)
		return status == exitClean && strings.Contains(out, "archiving")
	})
}

// finishReplacingDisk2 follows the runbook from the moment when the new disk is mounted, and then restarts the server.
func (e *exampleServer) finishReplacingDisk2() {
	t := e.t
	e.follow(manual.Find(t, "runbooks.md", "Replace the disk > install -d -o zeoraid -g zeoraid -m 750"), exitClean)
	e.follow(manual.Find(t, "runbooks.md", "Replace the disk > install -d -o zeoraid -g zeoraid -m 700"), exitClean)
	e.follow(manual.Find(t, "runbooks.md", "Replace the disk > zeoraid recover"), exitClean)
	e.watch(manual.Find(t, "runbooks.md", "Replace the disk > zeoraid status"), exitClean)
	e.publish("replaced")
	e.stop()
	e.start()
	e.publish("restarted")
	e.awaitBackup()
	e.do("verify", "-blobs")
}

func TestRunbooksReplaceTheDiskOfTheStateDirectory(t *testing.T) {
	e := newExampleServer(t)
	e.serveWithStateOnDisk2()
	disk := e.root + "/mnt/disk2"
	must(t, os.Rename(disk, e.root+"/old"), os.WriteFile(disk+".dead", nil, 0o600))
	for os.Rename(disk+".dead", disk) != nil { // nothing can be created below a file
		os.RemoveAll(disk) // the server was quicker
	}
	e.awaitDetails("state-dir-lost")
	if tryCommit(t, e.zeo, 0x400) == nil {
		t.Fatal("a commit has succeeded, although the failure of a backend could not be recorded")
	}
	if status, _, text := runCommand(t, "disable", "second", "-config", e.conf); status == exitClean || !strings.Contains(text, "state directory") {
		t.Fatalf("disable: exit status %d: %s", status, text)
	}
	must(t, os.Remove(disk), os.MkdirAll(disk, 0o755))
	e.finishReplacingDisk2()
}

func TestServerRecreatesTheStateOfAllSitesBeforeItStops(t *testing.T) {
	t.Parallel()
	dir := testutil.ShortDir(t)
	text := "<zeo>\naddress 127.0.0.1:0\n</zeo>\n"
	for _, name := range []string{"shop", "wiki"} {
		text += fmt.Sprintf("<site %s>\ndatabase main %[1]s\n</site>\n<raidstorage %[1]s>\nstate-dir %[2]s/disk/%[1]s\n"+
			"<filestorage a>\npath %[2]s/%[1]s.fs\n</filestorage>\n</raidstorage>\n", name, dir)
	}
	writeText(t, dir+"/zeo.conf", text)
	s, stop := startServer(t, "serve", "-config", dir+"/zeo.conf", "-admin", "127.0.0.1:0")
	commitTo(t, s.zeo, "shop", 1) // which reserves tids, and so looks at the directory
	commitTo(t, s.zeo, "wiki", 1)
	must(t, os.Rename(dir+"/disk", dir+"/old"))
	stop()
	s.exitStatus(t)
	for _, site := range []string{"shop", "wiki"} {
		for _, name := range []string{"membership.json", "server.json", "mirrors.json"} {
			if readText(t, filepath.Join(dir, "disk", site, name)) != readText(t, filepath.Join(dir, "old", site, name)) {
				t.Errorf("%s of %s has changed", name, site)
			}
		}
	}
}

func TestVerifyReportsDamagedNotesThatTheServerCannotRewrite(t *testing.T) {
	t.Parallel()
	dir := testutil.ShortDir(t)
	writeText(t, dir+"/zeo.conf", "<zeo>\naddress 127.0.0.1:0\n</zeo>\n<raidstorage 1>\nfree-space-warning off\n"+
		"<filestorage a>\npath "+dir+"/a.fs\n</filestorage>\n<filestorage b>\npath "+dir+"/b.fs\n</filestorage>\n</raidstorage>\n")
	s, _ := startServer(t, "serve", "-config", dir+"/zeo.conf", "-admin", "127.0.0.1:0")
	commitTo(t, s.zeo, "1", 1)
	notes := filepath.Join(dir, "a.fs.notes")
	writeText(t, notes, "damaged") // no database refers to this one, so the server keeps no such file
	for _, flag := range []string{"-keep-all", "-repair"} {
		runExpecting(t, exitFindings, "hint: check the disk, and delete "+notes, "verify", flag, "-admin", s.admin)
		awaitStatusText(t, s, exitRecovering, notes)
		runExpecting(t, exitRecovering, "delete "+notes, "details", "-admin", s.admin)
	}
	must(t, os.Remove(notes))
	runExpecting(t, exitClean, "", "verify", "-admin", s.admin)
	awaitStatusText(t, s, exitClean, "optimal")
}
