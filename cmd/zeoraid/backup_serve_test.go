package main

import (
	"errors"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
)

// writeBackupConfig writes DIR/zeo.conf for a mirror in DIR/disk with the given sections.
func writeBackupConfig(t *testing.T, dir, sections string) string {
	t.Helper()
	text := "<zeo>\naddress 127.0.0.1:0\n</zeo>\n<raidstorage 1>\n<filestorage a>\npath DIR/disk/Data.fs\nblob-dir DIR/disk/blobs\n</filestorage>\n" + sections + "\n</raidstorage>\n"
	if err := errors.Join(os.MkdirAll(dir+"/disk", 0o700), os.WriteFile(dir+"/zeo.conf", []byte(strings.ReplaceAll(text, "DIR", dir)), 0o600)); err != nil {
		t.Fatal(err)
	}
	return dir + "/zeo.conf"
}

func expectOutput(t *testing.T, want int, wantText string, args ...string) {
	t.Helper()
	if status, out, errs := runCommand(t, args...); status != want || !strings.Contains(out+errs, wantText) {
		t.Fatalf("%v: status %d, want %d with %q\n%s%s", args, status, want, wantText, out, errs)
	}
}

func TestServeRejectsArchivesThatOverlapThroughLinks(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := errors.Join(os.Symlink("disk", dir+"/link"), os.Symlink(".", dir+"/here")); err != nil {
		t.Fatal(err)
	}
	for sections, want := range map[string]string{
		"<backup x>\nurl DIR/link/x\n</backup>":                                   "belongs to a storage",
		"<backup x>\nurl DIR/x\nkey-file DIR/here/x/key\n</backup>":               "inside the archive",
		"<backup x>\nurl DIR/x\n</backup>\n<backup y>\nurl DIR/here/x\n</backup>": "an archive of its own",
	} {
		expectOutput(t, exitFindings, want, "serve", "-config", writeBackupConfig(t, dir, sections), "-admin", "none")
	}
}

func TestRecipientOpensTheArchive(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	key, public, err := archive.GenerateKey()
	if err == nil {
		err = os.WriteFile(dir+"/escrow", key, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	expectOutput(t, exitFindings, "require a key", "backup", "init", dir+"/x", "-recipient", public)
	expectOutput(t, exitClean, "created", "backup", "init", dir+"/x", "-recipient", public, "-key-file", dir+"/key")
	expectOutput(t, exitRecovering, "incomplete", "backup", "status", dir+"/x", "-key-file", dir+"/escrow")
}

func TestPackWithOneOfTwoArchivesMissing(t *testing.T) {
	if ranInChild(t) {
		return
	}
	dir := t.TempDir()
	const good = "<backup good>\nurl DIR/good\n</backup>\n"
	expectOutput(t, exitClean, "created", "backup", "init", dir+"/good")
	conf := writeBackupConfig(t, dir, good+"<backup other>\nurl DIR/missing\n</backup>")
	cmd, out, log := start(t, executable(t), "serve", "-config", conf, "-admin", "127.0.0.1:0")
	s := &server{log: log, exit: make(chan int, 1)}
	s.await(t, out)
	defer signalAndWait(t, cmd, syscall.SIGTERM)
	commitOne(t, s.zeo, 1)
	expectOutput(t, exitFindings, "progress of the backup is unknown: backup other", "pack", "-no-gc", "-admin", s.admin)
	expectOutput(t, exitClean, "packed", "pack", "-no-gc", "-ignore-backup", "-admin", s.admin)

	expectOutput(t, exitClean, "created", "backup", "init", dir+"/other")
	writeBackupConfig(t, dir, good+"<backup other>\nurl DIR/other\n</backup>")
	expectOutput(t, exitClean, "change backup other", "reload", "-admin", s.admin)
	for begun := time.Now(); ; <-time.After(20 * time.Millisecond) {
		status, out, errs := runCommand(t, "backup", "status", "-admin", s.admin)
		if status == exitClean {
			break
		}
		if time.Since(begun) > time.Minute {
			t.Fatalf("backup status: %s%s", out, errs)
		}
	}
	expectOutput(t, exitClean, "verified", "backup", "verify", "-full", "-config", conf, "other")
}

func TestOnEventReportsARefusedBackup(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(dir+"/notify", []byte("#!/bin/sh\necho \"$1 $ZEORAID_WARNING $ZEORAID_REASON\" >>'"+dir+"/events'\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	conf := writeBackupConfig(t, dir, "on-event DIR/notify\n<backup b>\nurl DIR/missing\n</backup>")
	cmd, out, _ := start(t, executable(t), "serve", "-config", conf, "-admin", "127.0.0.1:0")
	new(server).await(t, out)
	defer signalAndWait(t, cmd, syscall.SIGTERM)
	t.Parallel() // the event is sent when the warning has persisted for 10 s
	for begun := time.Now(); ; <-time.After(50 * time.Millisecond) {
		events, _ := os.ReadFile(dir + "/events")
		if strings.Contains(string(events), "warning backup-refused backup b: ") {
			return
		}
		if time.Since(begun) > time.Minute {
			t.Fatalf("the events are %q", events)
		}
	}
}
