//go:build long && linux

package main

import (
	"os"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/storage"
)

func TestRunbooksReplaceAFailedDisk(t *testing.T) {
	e := newExampleServer(t)
	e.follow(manual.Find(t, "runbooks.md", "export ZEORAID_CONFIG"), exitClean)
	must(t, os.Rename(e.root+"/mnt/disk2", e.root+"/old"))
	e.publish("degraded")
	e.watch(manual.Find(t, "runbooks.md", "A disk has failed > zeoraid status"), exitFindings)
	e.follow(manual.Find(t, "runbooks.md", "zeoraid disable second"), exitClean)
	e.follow(manual.Find(t, "runbooks.md", "Replace the disk > install -d -o zeoraid -g zeoraid -m 750"), exitClean)
	e.follow(manual.Find(t, "runbooks.md", "Replace the disk > zeoraid recover"), exitClean)
	e.follow(manual.Find(t, "runbooks.md", "Replace the disk > zeoraid status"), exitClean)
	e.do("verify", "-blobs")
}

func TestRunbooksLowerTheWriteQuorum(t *testing.T) {
	e := newExampleServer(t)
	must(t, os.MkdirAll(e.disk(3), 0o700))
	e.edit("</raidstorage>", e.section("third", 3)+"</raidstorage>")
	e.do("reload")
	e.do("recover", "-wait", "third")
	e.do("disable", "third")
	must(t, os.Rename(e.root+"/mnt/disk2", e.root+"/old"))
	if tryCommit(t, e.zeo, 0x400) == nil {
		t.Fatal("one of three backends has accepted a commit")
	}
	e.add(manual.Find(t, "runbooks.md", "write-quorum 1"))
	e.follow(manual.Find(t, "runbooks.md", "If too few backends remain > zeoraid reload"), exitClean)
	e.awaitDetails("mirror 1: degraded")
	e.publish("on one disk")
}

func TestRunbooksFreeAFullDisk(t *testing.T) {
	e := newExampleServer(t)
	e.do("pack", "-to", minuteTID(2).String()) // which leaves Data.fs.old
	// A threshold above any disk's size stands for a disk that fills up.
	e.edit("free-space-warning off", "free-space-warning 1000000GB")
	e.do("reload")
	e.watch(manual.Find(t, "runbooks.md", "A disk is full > zeoraid status"), exitRecovering)
	e.follow(manual.Find(t, "runbooks.md", "df -i"), exitClean)
	remove := manual.Find(t, "runbooks.md", "Data.fs.old")
	readText(t, e.disk(2)+"/Data.fs.old") // it exists
	e.follow(remove, exitClean)
	if _, err := os.Stat(e.disk(2) + "/Data.fs.old"); err == nil {
		t.Error("Data.fs.old is still there")
	}
	e.edit("free-space-warning 1000000GB", "free-space-warning off")
	e.do("reload")
	e.do("disable", "second") // out of service, like a backend whose disk was full
	e.publish("missed")
	e.follow(manual.Find(t, "runbooks.md", "Free space > zeoraid recover"), exitClean)

	// Without Data.fs, the old file may be the only copy.
	e.stop()
	must(t, os.Rename(e.disk(2)+"/Data.fs", e.disk(2)+"/Data.fs.old"))
	if status, _ := e.terminal(remove.Text); status == exitClean || readText(t, e.disk(2)+"/Data.fs.old") == "" {
		t.Error("the block does not keep Data.fs.old if Data.fs is missing")
	}
}

func TestRunbooksRestoreADeletedDataFile(t *testing.T) {
	if ranInChild(t) {
		return
	}
	e := newExampleServer(t)
	e.do("disable", "second") // or it could be refilled from the open file
	must(t, os.Remove(e.disk(2)+"/Data.fs"))
	e.publish("only in the deleted file")
	must(t, os.Remove(e.disk(1)+"/Data.fs"))
	e.watch(manual.Find(t, "runbooks.md", "grep 'deleted data file'"), exitClean)
	e.follow(manual.Find(t, "runbooks.md", "Preview the restore > zeoraid restore"), exitClean)
	e.follow(manual.Find(t, "runbooks.md", "zeoraid.conf -yes"), exitClean)
	e.awaitDetails("backend first: in sync")
	e.stop() // to learn the new port
	e.start()
	e.wantNews("only in the deleted file")
}

func TestRunbooksRollBackADivergedBackend(t *testing.T) {
	e := newExampleServer(t)
	e.do("disable", "second")
	e.bypass(2, "direct")
	e.publish("through the mirror")
	runExpecting(t, exitFindings, "has diverged", "recover", "-wait", "second", "-config", e.conf)
	e.watch(manual.Find(t, "runbooks.md", "A backend has diverged > zeoraid status"), exitFindings)
	e.follow(manual.Find(t, "runbooks.md", "zeoraid log"), exitClean)
	e.follow(manual.Find(t, "runbooks.md", "zeoraid recover -rollback"), exitClean)
	e.wantNews("through the mirror")
	if !strings.Contains(readText(t, e.disk(2)+"/Data.fs.tr0"), "fix-titles.py") {
		t.Error("the removed transaction was not saved")
	}
}

func TestRunbooksFindTheCauseOfAPOSKeyError(t *testing.T) {
	e := newExampleServer(t)
	c := client(t, e.zeo)
	commitRecords(t, c, 20, "admin", "/Plone/import", map[storage.OID]string{examplePortal: examplePortalRecord(0x5c21)})
	e.follow(manual.Find(t, "runbooks.md", "zeoraid fs check"), exitFindings)
	e.follow(manual.Find(t, "runbooks.md", "zeoraid verify -blobs -repair"), exitClean)
	e.follow(manual.Find(t, "runbooks.md", "zeoraid usage -oid"), exitClean)
	commitRecords(t, c, 21, "admin", "/Plone/repair", map[storage.OID]string{examplePortal: examplePortalRecord(exampleNews)})
	if out := e.follow(manual.Find(t, "runbooks.md", "Check the result > zeoraid verify"), exitClean); strings.Contains(out, "dangling") {
		t.Errorf("the reference is still reported:\n%s", out)
	}
}

func TestRunbooksBringBackALostHost(t *testing.T) {
	if ranInChild(t) {
		return
	}
	e, s := newExampleShell(t), newSite(t, 171, "three")
	writeText(t, s.conf, strings.ReplaceAll(readText(t, s.conf), "<filestorage of-", "<filestorage "))
	addKey(t, s.conf, "<host one>", "priority 9")
	addKey(t, s.conf, "<raidstorage 1>", "free-space-warning off")
	writeText(t, e.conf, "<admin>\naddress "+s.ports["one admin"]+"\n</admin>\n")
	s.start("one", nil).awaitLine("zeoraid: host one")
	s.start("two", nil)
	three := s.start("three", nil)
	healthy := manual.Find(t, "runbooks.md", "Check that the cluster is healthy > zeoraid status")
	e.watch(healthy, exitClean)
	three.stop()
	e.watch(manual.Find(t, "runbooks.md", "A host is lost > zeoraid status"), exitFindings)
	s.start("three", nil)
	e.watch(healthy, exitClean)
}
