package main

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
)

func TestOneReloadChangesSeveralMirrors(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	conf := filepath.Join(dir, "zeo.conf")
	write := func(keys ...string) {
		text := "<zeo>\naddress 127.0.0.1:0\n</zeo>\n"
		for i, key := range keys {
			text += fmt.Sprintf("<raidstorage %d>\nstate-dir %s/%[1]d\n<mappingstorage a/>\n<mappingstorage b/>\n%[3]s\n</raidstorage>\n", i+1, dir, key)
		}
		writeText(t, conf, text)
	}
	write("", "")
	s, _ := startServer(t, "serve", "-config", conf, "-admin", "127.0.0.1:0")
	const add = "<mappingstorage c/>"
	for _, refused := range []string{add + "\nwrite-quorum 3", add + "\nretry-max 7m", "retry-max 7m"} {
		write(add, refused)
		runExpecting(t, exitFindings, "", "reload", "-admin", s.admin)
	}
	write(add, "write-quorum 2")
	runExpecting(t, exitClean, "mirror 1: add backend c", "reload", "-dry-run", "-admin", s.admin)
	runExpecting(t, exitClean, "mirror 2: write-quorum", "reload", "-admin", s.admin)
	runExpecting(t, exitClean, "no changes", "reload", "-admin", s.admin)
	runExpecting(t, exitClean, `"write_quorum":2`, "status", "-json", "-mirror", "2", "-admin", s.admin)
}

func TestLeftoverWriteQuorumIsPointedOut(t *testing.T) {
	t.Parallel()
	conf := filepath.Join(t.TempDir(), "zeo.conf")
	writeText(t, conf, "<zeo>\naddress 127.0.0.1:0\n</zeo>\n<raidstorage 1>\n<mappingstorage a/>\n<mappingstorage b/>\n<mappingstorage c/>\n</raidstorage>\n")
	before, _, _ := runCommand(t, "check", "-strict", "-config", conf)
	addKey(t, conf, "<raidstorage 1>", "write-quorum 1")
	const note = "write-quorum 1 is below the default"
	runExpecting(t, before, note, "check", "-strict", "-config", conf)
	s, end := startServer(t, "serve", "-config", conf, "-admin", "127.0.0.1:0")
	runExpecting(t, exitClean, "optimal", "status", "-admin", s.admin)
	if end(); s.exitStatus(t) != exitClean || !strings.Contains(s.log.String(), note) {
		t.Errorf("the log lacks %q:\n%s", note, s.log)
	}
}

func (s *changingSite) addSecondMirror() {
	_, mirror, _ := strings.Cut(s.all, "<raidstorage 1>")
	s.all += "<raidstorage 2>" + strings.NewReplacer("Data.fs", "Other.fs", "/blobs", "/other", "$(STATE)", "$(STATE)2").Replace(mirror)
}

func TestOneReloadChangesSeveralMirrorsOfACluster(t *testing.T) {
	t.Parallel()
	s := newChangingSite(t, 231)
	s.addSecondMirror()
	s.install(s.without("three"), "one", "two")
	s.start("one")
	s.start("two")
	s.awaitStatus("one", "led by one")
	for _, keys := range [][2]string{
		{"timeout 20", "timeout 20"}, {"write-quorum 1", "timeout 21"}, {"start-quorum 1", "start-quorum 1"}, // starts the agreement
		{"start-quorum 1\ntimeout 22", "start-quorum 1\ntimeout 22"}, {"", "start-quorum 1"},
	} {
		s.install(strings.NewReplacer("<raidstorage 1>", "<raidstorage 1>\n"+keys[0], "<raidstorage 2>", "<raidstorage 2>\n"+keys[1]).Replace(s.without("three")), "one", "two")
		s.wantCommand("one", exitClean, "mirror 2: ", "reload")
		s.wantCommand("one", exitClean, "no changes", "reload")
	}
}
