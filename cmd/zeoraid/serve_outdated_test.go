//go:build long

package main

import (
	"net/http"
	"os"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestOutdatedSiteLeavesItsNeighborReachable(t *testing.T) {
	t.Parallel()
	d := newTwoDatabases(t)
	revert := takeImage(t, d.dir+"/main", d.dir+"/main-state")
	d.commitBoth(2)
	revert()
	testutil.Must(t, os.WriteFile(d.dir+"/alert", []byte("#!/bin/sh\nenv >>\"$0.log\"\n"), 0o700))
	addKey(t, d.dir+"/zeo.conf", "<raidstorage main>", "on-event "+d.dir+"/alert")
	s, stop := serveMachine(t, d.dir)
	awaitCondition(t, "the alert", func() bool {
		text, _ := os.ReadFile(d.dir + "/alert.log")
		return strings.Contains(string(text), "commits are blocked")
	})
	runExpecting(t, exitFindings, "zeoraid backup adopt", "status", "-admin", s.admin)
	wantCommitted(t, s.zeo, "main", 1)
	commitTo(t, s.zeo, "catalog", 3)
	wantResponse(t, s.admin, "/readyz", http.StatusOK, "ok")
	stop()

	addKey(t, d.dir+"/zeo.conf", "</zeo>", "<site plone>\ndatabase main main\ndatabase catalog catalog\n</site>")
	s, _ = serveMachine(t, d.dir)
	awaitCondition(t, "the block", func() bool {
		_, out, _ := runCommand(t, "status", "-admin", s.admin)
		return strings.Contains(out, "commits are blocked")
	})
	wantResponse(t, s.admin, "/readyz", http.StatusServiceUnavailable, "mirror main: failed")
}

func TestOldStateDirectoryDoesNotRollBackADemotedBackend(t *testing.T) {
	t.Parallel()
	dir := emptyMachine(t, "")
	s, stop := serveMachine(t, dir)
	commitOne(t, s.zeo, 0)
	expectOutput(t, exitClean, "", "demote", "b", "-admin", s.admin)
	stop()
	revert := takeImage(t, dir+"/a", dir+"/1-state")
	s, stop = serveMachine(t, dir)
	expectOutput(t, exitClean, "", "promote", "b", "-wait", "-admin", s.admin)
	tid := commitOne(t, s.zeo, 1)
	stop()
	revert()
	expectOutput(t, exitFindings, "-force 1/b", "serve", "-config", dir+"/zeo.conf", "-admin", "none")
	s, _ = serveMachine(t, dir, "-force", "b")
	wantOne(t, s.zeo, 1, tid)
}
