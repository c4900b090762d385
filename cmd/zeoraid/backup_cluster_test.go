//go:build long

package main

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/storage"
)

// A switchover completes the archive, the next leader continues it, and the manual's procedure takes
// the cluster back to an archived state.
func TestClusterIsBackedUpAndRestored(t *testing.T) {
	t.Parallel()
	s := newSite(t, 93)
	dir := filepath.Join(s.dir, "archive")
	expectOutput(t, exitClean, "created", "backup", "init", dir)
	addKey(t, s.conf, "<raidstorage 1>", "<backup b>\nurl "+dir+"\ninterval 1h\n</backup>")
	addKey(t, s.conf, "<host one>", "priority 2")
	archived := func(host string, tids ...storage.TID) {
		t.Helper()
		awaitBackupStatus(t, s.ports[host+" admin"], func(b admin.Backup) bool { return slices.Contains(tids, storage.TID(b.RestorableThrough)) })
	}
	ready := func(host string) {
		t.Helper()
		s.awaitStatus(host, "2 of 2 backends in sync; led by "+host)
	}
	one, two := s.start("one", nil), s.start("two", nil)
	ready("one")
	s.awaitStatus("one", "standing by: two")
	archived("one", commitOne(t, s.ports["one zeo"], 1))
	archived("one", commitOne(t, s.ports["one zeo"], 2))
	firstRun, _ := filepath.Glob(dir + "/log/*")
	kept := commitOne(t, s.ports["one zeo"], 3) // waits for the interval
	expectOutput(t, exitClean, "", "switchover", "two", "-admin", s.ports["one admin"])
	ready("two")
	if flushed, _ := filepath.Glob(firstRun[0] + "/*-" + kept.String() + "-*"); len(flushed) != 1 {
		t.Errorf("the former leader has not archived its last commit")
	}
	mistake := commitOne(t, s.ports["two zeo"], 4)
	archived("two", kept, mistake)
	one.stop()
	two.stop()

	data := filepath.Join(s.dir, "one")
	if err := errors.Join(os.Rename(data+"/Data.fs", data+"/Data.fs.before"), os.Rename(data+"/blobs", data+"/blobs.before")); err != nil {
		t.Fatal(err)
	}
	expectOutput(t, exitClean, mistake.String(), "log", dir)
	expectOutput(t, exitClean, "3 transactions and 3 blobs", "restore", "-at", kept.String(), "-blob-dir", data+"/blobs", dir, data+"/Data.fs")
	s.start("one", forceOne)
	s.awaitStatus("one", "led by one")
	s.start("two", nil)
	ready("one")
	wantOne(t, s.ports["one zeo"], 3, kept)
	if _, err := client(t, s.ports["one zeo"]).LoadBefore(t.Context(), 4, storage.MaxTID); err == nil {
		t.Error("the restored cluster still has the later commit")
	}
	archived("one", commitOne(t, s.ports["one zeo"], 5))
}

func TestClusterWarnsOfAHostWithoutTheBackup(t *testing.T) {
	t.Parallel()
	s := newSite(t, 92)
	stale, dir := *s, filepath.Join(s.dir, "archive")
	stale.conf = filepath.Join(s.dir, "two.conf")
	text, err := os.ReadFile(s.conf)
	if err == nil {
		err = os.WriteFile(stale.conf, text, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	run := func(args ...string) string {
		t.Helper()
		status, out, errs := runContext(t.Context(), args...)
		if status != exitClean {
			t.Fatalf("%v: status %d\n%s%s", args, status, out, errs)
		}
		return out
	}
	const header = "<raidstorage 1>"
	section := "<backup b>\nurl " + dir + "\n</backup>"
	run("backup", "init", dir)
	addKey(t, s.conf, header, section)
	addKey(t, s.conf, "<host one>", "priority 2")
	addKey(t, stale.conf, "<host one>", "priority 2")
	one := s.start("one", nil)
	stale.start("two", nil)
	one.awaitLine("zeoraid: ready: zeo")
	s.awaitStatus("one", "the <backup> sections of host two are missing")

	s.awaitStatus("one", "2 of 2 backends in sync")
	s.awaitStatus("one", "standing by: two")
	run("switchover", "two", "-admin", s.ports["one admin"])
	s.awaitStatus("two", "no backup is running: the leader lacks the <backup> sections of host one")

	// A standby follows a reload that changes the backups.
	section = "<backup b>\nurl " + dir + "\nretention 7d\n</backup>"
	if err := os.WriteFile(s.conf, text, 0o600); err != nil {
		t.Fatal(err)
	}
	addKey(t, s.conf, "<host one>", "priority 2")
	addKey(t, s.conf, header, section)
	addKey(t, stale.conf, header, section)
	run("reload", "-admin", s.ports["two admin"])
	awaitBackupStatus(t, s.ports["two admin"], func(admin.Backup) bool {
		_, out, _ := runContext(t.Context(), "status", "-admin", s.ports["two admin"])
		return strings.HasPrefix(out, "optimal") && !strings.Contains(out, "<backup>")
	})
}
