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

func TestReloadAppliesSites(t *testing.T) {
	t.Parallel()
	conf := filepath.Join(t.TempDir(), "zeo.conf")
	const storages = "<zeo>\naddress 127.0.0.1:0\n</zeo>\n<raidstorage 1>\n<mappingstorage a/>\n<mappingstorage b/>\n</raidstorage>\n<mappingstorage 2/>\n<mappingstorage shop/>\n"
	writeText(t, conf, storages)
	s, _ := startServer(t, "serve", "-config", conf, "-admin", "127.0.0.1:0")
	const line = " the declaration of storage 2 as database catalog of site intranet"
	writeText(t, conf, storages+intranetSection+shopSection)
	runExpecting(t, exitClean, "add"+line, "reload", "-dry-run", "-admin", s.admin)
	runExpecting(t, exitClean, "add"+line, "reload", "-admin", s.admin)
	writeText(t, conf, storages+"<site a>\ndatabase main 3\n</site>\n")
	runExpecting(t, exitFindings, "zeo.conf:11: database: there is no storage", "reload", "-admin", s.admin)
	writeText(t, conf, shopSection+intranetSection+storages)
	runExpecting(t, exitClean, "no changes", "reload", "-admin", s.admin)
	writeText(t, conf, storages)
	runExpecting(t, exitClean, "remove"+line, "reload", "-admin", s.admin)
}
