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

// serveWithStateOnDisk2 restarts the site with backups, and with its state directories on the disk of the backend second.
func (s runbookSite) serveWithStateOnDisk2() {
	s.stop()
	s.editAll(s.root+"/state", s.root+"/mnt/disk2/lib/state")
	for _, mirror := range runbookMirrors() {
		section, archive := "<raidstorage "+mirror+">", s.root+"/archive-"+mirror
		s.edit(section, section+"\n<backup offsite>\nurl "+archive+"\ninterval 10ms\n</backup>")
		expectOutput(s.t, exitClean, "created", "backup", "init", archive)
		testutil.Must(s.t, os.Remove(s.dir(mirror, 1)+"/Data.fs.notes")) // the new state directory has not been lost
	}
	s.start()
	s.awaitBackups()
}

func (s runbookSite) awaitBackups() {
	s.t.Helper()
	awaitCondition(s.t, "healthy backups", func() bool {
		status, out, _ := runCommand(s.t, "backup", "status", "-config", s.conf)
		return status == exitClean && strings.Count(out, "archiving") == len(runbookMirrors())
	})
}

// finishReplacingDisk2 follows the runbook from the moment when the new disk is mounted, and then restarts the server.
func (s runbookSite) finishReplacingDisk2() {
	t := s.t
	s.createDirs(manual.Find(t, "guide/runbooks.md", "Replace the disk > install -d -o zeoraid -g zeoraid -m 750"))
	state := manual.Find(t, "guide/runbooks.md", "Replace the disk > install -d -o zeoraid -g zeoraid -m 700")
	s.follow(state, exitClean)
	state.Text = strings.Replace(state.Text, "/state", "/state-catalog", 1)
	s.follow(state, exitClean)
	s.followEach(manual.Find(t, "guide/runbooks.md", "Replace the disk > zeoraid recover"))
	s.watch(manual.Find(t, "guide/runbooks.md", "Replace the disk > zeoraid status"), exitClean)
	s.save("replaced")
	s.wantWithout("first", "replaced")
	s.save("restarted")
	s.awaitBackups()
	s.do("verify", "-blobs")
}

func TestRunbooksReplaceTheDiskOfTheStateDirectory(t *testing.T) {
	s := newRunbookSite(t)
	s.serveWithStateOnDisk2()
	disk := s.root + "/mnt/disk2"
	testutil.Must(t, os.Rename(disk, s.root+"/old"), os.WriteFile(disk, nil, 0o600)) // nothing can be created below a file
	s.awaitDetails("state-dir-lost")
	s.wantNoCommits() // the failure of a backend cannot be recorded
	status, _, text := runCommand(t, "disable", "second", "-mirror", "1", "-mirror", "catalog", "-config", s.conf)
	if status == exitClean || !strings.Contains(text, "state directory") {
		t.Fatalf("disable: exit status %d: %s", status, text)
	}
	testutil.Must(t, os.Remove(disk), os.MkdirAll(disk, 0o755))
	s.finishReplacingDisk2()

	// The server is restarted with the new disk, and so without the directories.
	s.stop()
	s.editAll("free-space-warning off", "free-space-warning off\nopen-timeout 1s")
	testutil.Must(t, os.RemoveAll(disk), os.MkdirAll(s.dir("catalog", 2), 0o700))
	runExpecting(t, exitFindings, "shows that the mirror has run before", "serve", "-config", s.conf, "-admin", "none")
	s.editAll("\nopen-timeout 1s", "")
	force := manual.Find(t, "guide/runbooks.md", "-force 1/first")
	force.Text = strings.Replace(force.Text, "1/first", "1/first,catalog/first", 1)
	force.Output = "...\nzeoraid: ready: ..."
	s.follow(force, exitClean)
	s.start()
	s.awaitOptimal()
	s.awaitDetails("backup-refused")
	for _, mirror := range runbookMirrors() {
		runExpecting(t, exitClean, "now belongs", "backup", "adopt", s.root+"/archive-"+mirror, "-yes")
	}
	s.want("restarted")
	s.save("adopted")
	s.awaitBackups()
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
	testutil.Must(t, os.Rename(dir+"/disk", dir+"/old"), os.Mkdir(dir+"/disk", 0o700))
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
	writeText(t, notes, "damaged") // no database refers to this one, so the server does not watch this file
	for _, flag := range []string{"-keep-all", "-repair"} {
		runExpecting(t, exitFindings, "hint: check the disk, and delete "+notes, "verify", flag, "-admin", s.admin)
		awaitStatusText(t, s, exitRecovering, notes)
		runExpecting(t, exitRecovering, "delete "+notes, "details", "-admin", s.admin)
	}
	testutil.Must(t, os.Remove(notes))
	runExpecting(t, exitClean, "", "verify", "-admin", s.admin)
	awaitStatusText(t, s, exitClean, "optimal")
}
