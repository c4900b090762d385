//go:build long

package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// siteOf declares a site that has only the given mirror.
func siteOf(mirror string) string {
	return fmt.Sprintf("<site s%s>\ndatabase main %[1]s\n</site>\n", mirror)
}

// substitute edits a file, and returns a function that puts its text back.
func substitute(t *testing.T, path string, pairs ...string) (undo func()) {
	text, err := os.ReadFile(path)
	testutil.Must(t, err, os.WriteFile(path, []byte(strings.NewReplacer(pairs...).Replace(string(text))), 0o600))
	return func() { testutil.Must(t, os.WriteFile(path, text, 0o600)) }
}

func wantResponse(t *testing.T, url, path string, status int, text string) {
	t.Helper()
	response, err := (&http.Client{Transport: &http.Transport{DisableKeepAlives: true}}).Get(url + path)
	testutil.Must(t, err)
	defer response.Body.Close()
	if body, _ := io.ReadAll(response.Body); response.StatusCode != status || !strings.Contains(string(body), text) {
		t.Errorf("%s: status %d, want %d with %q:\n%.2000s", path, response.StatusCode, status, text, body)
	}
}

func TestMirrorThatARestoreLeavesClosedCountsAsFailed(t *testing.T) {
	t.Parallel()
	d := &twoDatabases{t: t, dir: pairMachine(t, "")}
	testutil.Must(t, os.WriteFile(d.dir+"/alert", []byte("#!/bin/sh\n{ echo \"$@\"; env; } >>\"$0.log\"\n"), 0o700))
	addKey(t, d.dir+"/zeo.conf", "</zeo>", siteOf("1")+siteOf("2"))
	addKey(t, d.dir+"/zeo.conf", "<raidstorage 1>", "on-event "+d.dir+"/alert")
	s, _ := serveMachine(t, d.dir)
	p := dialPair(t, s.zeo)
	at := p[:1].set(t, 0, "good")[0].String()
	p[:1].set(t, 0, "bad")
	p[1:].set(t, 0, "other")
	runExpecting(t, exitClean, "", "usage", "-mirror", "2", "-admin", s.admin)
	testutil.Must(t, os.WriteFile(d.dir+"/1-state/marks.json", []byte("damaged"), 0o600))
	d.restoreSite(exitUnknown, "the restore is begun", "-mirror", "1", "-at", at, "-yes")

	const why = "closed after a failed restore"
	runExpecting(t, exitFindings, why, "status", "-admin", s.admin)
	runExpecting(t, exitFindings, why, "recover", "a", "-mirror", "1", "-admin", s.admin)
	runExpecting(t, exitFindings, why, "reload", "-admin", s.admin)
	wantResponse(t, s.admin, "/readyz", http.StatusServiceUnavailable, "mirror 1: failed")
	wantResponse(t, s.admin, "/metrics", http.StatusOK, `zeoraid_mirror_condition{condition="failed",mirror="1"} 1`)
	wantResponse(t, s.admin, "/", http.StatusOK, "after a failed restore")
	wantResponse(t, s.admin, "/mirrors/2/usage", http.StatusOK, `"last"`)
	runExpecting(t, exitClean, "", "verify", "-mirror", "2", "-admin", s.admin)
	testutil.Must(t, p[1].Pack(t.Context(), storage.PackOptions{Through: p[1:].set(t, 0, "packed")[0], GC: true}))
	awaitCondition(t, "the alert", func() bool {
		text, _ := os.ReadFile(d.dir + "/alert.log")
		return strings.Contains(string(text), "mirror-failed")
	})

	testutil.Must(t, os.Remove(d.dir+"/1-state/marks.json"))
	d.restoreSite(exitClean, "restored;", "-yes")
	wantResponse(t, s.admin, "/readyz", http.StatusOK, "ok")
	runExpecting(t, exitClean, "", "recover", "b", "-wait", "-mirror", "1", "-admin", s.admin)
	wantRoots(t, s.zeo, "good", "packed")
}

// Mirror 1 comes first, so the decision and the barrier are in its state directory.
func TestSiteWithAFailedRestoreCanBeTakenOutAndPutBack(t *testing.T) {
	t.Parallel()
	for i, broken := range []string{"1", "2"} {
		t.Run(broken, func(t *testing.T) {
			t.Parallel()
			d, other := &twoDatabases{t: t, dir: pairMachine(t, "")}, fmt.Sprint(2-i)
			conf, stateDir := d.dir+"/zeo.conf", d.dir+"/"+broken+"-state"
			addKey(t, conf, "</zeo>", siteOf("1")+siteOf("2"))
			s, stop := serveMachine(t, d.dir)
			p := dialPair(t, s.zeo)
			at := p[i:i+1].set(t, 0, "good")[0].String()
			p[i:i+1].set(t, 0, "bad")
			testutil.Must(t, os.WriteFile(stateDir+"/marks.json", []byte("damaged"), 0o600))
			d.restoreSite(exitUnknown, "the restore is begun", "-mirror", broken, "-at", at, "-yes")
			stop()
			serve := []string{"serve", "-config", conf, "-admin", "none"}
			runExpecting(t, exitFindings, "to serve storage "+other+" meanwhile, take site s"+broken, serve...)

			text, err := os.ReadFile(conf)
			testutil.Must(t, err)
			section := regexp.MustCompile(`(?s)<raidstorage ` + broken + `>.*?</raidstorage>`).FindString(string(text))
			putBack := substitute(t, conf, siteOf(broken), "", section, "")
			s, stop = serveMachine(t, d.dir)
			client, err := zeoclient.Open(t.Context(), zeoclient.Options{Addresses: []string{s.zeo}, Storage: other})
			testutil.Must(t, err)
			at = pairClient{client}.set(t, 0, "earlier")[0].String()
			pairClient{client}.set(t, 0, "good")
			testutil.Must(t, client.Close())
			d.restoreSite(exitClean, "nothing to restore", "-yes")
			if broken == "2" { // the other mirror would replace the decision
				d.restoreSite(exitUnknown, "no longer configured is unfinished", "-at", at, "-yes")
			}
			stop()

			putBack()
			testutil.Must(t, os.Remove(stateDir+"/marks.json"))
			s, _ = serveMachine(t, d.dir)
			wantRoots(t, s.zeo, "good", "good")
		})
	}
}

func TestRenamingAMirrorDoesNotEndItsUnfinishedRestore(t *testing.T) {
	t.Parallel()
	d := &twoDatabases{t: t, dir: pairMachine(t, "")}
	conf, marks := d.dir+"/zeo.conf", d.dir+"/2-state/marks.json"
	s, stop := serveMachine(t, d.dir)
	p := dialPair(t, s.zeo)[1:]
	at := p.set(t, 0, "good")[0].String()
	p.set(t, 0, "bad")
	testutil.Must(t, os.WriteFile(marks, []byte("damaged"), 0o600))
	d.restoreSite(exitUnknown, "the restore is begun", "-mirror", "2", "-at", at, "-yes")
	stop()
	testutil.Must(t, os.Remove(marks))
	substitute(t, conf, "<raidstorage 2>", "<raidstorage new>\nstate-dir "+d.dir+"/2-state")
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	if _, _, errs := runContext(ctx, "serve", "-config", conf, "-admin", "none"); !strings.Contains(errs, "a restore is unfinished") {
		t.Error(errs)
	}
}

// The reload of one site waits for a client that has voted, and must not hold up the restore of another.
func TestRestoreInterruptsAWaitingReload(t *testing.T) {
	t.Parallel()
	d := &twoDatabases{t: t, dir: pairMachine(t, "")}
	conf := d.dir + "/zeo.conf"
	addKey(t, conf, "</zeo>", siteOf("1")+siteOf("2"))
	s, _ := serveMachine(t, d.dir)
	p := dialPair(t, s.zeo)
	at := p[:1].set(t, 0, "good")[0].String()
	p[:1].set(t, 0, "bad")
	p[1:].set(t, 0, "other")
	txn, err := p[1].Begin(t.Context(), storage.Meta{})
	testutil.Must(t, err)
	_, err = txn.Vote(t.Context())
	testutil.Must(t, err)
	addKey(t, conf, "<raidstorage 2>", "start-quorum 2")
	var output string
	wait := background.Go(t.Context(), func(context.Context) {
		_, out, errs := runCommand(t, "reload", "-admin", s.admin)
		output = out + errs
	})
	defer wait()
	awaitCondition(t, "the reload after its dry run", func() bool { return strings.Count(s.log.String(), "outcome=started") >= 2 })
	d.restoreSite(exitClean, "restored;", "-mirror", "1", "-at", at, "-yes")
	if wait(); !strings.Contains(output, "repeat the reload") {
		t.Errorf("the reload says: %s", output)
	}
	testutil.Must(t, txn.Abort(t.Context()))
	wantRoots(t, s.zeo, "good", "other")
}

func TestFindingAboutABackendWarnsOnlyItsSite(t *testing.T) {
	t.Parallel()
	dir := pairMachine(t, "")
	addKey(t, dir+"/zeo.conf", "</zeo>", siteOf("1")+siteOf("2"))
	s, _ := serveMachine(t, dir)
	addKey(t, dir+"/zeo.conf", "<raidstorage 1>", "<filestorage c>\npath "+dir+"/unmounted/Data.fs\n</filestorage>")
	warnings := func() int {
		_, out, _ := runCommand(t, "status", "-json", "-admin", s.admin)
		return strings.Count(out, `"check-backend"`)
	}
	awaitCondition(t, "the warning", func() bool { return warnings() > 0 })
	if n := warnings(); n != 1 {
		t.Errorf("%d mirrors have the warning, want 1", n)
	}
}

// The backends' server accepts connections and never answers.
func TestStartWaitsForAllDatabasesAtOnce(t *testing.T) {
	t.Parallel()
	dir := pairMachine(t, "")
	var listeners []*net.TCPListener
	for _, mirror := range []string{"1", "2"} {
		l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
		testutil.Must(t, err)
		defer l.Close()
		listeners = append(listeners, l)
		addKey(t, dir+"/zeo.conf", "<raidstorage "+mirror+">", fmt.Sprintf("open-timeout 1h\n<zeoclient far>\nserver %v\n</zeoclient>", l.Addr()))
	}
	defer background.Go(t.Context(), func(ctx context.Context) { runContext(ctx, "serve", "-config", dir+"/zeo.conf", "-admin", "none") })()
	for _, l := range listeners {
		testutil.Must(t, l.SetDeadline(time.Now().Add(time.Minute)))
		conn, err := l.Accept()
		testutil.Must(t, err)
		defer conn.Close()
	}
}

// uploadUses commits a large blob, and reports whether that has created a file in the blob directory below disk.
func uploadUses(t *testing.T, address, disk string) bool {
	dir, earlier := disk+"/blobs/tmp", time.Unix(1, 0)
	c := openMirrorClient(t, address, "1")
	defer c.Close()
	oids, err := c.NewOIDs(t.Context(), 1)
	testutil.Must(t, err, os.Chtimes(dir, earlier, earlier))
	_, err = storage.Update(t.Context(), c, storage.Meta{}, func(txn storage.Txn) error {
		return storage.StoreBlob(t.Context(), txn, oids[0], 0, []byte("cZODB.blob\nBlob\n.N."), strings.NewReader(strings.Repeat("x", 1<<20)))
	})
	testutil.Must(t, err)
	info, err := os.Stat(dir)
	testutil.Must(t, err)
	return !info.ModTime().Equal(earlier)
}

func TestUploadsAvoidTheDiskOfADisabledOrMovedBackend(t *testing.T) {
	t.Parallel()
	dir := pairMachine(t, "")
	for _, disk := range []string{dir + "/1a", dir + "/1b"} {
		addKey(t, dir+"/zeo.conf", disk+"/Data.fs", "blob-dir "+disk+"/blobs")
	}
	s, _ := serveMachine(t, dir)
	commitOne(t, s.zeo, 0)
	runExpecting(t, exitClean, "", "disable", "a", "-mirror", "1", "-admin", s.admin)
	if uploadUses(t, s.zeo, dir+"/1a") {
		t.Error("an upload has used the disabled disk")
	}
	runExpecting(t, exitClean, "", "recover", "a", "-wait", "-mirror", "1", "-admin", s.admin)
	testutil.Must(t, os.Mkdir(dir+"/new", 0o700))
	substitute(t, dir+"/zeo.conf", "/1a/", "/new/")
	runExpecting(t, exitClean, "", "reload", "-admin", s.admin)
	awaitCondition(t, "the move", func() bool {
		_, out, _ := runCommand(t, "details", "-admin", s.admin)
		return strings.Contains(out, "replaced the previous")
	})
	if uploadUses(t, s.zeo, dir+"/1a") {
		t.Error("an upload has used the old disk")
	}
}

func TestUploadsToAnyHostAvoidItsDisabledDisk(t *testing.T) {
	t.Parallel()
	s := newSite(t, 201)
	leader, standby := s.startBoth()
	s.awaitStatus(leader.name, "2 of 2 backends in sync")
	commitOne(t, s.ports[leader.name+" zeo"], 0)
	for _, host := range []string{standby.name, leader.name} {
		s.awaitServing(host)
		runExpecting(t, exitClean, "", "disable", "of-"+host, "-admin", s.ports[leader.name+" admin"])
		testutil.Eventually(t, time.Minute, time.Second/2, "an upload that spares the disk of host "+host, func() bool {
			return !uploadUses(t, s.ports[host+" zeo"], s.dir+"/"+host)
		})
		runExpecting(t, exitClean, "", "recover", "of-"+host, "-wait", "-admin", s.ports[leader.name+" admin"])
	}
}

func TestHostsAndServersKeepEachOthersUploads(t *testing.T) {
	t.Parallel()
	s, dir, shared := newSite(t, 202), pairMachine(t, ""), t.TempDir()
	addKey(t, s.conf, "<raidstorage 1>", "temp-dir "+shared)
	addKey(t, dir+"/zeo.conf", "<raidstorage 1>", "temp-dir "+shared)
	wantUpload := func(want bool, during string, start func()) {
		upload := shared + "/zeoserver-blob-1"
		testutil.Must(t, os.WriteFile(upload, nil, 0o600))
		start()
		if _, err := os.Stat(upload); (err == nil) != want {
			t.Errorf("the upload exists after the start of %s: %t, want %t", during, err == nil, want)
		}
	}
	var stop func()
	startServer := func() { _, stop = serveMachine(t, dir) }
	wantUpload(false, "the only server", startServer)
	wantUpload(true, "hosts beside a server", func() { s.startBoth() })
	stop()
	wantUpload(true, "a server beside hosts", startServer)
}
