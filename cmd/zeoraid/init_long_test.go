//go:build long

package main

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestInitCluster(t *testing.T) {
	s := newSite(t, 31)
	s.conf = filepath.Join(s.dir, "new.conf")
	_, out, errs := runCommand(t, "init", "-json", "-config", s.conf, "-etcd", "http://127.0.0.1:1",
		"-hosts", "one="+s.ports["one members"]+",two="+s.ports["two members"], filepath.Join(s.dir, "one"), filepath.Join(s.dir, "two"))
	var result setupWriter
	if err := json.Unmarshal([]byte(out), &result); err != nil || len(result.Created) != 3 {
		t.Fatalf("%v: %s%s", err, out, errs)
	}
	token := result.Created[0]
	if info, err := os.Stat(token); err != nil || info.Mode() != 0o600 {
		t.Errorf("the token has the wrong mode: %v, %v", info, err)
	}
	for _, step := range []string{"Start etcd at", "new.secret", "mkdir -p -m 750", "-host NAME"} {
		if !strings.Contains(strings.Join(result.Steps, "\n"), step) {
			t.Errorf("%q is missing in %q", step, result.Steps)
		}
	}
	runExpecting(t, exitClean, "encrypted, and needs a host certificate", "check", "-config", s.conf, "-host", "two")
	runExpecting(t, exitClean, "0 errors, 0 warnings", "check", "-config", s.conf, "-host", "two")
	// The hosts share this machine, so each needs its own addresses and state.
	writeText(t, s.conf, strings.NewReplacer("0.0.0.0:8100", "$(ZEO)", "0.0.0.0:8180", "$(ADMIN)", filepath.Join(s.dir, "1-state"), "$(STATE)").Replace(readText(t, s.conf)))
	s.start("one", nil)
	s.start("two", nil)
	s.awaitStatus("one", "2 of 2 backends in sync")
	leader, standby := "one", "two"
	if _, out, _ := runCommand(t, "status", "-admin", s.ports["one admin"]); strings.Contains(out, "led by two") {
		leader, standby = standby, leader
	}
	s.awaitStatus(leader, "standing by: "+standby)
	tid := commitOne(t, s.ports[leader+" zeo"], 1)
	runExpecting(t, exitClean, "", "switchover", standby, "-admin", s.ports[leader+" admin"], "-token-file", token)
	wantOne(t, s.ports[standby+" zeo"], 1, tid)
}
