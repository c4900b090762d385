//go:build long

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// with returns a site that has further values, which take precedence.
func (e exampleSite) with(values ...string) exampleSite {
	return exampleSite{e.t, slices.Concat(values, e.values)}
}

// await checks the output of a step as soon as it is the shown one, or else after a minute.
func (e exampleSite) await(step *manual.Step, output func() string) {
	e.t.Helper()
	out := e.shown(output())
	for begun := time.Now(); manual.Match(step.Output, out) != nil && time.Since(begun) < time.Minute; out = e.shown(output()) {
		<-time.After(20 * time.Millisecond)
	}
	step.Check(out)
}

// repeat runs a step until it succeeds with the shown output.
func (e exampleSite) repeat(step *manual.Step) {
	e.t.Helper()
	e.await(step, func() string {
		status, out := e.try(step.Text)
		if status != exitClean {
			return fmt.Sprintf("exit status %d: %q", status, out)
		}
		return out
	})
}

// interrupt runs a step that does not end by itself, until it has printed the shown output.
func (e exampleSite) interrupt(step *manual.Step) {
	e.t.Helper()
	ctx, cancel := context.WithCancel(e.t.Context())
	var out testutil.Buffer
	args, done := e.args(step.Text), make(chan int)
	go func() { done <- run(ctx, args, &out, &out) }()
	e.await(step, out.String)
	cancel()
	<-done
}

// damagedSite is the running server of docs/guide/restore.md, with the database of siteWithDeletedFolder.
type damagedSite struct {
	exampleSite
	dir    string
	last   storage.TID // before the test's own commits
	server *server
	stop   func()
}

func newDamagedSite(t *testing.T) *damagedSite {
	dir := testutil.ShortDir(t)
	s := &damagedSite{dir: dir, exampleSite: exampleSite{t, []string{
		"/etc/zeoraid", dir + "/etc", "/mnt/backup", dir + "/mnt", "/var/lib/zeoraid", dir + "/var",
		"'2026-03-31 10:41:00 UTC'", "2025-03-31T10:41Z", "10:41", "2025-03-31T10:41Z",
		"040c5e9ef1e2d3c4", minuteTID(35).String(),
	}}}
	conf := "<zeo>\naddress " + dir + "/zeo\n</zeo>\n<admin>\naddress " + dir + "/control\n</admin>\n<raidstorage 1>\nstate-dir /var/lib/zeoraid/state\n"
	for _, name := range []string{"first", "second"} {
		conf += fmt.Sprintf("<filestorage %s>\npath /var/lib/zeoraid/%[1]s/Data.fs\nblob-dir /var/lib/zeoraid/%[1]s/blobs\n</filestorage>\n", name)
		testutil.Must(t, os.MkdirAll(dir+"/var/"+name, 0o700))
	}
	section := manual.Find(t, "setups/containers.md", "<backup offsite>").Text
	conf += strings.Replace(section, "</", shortClaim+"\n</", 1) + "</raidstorage>\n"
	testutil.Must(t, os.Mkdir(dir+"/etc", 0o700), os.MkdirAll(dir+"/mnt/site", 0o700), os.WriteFile(dir+"/etc/zeoraid.conf", []byte(s.local(conf)), 0o600),
		siteWithDeletedFolder(t, dir+"/var/first/Data.fs", dir+"/var/first/blobs").Close())
	s.do("backup", "init", "offsite")
	s.start()
	s.do("recover", "second", "-wait")
	awaitCommitAfter(t, s.server.zeo, minuteTID(50)) // a new mirror rewrites the root object
	var err error
	s.last, err = client(t, s.server.zeo).LastTID(t.Context())
	testutil.Must(t, err)
	s.exampleSite = s.with("040c5ed2a1b2c3d4", s.last.String())
	awaitArchived(t, s.server.admin, s.last)
	return s
}

func (s *damagedSite) start() {
	server, end := startServer(s.t, "serve", "-config", s.dir+"/etc/zeoraid.conf")
	server.zeo = s.dir + "/zeo"
	s.server, s.stop = server, func() {
		end()
		server.exitStatus(s.t)
	}
}

func (s *damagedSite) do(args ...string) string {
	s.t.Helper()
	return runExpecting(s.t, exitClean, "", append(args, "-config", s.dir+"/etc/zeoraid.conf")...)
}

// confirm runs the command with which a preview ends.
func (s *damagedSite) confirm(preview string) {
	s.t.Helper()
	_, command, _ := strings.Cut(preview, "to restore, run: ")
	if status, out := (exampleSite{t: s.t}).try(command); status != exitClean || !strings.Contains(out, "\nrestored;") {
		s.t.Fatalf("%sexit status %d:\n%s", command, status, out)
	}
	awaitCommitAfter(s.t, s.server.zeo, 0) // the command ends before the server listens again
}

// wantFolder checks whether clients see the site as it was before the deletion, or after it.
func (s *damagedSite) wantFolder(present bool) {
	s.t.Helper()
	want := linkedRecord("Site", 4, 5)
	if present {
		want = linkedRecord("Site", 1, 3, 4)
	}
	c := client(s.t, s.server.zeo)
	defer c.Close()
	if root, err := storage.Load(s.t.Context(), c, 0); err != nil || string(root.Data) != want {
		s.t.Fatalf("the root object is %q (%v), want %q", root.Data, err, want)
	}
}

func (s *damagedSite) checkTheResult() {
	s.t.Helper()
	status := manual.Find(s.t, "guide/restore.md", "zeoraid status")
	s.await(status, func() string { // the page shows the form for a terminal
		_, out, _ := runCommand(s.t, append(s.args(status.Text), "-json")...)
		var st admin.Status
		if json.Unmarshal([]byte(out), &st) != nil || len(st.Mirrors) != 1 {
			return out
		}
		var table strings.Builder
		statusTable{w: &table, width: 120, now: st.Time}.mirror(st.Mirrors[0])
		return table.String()
	})
	s.repeat(manual.Find(s.t, "guide/restore.md", "Check the result > zeoraid backup status"))
}

func TestManualRewindsAndRevertsTheRewind(t *testing.T) {
	t.Parallel()
	s := newDamagedSite(t)
	preview := s.follow(manual.Find(t, "guide/restore.md", "-to 10:41"))
	s.wantFolder(false)
	commit := manual.Find(t, "guide/restore.md", "-to 040c5e9ef1e2d3c4")
	result := s.follow(commit)
	s.wantFolder(true)
	_, revert, _ := strings.Cut(result, "to revert this rewind: ")
	if status, out := (exampleSite{t: t}).try(revert); status != exitClean {
		t.Fatalf("%sexit status %d:\n%s", revert, status, out)
	}
	s.wantFolder(false)
	if !strings.HasSuffix(preview, s.local(commit.Text)) {
		t.Errorf("the manual does not continue with the printed command:\n%s", preview)
	}
}

func TestManualRestoresFromAChosenBackend(t *testing.T) {
	t.Parallel()
	s := newDamagedSite(t)
	s.do("disable", "second")
	commitOne(t, s.server.zeo, 20)
	awaitArchived(t, s.server.admin, commitOne(t, s.server.zeo, 21))
	s.confirm(s.follow(manual.Find(t, "guide/restore.md", "-from 1/second")))
	if rec, err := storage.Load(t.Context(), client(t, s.server.zeo), 20); !errors.As(err, new(*storage.NotFoundError)) {
		t.Errorf("an object that only the other backend had: %+v (%v)", rec, err)
	}
	s.checkTheResult()
}
