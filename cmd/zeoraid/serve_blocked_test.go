//go:build long

package main

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// takeOut removes the site of a mirror from a configuration, until putBack is called.
func takeOut(t *testing.T, path, mirror string) (putBack func()) {
	text, err := os.ReadFile(path)
	testutil.Must(t, err)
	section := regexp.MustCompile(`(?s)<raidstorage ` + mirror + `>.*?</raidstorage>`).Find(text)
	return substitute(t, path, string(section), "", siteOf(mirror), "")
}

// unmount hides a directory until mount is called.
func unmount(t *testing.T, dir string) (mount func()) {
	testutil.Must(t, os.Rename(dir, dir+".away"))
	return func() { testutil.Must(t, os.Rename(dir+".away", dir)) }
}

// Only a stale backend of site s1 is left, so -force would discard its last commit.
func TestSiteThatBlocksAStartCanLeaveAndReturn(t *testing.T) {
	t.Parallel()
	dir := pairMachine(t, "")
	conf := dir + "/zeo.conf"
	addKey(t, conf, "</zeo>", siteOf("1")+siteOf("2"))
	substitute(t, conf, "write-quorum 1", "open-timeout 1s")
	s, stop := serveMachine(t, dir)
	dialPair(t, s.zeo).set(t, 0, "first")
	runExpecting(t, exitClean, "", "disable", "b", "-mirror", "1", "-admin", s.admin)
	dialPair(t, s.zeo)[:1].set(t, 0, "last")
	stop()
	mount := unmount(t, dir+"/1a")

	const advice = "to serve storage 2 meanwhile, take site s1 (<site> and storage 1) out of the configuration file"
	wantNone(t, runExpecting(t, exitFindings, advice, "serve", "-config", conf, "-admin", "none"), "-force")
	runExpecting(t, exitFindings, advice, "check", "-config", conf)
	putBack := takeOut(t, conf, "1")
	s, stop = serveMachine(t, dir)
	other := openMirrorClient(t, s.zeo, "2")
	pairClient{other}.set(t, 0, "meanwhile")
	testutil.Must(t, other.Close())
	stop()

	mount()
	putBack()
	s, _ = serveMachine(t, dir)
	wantRoots(t, s.zeo, "last", "meanwhile")
}

func TestSiteThatBlocksATakeoverCanLeaveAndReturn(t *testing.T) {
	t.Parallel()
	s, second := newSite(t, 203), "<raidstorage 2>\nstate-dir $(STATE)2\nopen-timeout 1s\n"
	testutil.Must(t, os.Mkdir(s.dir+"/disk", 0o700))
	for _, host := range []string{"one", "two"} {
		second += fmt.Sprintf("<filestorage of-%s>\nhost %[1]s\npath %s/disk/%[1]s.fs\n</filestorage>\n", host, s.dir)
	}
	addKey(t, s.conf, "</raidstorage>", second+"</raidstorage>\n"+siteOf("1")+siteOf("2"))
	text, err := os.ReadFile(s.conf)
	own := strings.NewReplacer("$(ZEO)", s.ports["one zeo"], "$(ADMIN)", s.ports["one admin"], "$(STATE)", s.stateDir("one")).Replace(string(text))
	testutil.Must(t, err, os.WriteFile(s.dir+"/one.conf", []byte(own), 0o600))
	leader, standby := s.startBoth()
	stopBoth := func() { standby.stop(); leader.stop() }
	first := dialPair(t, s.ports[leader.name+" zeo"]).set(t, 0, "first")
	dialPair(t, s.ports[leader.name+" zeo"]).set(t, 0, "last")
	stopBoth()
	mount := unmount(t, s.dir+"/disk")

	const advice = "take site s2 (<site> and storage 2) out of the configuration files of all hosts"
	leader, standby = s.start("one", nil), s.start("two", nil)
	leader.awaitLine("zeoraid: host one")
	standby.awaitLine("zeoraid: host two")
	runExpecting(t, exitUnknown, advice, "restore", "-config", s.dir+"/one.conf", "-host", "one", "-mirror", "1", "-at", first[0].String())
	s.awaitStatus("one", advice)
	_, out, _ := runContext(t.Context(), "status", "-admin", s.ports["one admin"])
	if !regexp.MustCompile(`prints an mv command.*preview a recovery on host.*of-one: `).MatchString(out) {
		t.Errorf("the advice does not precede the backends, where the text may be cut: %s", out)
	}
	putBack := takeOut(t, s.conf, "2")
	stopBoth()
	leader, standby = s.startBoth()
	pairClient{client(t, s.ports[leader.name+" zeo"])}.set(t, 0, "meanwhile")

	mount()
	putBack()
	runExpecting(t, exitUnknown, "was started without mirror 2", "restore", "-config", s.dir+"/one.conf", "-host", "one", "-mirror", "2")
	runExpecting(t, exitClean, "add storage 2", "reload", "-admin", s.ports[leader.name+" admin"])
	wantRoots(t, s.ports[leader.name+" zeo"], "meanwhile", "last")
}

func TestCheckPredictsWhetherAMirrorStarts(t *testing.T) {
	t.Parallel()
	empty := func(dir string) error { return os.Truncate(dir+"/Data.fs", 0) }
	remove := func(dir string) error { return os.Remove(dir + "/Data.fs") }
	for name, c := range map[string]struct {
		lose           func(dir string) error
		backends, keys string
		starts         bool
	}{
		"one directory":    {os.RemoveAll, "1a", "", true},
		"all directories":  {os.RemoveAll, "1a 1b", "", false},
		"all files":        {remove, "1a 1b", "", false},
		"all contents":     {empty, "1a 1b", "", false},
		"the start quorum": {remove, "1a", "start-quorum 2", false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dir := pairMachine(t, "")
			check := []string{"check", "-config", dir + "/zeo.conf"}
			addKey(t, dir+"/zeo.conf", "<raidstorage 1>", "open-timeout 1s\n"+c.keys)
			runExpecting(t, exitClean, "0 errors, 0 warnings", check...)
			s, stop := serveMachine(t, dir)
			dialPair(t, s.zeo)[:1].set(t, 0, "data") // mirror 2 stays empty
			stop()
			runExpecting(t, exitClean, "0 errors, 0 warnings", check...)
			for backend := range strings.FieldsSeq(c.backends) {
				testutil.Must(t, c.lose(dir+"/"+backend))
			}
			if c.starts {
				runExpecting(t, exitClean, "0 errors", check...)
				serveMachine(t, dir)
				return
			}
			runExpecting(t, exitFindings, "error: mirror 1 cannot start", check...)
			runExpecting(t, exitFindings, "storage 1: the mirror cannot start", "serve", "-config", dir+"/zeo.conf", "-admin", "none")
		})
	}
}

func TestLostMirrorsAreAllNamedUntilTheirRestoresArePrepared(t *testing.T) {
	t.Parallel()
	d := newTwoDatabases(t)
	conf := d.dir + "/zeo.conf"
	for _, mirror := range []string{"main", "catalog"} {
		addKey(t, conf, "<raidstorage "+mirror+">", "open-timeout 1s")
		d.empty(mirror + "/a")
		d.empty(mirror + "/b")
	}
	out := runExpecting(t, exitFindings, "\nstorage catalog: the mirror cannot start", "serve", "-config", conf, "-admin", "none")
	wantNone(t, out, "meanwhile")
	d.restoreSite(exitClean, "mirror main cannot start", "-mirror", "catalog", "-yes")
	wantNone(t, runExpecting(t, exitFindings, "mirror main cannot start", "check", "-config", conf), "catalog cannot start")
	d.restoreSite(exitClean, "prepared", "-yes")
	runExpecting(t, exitClean, "0 errors", "check", "-config", conf)
}

// A first start discards nothing, and -force is its only way to do without a backend.
func TestBlockedFirstStartStillOffersForce(t *testing.T) {
	t.Parallel()
	dir := pairMachine(t, "")
	conf := dir + "/zeo.conf"
	addKey(t, conf, "</zeo>", siteOf("1")+siteOf("2"))
	addKey(t, conf, "<raidstorage 1>", "open-timeout 1s")
	s, stop := serveMachine(t, dir)
	dialPair(t, s.zeo).set(t, 0, "data")
	stop()
	testutil.Must(t, os.RemoveAll(dir+"/1-state"), os.RemoveAll(dir+"/2-state"))
	unmount(t, dir+"/1a")
	runExpecting(t, exitFindings, "-force 1/b", "serve", "-config", conf, "-admin", "none")
}

func TestSecondServerOnTheSameFilesIsOfferedNoRestore(t *testing.T) {
	t.Parallel()
	d := newBlobSite(t)
	conf := d.dir + "/zeo.conf"
	addKey(t, conf, "<raidstorage main>", "open-timeout 1s")
	serveMachine(t, d.dir)
	testutil.Must(t, os.Remove(d.file("a")+".lock"), os.Remove(d.file("b")+".lock"))
	substitute(t, conf, d.dir+"/state", d.dir+"/other")
	wantNone(t, runExpecting(t, exitFindings, "is locked", "serve", "-config", conf, "-admin", "none"), "zeoraid restore")
}

func TestAdviceForAMirrorThatHasLostItsDirectories(t *testing.T) {
	t.Parallel()
	d := newBlobSite(t)
	s, _ := serveMachine(t, d.dir)
	unmount(t, d.dir+"/a")
	unmount(t, d.dir+"/b")
	awaitStatusText(t, s, exitFindings, "0 of 2 backends in sync")
	for _, command := range []string{"status", "details"} {
		runExpecting(t, exitFindings, "zeoraid restore", command, "-admin", s.admin)
	}
	d.restoreSite(exitClean, fmt.Sprintf("install -d -m 750 -o %d %s/b", os.Geteuid(), d.dir), "-from", "offsite", "-yes")
}
