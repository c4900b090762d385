package main

import (
	"bytes"
	"os"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestCommandsRefuseTheServerOfAnotherFile(t *testing.T) {
	t.Parallel()
	live, staging := testutil.ShortDir(t), t.TempDir()
	section := "<admin>\naddress " + live + "/control\n</admin>\n"
	conf := writeBackupConfig(t, live, "")
	writeText(t, conf, readText(t, conf)+section)
	s, end := startServer(t, "serve", "-config", conf)
	first := commitOne(t, s.zeo, 1).String()
	last := commitOne(t, s.zeo, 2)
	end()
	s.exitStatus(t)
	testutil.Must(t, os.CopyFS(staging, os.DirFS(live)))
	s, _ = startServer(t, "serve", "-config", conf)
	other, beside := writeBackupConfig(t, staging, ""), live+"/staging.conf"
	writeText(t, other, readText(t, other)+section)
	writeText(t, beside, readText(t, other))

	for _, command := range []string{
		"status", "details", "clients", "disconnect 1", "conflicts", "usage", "reload", "recover a", "disable a", "promote a", "demote a",
		"switchover", "switchover -force", "pack -days 0", "forget x", "verify", "backup status", "rewind -yes -to " + first,
	} {
		for _, flags := range [][]string{{"-config", other}, {"-config", beside}} {
			out := runExpecting(t, exitUnknown, "describes "+staging+"/disk/Data.fs", append(strings.Fields(command), flags...)...)
			if !strings.Contains(out, "serves "+live+"/disk/Data.fs") {
				t.Errorf("%s does not name the server's data: %s", command, out)
			}
		}
	}
	for text, status := range map[string]int{
		"":                exitClean,
		"%include gone\n": exitUnknown,
		"<raidstorage>\n%include gone\n</raidstorage>\n":              exitUnknown,
		"<filestorage>\npath $(UNSET_DISK)/Data.fs\n</filestorage>\n": exitUnknown,
		"<zeoclient>\nserver $(UNSET_HOST):1\n</zeoclient>\n":         exitUnknown,
	} {
		writeText(t, live+"/partial.conf", section+text)
		runExpecting(t, status, "", "clients", "-config", live+"/partial.conf")
	}
	var out bytes.Buffer
	e := newEnv(&out, &out)
	if e.site.named = other; e.execute(t.Context(), []string{"status"}) != exitUnknown {
		t.Errorf("with $%s: %s", configEnvVar, &out)
	}
	runExpecting(t, exitUnknown, "both have the state directory", "restore", "-config", beside, "-at", first, "-yes")
	runExpecting(t, exitClean, "prepared", "restore", "-config", other, "-at", first, "-yes")
	wantOne(t, s.zeo, 2, last)

	writeText(t, conf, readText(t, other)) // an edit of its own file
	runExpecting(t, exitClean, "", "clients", "-config", conf)
}

func TestRestoreTakesTheStateDirectoryOnlyOfALostSite(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	conf, recovery := writeBackupConfig(t, dir, ""), dir+"/recovery.conf"
	writeText(t, recovery, strings.ReplaceAll(readText(t, conf), "/disk/", "/new/"))
	s, end := startServer(t, "serve", "-config", conf, "-admin", "127.0.0.1:0")
	restore := []string{"restore", "-config", recovery, "-at", commitOne(t, s.zeo, 1).String()}
	commitOne(t, s.zeo, 2)
	end()
	s.exitStatus(t)
	testutil.Must(t, os.CopyFS(dir+"/new", os.DirFS(dir+"/disk")))
	runExpecting(t, exitUnknown, "both have the state directory", restore...)
	testutil.Must(t, os.RemoveAll(dir+"/disk"))
	runExpecting(t, exitClean, "prepared", append(restore, "-yes")...)
}

func TestRestoreThroughALinkDoesNotMissTheServer(t *testing.T) {
	t.Parallel()
	for _, servesLink := range []bool{false, true} {
		conf, link := writeBackupConfig(t, t.TempDir(), ""), t.TempDir()+"/zeo.conf"
		testutil.Must(t, os.Symlink(conf, link))
		served := conf
		if servesLink {
			served = link
		}
		s, end := startServer(t, "serve", "-config", served, "-admin", "127.0.0.1:0")
		at := commitOne(t, s.zeo, 1).String()
		restore := []string{"restore", "-config", link, "-at", at, "-yes"}
		commitOne(t, s.zeo, 2)
		if servesLink {
			runExpecting(t, exitClean, "will not apply this restore", "restore", "-config", conf, "-at", at)
		}
		end()
		s.exitStatus(t)
		if servesLink {
			runExpecting(t, exitClean, "prepared", restore...)
		} else {
			runExpecting(t, exitUnknown, "repeat the command with -config "+conf, restore...)
		}
	}
}
