//go:build long

package main

import (
	"os"
	"strings"
	"syscall"
	"testing"
	"time"
)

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
