//go:build long && linux

package main

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

func TestRunbooksReplaceAFailedDisk(t *testing.T) {
	s := newRunbookSite(t)
	s.follow(manual.Find(t, "guide/runbooks.md", "export ZEORAID_CONFIG"), exitClean)
	disk, failed := s.root+"/mnt/disk2", manual.Find(t, "guide/runbooks.md", "A disk has failed > zeoraid status")
	testutil.Must(t, os.Rename(disk, s.root+"/unmounted"))
	s.save("while unmounted")
	s.watch(failed, exitFindings)
	testutil.Must(t, os.Rename(s.root+"/unmounted", disk))
	s.awaitOptimal()
	s.wantWithout("first", "while unmounted")

	testutil.Must(t, os.Rename(disk, s.root+"/old"))
	s.save("degraded")
	s.followEach(manual.Find(t, "guide/runbooks.md", "Replace the disk > zeoraid disable second"))
	s.createDirs(manual.Find(t, "guide/runbooks.md", "Replace the disk > install -d -o zeoraid -g zeoraid -m 750"))
	s.followEach(manual.Find(t, "guide/runbooks.md", "Replace the disk > zeoraid recover"))
	s.follow(manual.Find(t, "guide/runbooks.md", "Replace the disk > zeoraid status"), exitClean)
	s.wantWithout("first", "degraded")

	s.createDirs(manual.Find(t, "guide/runbooks.md", "Move a backend to another disk > install -d"))
	s.editAll(s.disk(2), s.disk(3))
	s.follow(manual.Find(t, "guide/runbooks.md", "Move a backend to another disk > zeoraid reload"), exitClean)
	details := manual.Find(t, "guide/runbooks.md", "Move a backend to another disk > zeoraid details")
	awaitCondition(t, "the replacement in both mirrors", func() bool {
		return strings.Count(s.watch(details, exitClean), "replaced the previous storage") >= len(runbookMirrors())
	})
	testutil.Must(t, os.RemoveAll(s.disk(2)))
	s.save("moved")
	s.wantWithout("first", "moved")
	s.do("verify", "-blobs")
}

func TestRunbooksLowerTheWriteQuorum(t *testing.T) {
	s := newRunbookSite(t)
	for _, mirror := range runbookMirrors() {
		testutil.Must(t, os.MkdirAll(s.dir(mirror, 3), 0o700))
		s.edit(s.backend(mirror, "second", 2), s.backend(mirror, "second", 2)+s.backend(mirror, "third", 3))
	}
	s.do("reload")
	s.each("recover", "-wait", "third")
	s.each("disable", "third")
	runExpecting(t, exitFindings, "2 needed", "disable", "second", "-mirror", "catalog", "-config", s.conf)
	testutil.Must(t, os.Rename(s.root+"/mnt/disk2", s.root+"/old"))
	s.wantNoCommits()
	s.editAll("</raidstorage>", manual.Find(t, "guide/runbooks.md", "write-quorum 1").Text+"</raidstorage>")
	s.follow(manual.Find(t, "guide/runbooks.md", "If too few backends remain > zeoraid reload"), exitClean)
	s.awaitDetails("mirror 1: degraded")
	s.awaitDetails("mirror catalog: degraded")
	s.save("on one disk")
	s.want("on one disk")
}

func TestRunbooksFreeAFullDisk(t *testing.T) {
	s := newRunbookSite(t)
	s.save("packed away")
	s.save("current")
	s.each("pack") // which leaves Data.fs.old
	// A threshold above any disk's size stands for a disk that fills up.
	s.editAll("free-space-warning off", "free-space-warning 1000000GB")
	s.do("reload")
	awaitCondition(t, "the warning", func() bool {
		status, out := s.terminal("zeoraid status")
		return status == exitRecovering && strings.Contains(out, "are free at")
	})
	s.follow(manual.Find(t, "guide/runbooks.md", "df -i"), exitClean)
	remove := manual.Find(t, "guide/runbooks.md", "Data.fs.old")
	readText(t, s.disk(2)+"/Data.fs.old") // it exists
	s.follow(remove, exitClean)
	if _, err := os.Stat(s.disk(2) + "/Data.fs.old"); err == nil {
		t.Error("Data.fs.old is still there")
	}
	s.editAll("free-space-warning 1000000GB", "free-space-warning off")
	s.do("reload")
	s.each("disable", "second") // out of service, like a backend whose disk was full
	s.save("missed")
	s.followEach(manual.Find(t, "guide/runbooks.md", "Free space > zeoraid recover"))
	s.wantWithout("first", "missed")
	for _, mirror := range runbookMirrors() { // the other backend still has the history
		runExpecting(t, exitClean, "packed away in "+mirror, "show", s.dir(mirror, 1)+"/Data.fs.old", exampleNews.String(), "-history")
	}

	// Without Data.fs, the old file may be the only copy.
	s.stop()
	testutil.Must(t, os.Rename(s.disk(2)+"/Data.fs", s.disk(2)+"/Data.fs.old"))
	if status, _ := s.terminal(remove.Text); status == exitClean || readText(t, s.disk(2)+"/Data.fs.old") == "" {
		t.Error("the block does not keep Data.fs.old if Data.fs is missing")
	}
}

func TestRunbooksRestoreADeletedDataFile(t *testing.T) {
	if ranInChild(t) {
		return
	}
	s := newRunbookSite(t)
	s.save("with blobs")
	s.onDisk(2, "Data.fs", os.Remove)
	s.onDisk(2, "blobs", os.RemoveAll)
	s.save("refilled")
	s.awaitOptimal()
	s.do("verify", "-blobs", "-repair")
	s.wantWithout("first", "refilled")

	s.each("disable", "second") // or it could be refilled from the open file
	s.save("before the renaming")
	s.onDisk(1, "Data.fs", func(path string) error { return os.Rename(path, path+".moved") })
	s.wantNoCommits()
	awaitMirrors := func(condition string) {
		awaitCondition(t, condition+" mirrors", func() bool {
			_, out, _ := runCommand(t, "status", "-config", s.conf)
			return strings.Count(out, " is "+condition) == len(runbookMirrors())
		})
	}
	awaitMirrors("failed")
	s.onDisk(1, "Data.fs", func(path string) error { return os.Rename(path+".moved", path) })
	awaitMirrors("degraded")
	s.want("before the renaming")
	s.save("renamed back")

	s.onDisk(2, "Data.fs", os.Remove)
	s.save("only in the deleted file")
	s.onDisk(1, "Data.fs", os.Remove)
	s.wantNoCommits()
	saved := manual.Find(t, "guide/runbooks.md", "grep 'deleted data file'")
	awaitCondition(t, "both copies", func() bool { return strings.Count(s.watch(saved, exitClean), "saved the deleted") == 2 })
	s.follow(manual.Find(t, "guide/runbooks.md", "Preview the restore > zeoraid restore"), exitClean)
	apply := manual.Find(t, "guide/runbooks.md", "zeoraid.conf -yes")
	s.follow(apply, exitClean)
	s.want("only in the deleted file")

	s.save("before the stop")
	s.onDisk(1, "Data.fs", os.Remove)
	s.stop()
	if status, out := s.terminal(apply.Text); status != exitClean || !strings.Contains(out, "prepared") {
		t.Fatalf("the restore of a stopped server exits with %d:\n%s", status, out)
	}
	s.start()
	s.want("before the stop")
	s.each("recover", "-wait", "second")
	s.save("restored")
	s.wantWithout("first", "restored")
}

func TestRunbooksOpenADamagedDataFile(t *testing.T) {
	s := newRunbookSite(t)
	s.save("before the crash")
	s.stop()
	for disk := 1; disk <= 2; disk++ {
		s.onDisk(disk, "Data.fs", func(path string) error { // a transaction of which only the tid was written
			return os.WriteFile(path, []byte(readText(t, path)+"\x7f\x00\x00\x00\x00\x00\x00\x01"), 0o600)
		})
	}
	s.start()
	s.awaitOptimal()
	s.want("before the crash")

	s.stop()
	s.onDisk(2, "Data.fs", func(path string) error { // a piece is missing, so that no repair in place is possible
		text := readText(t, path)
		return errors.Join(os.WriteFile(path, []byte(text[:50]+text[1000:]), 0o600), os.Remove(path+".index"))
	})
	s.start()
	s.save("beside the damage")
	s.awaitDetails("is damaged at offset")
	s.onDisk(2, "Data.fs", func(path string) error { return os.Rename(path, t.TempDir()+"/Data.fs") })
	s.each("recover", "-wait", "second")
	s.wantWithout("first", "beside the damage")
}

func TestRunbooksChooseTheHistoryOfADivergedBackend(t *testing.T) {
	s := newRunbookSite(t)
	s.each("disable", "second")
	s.save("through the mirror")
	for _, mirror := range runbookMirrors() {
		s.bypass(mirror, 2, "direct")
		runExpecting(t, exitFindings, "has diverged", "recover", "-wait", "second", "-mirror", mirror, "-config", s.conf)
	}
	awaitCondition(t, "the count of the backend's own transactions", func() bool {
		status, out := s.terminal("zeoraid status")
		return status == exitFindings && strings.Contains(out, "only this backend holds these 1 transactions")
	})
	s.follow(manual.Find(t, "guide/runbooks.md", "zeoraid log"), exitClean)
	s.follow(naming(manual.Find(t, "guide/runbooks.md", "Choose a history > zeoraid recover -rollback"), "1"), exitClean)
	if !strings.Contains(readText(t, s.disk(2)+"/Data.fs.tr0"), "fix-titles.py") {
		t.Error("the removed transaction was not saved")
	}
	s.do("restore", "-from", "catalog/second", "-yes")
	s.awaitOptimal()
	wantEdition(t, s.zeo, "1", "through the mirror")
	wantEdition(t, s.zeo, "catalog", "direct")

	// As in docs/guide/moving.md, other servers write to both backends while this one is stopped.
	s.stop()
	s.bypass("catalog", 1, "chosen")
	s.bypass("catalog", 2, "discarded")
	if status, out := s.terminal("zeoraid serve -config /etc/zeoraid/zeoraid.conf"); status == exitClean {
		t.Fatalf("the server has started with diverged backends:\n%s", out)
	}
	s.do("restore", "-from", "catalog/first", "-yes")
	s.start()
	wantEdition(t, s.zeo, "1", "through the mirror")
	wantEdition(t, s.zeo, "catalog", "chosen")
}

func TestRunbooksFindTheCauseOfAPOSKeyError(t *testing.T) {
	s := newRunbookSite(t)
	c, catalog := client(t, s.zeo), openMirrorClient(t, s.zeo, "catalog")
	defer catalog.Close()
	commitRecords(t, c, 20, "admin", "/Plone/import", map[storage.OID]string{examplePortal: examplePortalRecord(0x5c21)})
	root := exampleRecord("persistent.mapping\nPersistentMapping", "", map[string]storage.OID{"entry": 0x77, "news": exampleNews, "logo": exampleLogo})
	entry := exampleRecord("site\nEntry", "", nil)
	commitRecords(t, catalog, 20, "admin", "/Plone/import", map[storage.OID]string{0: root, 0x77: withForeignReference(entry, "1", 0x5c22)})
	check := []string{"fs", "check", "-live", "-blob-dir", s.dir("catalog", 1) + "/blobs", s.dir("catalog", 1) + "/Data.fs"}
	runExpecting(t, exitClean, ": clean", check...) // the reference leads to another database
	verify := manual.Find(t, "guide/runbooks.md", "zeoraid verify -blobs -repair")
	out := s.follow(verify, exitClean)
	if _, ofCatalog, _ := strings.Cut(out, "catalog"); !strings.Contains(ofCatalog, "in database") {
		t.Errorf("the reference to the other database is not listed under its mirror:\n%s", out)
	}
	s.follow(naming(manual.Find(t, "guide/runbooks.md", "zeoraid usage -oid"), "1"), exitClean)
	runExpecting(t, exitClean, "entry", "usage", "-oid", "0x77", "-mirror", "catalog", "-config", s.conf)
	commitRecords(t, c, 21, "admin", "/Plone/repair", map[storage.OID]string{examplePortal: examplePortalRecord(exampleNews)})
	commitRecords(t, catalog, 21, "admin", "/Plone/repair", map[storage.OID]string{0x77: entry})

	s.save("lost")
	blobs, err := filepath.Glob(s.dir("catalog", 1) + "/blobs/0x00/*/*/*/*/*/*/*/*.blob")
	testutil.Must(t, err)
	blob := blobs[len(blobs)-1]
	testutil.Must(t, os.Rename(blob, s.root+"/backup"), os.Remove(strings.Replace(blob, "disk1", "disk2", 1)))
	runExpecting(t, exitFindings, "blob file is missing", check...)
	runExpecting(t, exitFindings, "a blob is lost", "verify", "-blobs", "-repair", "-config", s.conf)
	testutil.Must(t, os.Rename(s.root+"/backup", blob))
	s.do("verify", "-blobs")
	if status, out := s.terminal(verify.Text); status != exitClean || strings.Contains(out, "dangling") {
		t.Errorf("the reference is still reported:\n%s", out)
	}
	s.wantWithout("first", "lost")
}

func TestRunbooksBringBackALostHost(t *testing.T) {
	if ranInChild(t) {
		return
	}
	e, s := newExampleShell(t), newSite(t, 171, "three")
	text := strings.ReplaceAll(readText(t, s.conf), "<filestorage of-", "<filestorage ")
	text = strings.Replace(text, "<raidstorage 1>", "<raidstorage 1>\nfree-space-warning off", 1)
	_, mirror, _ := strings.Cut(text, "<raidstorage 1>")
	catalog := strings.NewReplacer("Data.fs", "Catalog.fs", "/blobs", "/catalog-blobs", "$(STATE)", "$(STATE)-catalog").Replace(mirror)
	writeText(t, s.conf, text+"<raidstorage catalog>"+catalog)
	addKey(t, s.conf, "<host one>", "priority 9")
	writeText(t, e.conf, "<admin>\naddress "+s.ports["one admin"]+"\n</admin>\n")
	one := s.start("one", nil)
	one.awaitLine("zeoraid: host one")
	s.start("two", nil)
	three := s.start("three", nil)
	awaitHealthy := func() {
		awaitCondition(t, "a healthy cluster", func() bool {
			status, out := e.terminal("zeoraid status")
			return status == exitClean && strings.Contains(out, "standby: three two")
		})
	}
	awaitHealthy()
	three.stop()
	e.watch(manual.Find(t, "guide/runbooks.md", "A host is lost > zeoraid status"), exitFindings)
	if status, out := e.terminal("zeoraid switchover three"); status == exitClean || !strings.Contains(out, "not running") {
		t.Errorf("a switchover to the lost host exits with %d:\n%s", status, out)
	}
	for _, mirror := range runbookMirrors() {
		commitTo(t, s.ports["one zeo"], mirror, 7)
	}

	// The host returns with a file that differs from the leader's, and is restarted with the right one.
	outdated := *s
	outdated.conf = s.dir + "/outdated.conf"
	writeText(t, outdated.conf, readText(t, s.conf))
	addKey(t, outdated.conf, "<raidstorage catalog>", "write-quorum 1")
	three = outdated.start("three", nil)
	awaitCondition(t, "the report of the other configuration", func() bool {
		_, out := e.terminal("zeoraid status")
		return strings.Contains(out, "other configuration: three")
	})
	writeText(t, outdated.conf, readText(t, s.conf))
	three.stop()
	awaitCondition(t, "the leader to notice the stop", func() bool { // until then, the status is that of the previous process
		_, out := e.terminal("zeoraid status")
		return strings.Count(out, " is degraded") == len(runbookMirrors())
	})
	outdated.start("three", nil)
	awaitHealthy()

	// The leader's disk is replaced. The host that has returned takes over, with the commits that it has missed.
	e.each("disable", "one")
	e.do("switchover", "three")
	one.stop()
	for _, mirror := range runbookMirrors() {
		wantCommitted(t, s.ports["three zeo"], mirror, 7)
		commitTo(t, s.ports["three zeo"], mirror, 8)
	}
	files, err := filepath.Glob(s.dir + "/one/*.fs*")
	testutil.Must(t, err)
	for _, path := range append(files, s.dir+"/one/blobs", s.dir+"/one/catalog-blobs") {
		testutil.Must(t, os.RemoveAll(path))
	}
	s.start("one", nil)
	refill := naming(manual.Find(t, "guide/runbooks.md", "Replace the disk > zeoraid recover"), runbookMirrors()...)
	refill.Text, refill.Output = strings.ReplaceAll(refill.Text, "second", "one"), strings.ReplaceAll(refill.Output, "second", "one")
	e.watch(refill, exitClean) // which can fail just after the host has started
	awaitCondition(t, "host one listens for clients", func() bool {
		conn, err := net.Dial("tcp", s.ports["one zeo"])
		return err == nil && conn.Close() == nil
	})
	for _, mirror := range runbookMirrors() {
		wantCommitted(t, s.ports["one zeo"], mirror, 7)
		wantCommitted(t, s.ports["one zeo"], mirror, 8)
	}
}
