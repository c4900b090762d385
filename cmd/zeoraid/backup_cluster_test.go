package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/admin"
)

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
