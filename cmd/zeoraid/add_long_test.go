//go:build long

package main

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/setup/conffile"
	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// growingSite is a mirror that init has written. In its commands, DIR stands for its directory.
type growingSite struct {
	t         *testing.T
	dir, conf string
}

func newGrowingSite(t *testing.T) growingSite {
	dir := testutil.ShortDir(t)
	s := growingSite{t, dir, dir + "/zeoraid.conf"}
	s.expect(exitClean, "", "init -listen 127.0.0.1:0 -admin DIR/control DIR/a DIR/b")
	return s
}

func (s growingSite) args(command string) []string {
	return append(strings.Fields(strings.ReplaceAll(command, "DIR", s.dir)), "-config", s.conf)
}

func (s growingSite) expect(status int, text, command string) string {
	s.t.Helper()
	return runExpecting(s.t, status, strings.ReplaceAll(text, "DIR", s.dir), s.args(command)...)
}

// expectUnchanged runs a command that must neither edit the file nor leave DIR/new.
func (s growingSite) expectUnchanged(status int, text, command string) {
	s.t.Helper()
	before := readText(s.t, s.conf)
	s.expect(status, text, command)
	if _, err := os.Stat(s.dir + "/new"); !errors.Is(err, fs.ErrNotExist) || readText(s.t, s.conf) != before {
		s.t.Fatalf("%s has changed the file, or left a directory (%v)", command, err)
	}
}

func TestAddExtendsARunningServer(t *testing.T) {
	t.Parallel()
	s := newGrowingSite(t)
	testutil.Must(t, os.Chmod(s.conf, 0o640), os.Rename(s.conf, s.dir+"/real"), os.Symlink("real", s.conf))
	server, _ := startServer(t, "serve", "-config", s.conf)
	tid := commitOne(t, server.zeo, 1)
	s.expectUnchanged(exitClean, "blob-dir DIR/new/blobs", "add backend DIR/new -dry-run")
	s.expect(exitClean, "add backend third", "add backend DIR/c")
	s.expect(exitClean, "in sync", "recover -wait third")
	s.expectUnchanged(exitFindings, "already a backend", "add backend DIR/c")
	s.expect(exitClean, "keep a copy on another machine", "add backup DIR/archive -key-file DIR/key")
	key := readText(t, s.dir+"/key")
	awaitArchived(t, server.admin, tid)

	s.expect(exitClean, "add storage shop", "add database shop DIR/shop1 DIR/shop2")
	c := openMirrorClient(t, server.zeo, "shop")
	commitRecords(t, c, 0, "editor", "upload", map[storage.OID]string{0: linkedRecord("Site", 1), 1: blobClassRecord})
	testutil.Must(t, c.Close())
	s.expectUnchanged(exitFindings, "-mirror", "add backup DIR/new")
	wantNone(t, s.expect(exitClean, "add backup main", "add backup DIR/archive2 -key-file DIR/key -mirror shop"), "generated")
	if info, err := os.Lstat(s.dir + "/real"); err != nil || info.Mode() != 0o640 || readText(t, s.dir+"/key") != key ||
		readText(t, s.dir+"/real") != readText(t, s.conf) {
		t.Errorf("the link, the mode or the key has changed: %v, %v", info, err)
	}

	other := newGrowingSite(t)
	other.expectUnchanged(exitFindings, "holds the backup of a mirror", "add backup "+s.dir+"/archive -key-file "+s.dir+"/key")
	other.expectUnchanged(exitFindings, "new", "add backup "+s.dir+"/archive -key-file DIR/new")
	other.expectUnchanged(exitFindings, "must be empty", "add backend "+s.dir+"/a")
	other.expectUnchanged(exitFindings, "must be empty", "add database copy "+s.dir+"/a DIR/new")
	writeText(t, other.dir+"/shop-state/membership.json", readText(t, s.dir+"/shop-state/membership.json"))
	other.expectUnchanged(exitFindings, "an earlier database", "add database shop DIR/new DIR/b2")
}

func TestAddLeavesTheFileAfterARefusal(t *testing.T) {
	t.Parallel()
	s := newGrowingSite(t)
	startServer(t, "serve", "-config", s.conf)
	original := readText(t, s.conf)
	for line, want := range map[string]string{"read-policy least-latency": "not applied", "auto-recover no": "requires a restart"} {
		addKey(t, s.conf, "<raidstorage 1>", line)
		s.expectUnchanged(exitFindings, want, "add backend DIR/new")
		writeText(t, s.conf, original)
	}
	s.expectUnchanged(exitFindings, "overlaps", "add backup DIR/a/archive")
	s.expectUnchanged(exitFindings, "not a role", "add backend DIR/new -role fast")
	locked, err := conffile.Open(s.conf)
	testutil.Must(t, err)
	s.expectUnchanged(exitFindings, "another command", "add backend DIR/new")
	writeText(t, s.conf, original+"# saved by an editor\n")
	if err := locked.Replace(original); err == nil {
		t.Error("the edit of another program was overwritten")
	}
	locked.Close()

	writeText(t, s.dir+"/broken/Data.fs", "junk")
	s.expectUnchanged(exitFindings, "is as before", "add database shop DIR/broken DIR/empty")
	testutil.Must(t, os.Remove(s.dir+"/broken/Data.fs"))
	s.expect(exitClean, "add storage shop", "add database shop DIR/broken DIR/empty")
}

// lineHook calls a function for each write.
type lineHook func(line string)

func (h lineHook) Write(b []byte) (int, error) {
	h(string(b))
	return len(b), nil
}

func TestAddKeepsTheEditIfTheOutcomeIsUnknown(t *testing.T) {
	t.Parallel()
	s := newGrowingSite(t)
	server, stop := startServer(t, "serve", "-config", s.conf)
	var errs bytes.Buffer
	status := run(t.Context(), s.args("add backend DIR/c"), lineHook(func(line string) {
		if strings.HasPrefix(line, "edited") {
			stop()
			server.exitStatus(t)
		}
	}), &errs)
	if status != exitUnknown || !strings.Contains(errs.String(), "zeoraid reload") || !strings.Contains(readText(t, s.conf), "third") {
		t.Errorf("status %d: %s", status, &errs)
	}
	s.expect(exitClean, "at the next start", "add backup DIR/archive")
}

func TestAddPrintsWhatItCannotInsert(t *testing.T) {
	t.Parallel()
	s := newGrowingSite(t)
	text := readText(t, s.conf)
	writeText(t, s.dir+"/main.conf", "%include zeoraid.conf\n")
	writeText(t, s.dir+"/.installed.cfg", "")
	writeText(t, s.dir+"/parts/zeo/etc/zeo.conf", text)
	testutil.Must(t, os.Chmod(s.conf, 0o444))
	line := strings.Count(text[:strings.LastIndex(text, "</filestorage>")], "\n") + 1
	for file, reason := range map[string]string{"main.conf": "%include", "parts/zeo/etc/zeo.conf": "buildout", "zeoraid.conf": "read-only"} {
		s.conf = s.dir + "/" + file
		for _, want := range []string{reason, "<filestorage third>", fmt.Sprint("after line ", line)} {
			s.expectUnchanged(exitFindings, want, "add backend DIR/new")
		}
	}
}

func TestAddGivesNewFilesTheOwnerOfTheStateDirectory(t *testing.T) {
	if ranInChild(t) { // the command changes the real user
		return
	}
	s := newGrowingSite(t)
	uid, gid := os.Geteuid(), os.Getegid()
	testutil.Must(t, os.Mkdir(s.dir+"/1-state", 0o700), os.Mkdir(s.dir+"/disk", 0o755))
	if uid == 0 {
		uid, gid = 4711, 4712
		testutil.Must(t, os.Chown(s.dir+"/1-state", uid, gid), os.Chown(s.conf, uid, gid), os.Chmod(s.dir, 0o755))
	}
	s.expect(exitClean, "", "add backup DIR/deep/archive -key-file DIR/key")
	s.expect(exitClean, "", "add database shop DIR/disk DIR/deep/shop")
	for _, name := range []string{"zeoraid.conf", "key", "disk", "deep", "shop-state"} {
		testutil.Must(t, filepath.Walk(s.dir+"/"+name, func(path string, info fs.FileInfo, err error) error {
			testutil.Must(t, err)
			if owner := info.Sys().(*syscall.Stat_t); int(owner.Uid) != uid || int(owner.Gid) != gid {
				t.Errorf("%s belongs to %d:%d", path, owner.Uid, owner.Gid)
			}
			return nil
		}))
	}
}

// The server may get its rights from a group that only its service names, so the command does not refuse.
func TestAddWarnsOfAPlaceThatTheServersUserCannotUse(t *testing.T) {
	if ranInChild(t) { // the command changes the real user
		return
	}
	s := newGrowingSite(t)
	testutil.Must(t, os.Chmod(s.dir, 0o755), os.Mkdir(s.dir+"/1-state", 0o700), os.MkdirAll(s.dir+"/foreign/other", 0o755))
	testutil.Must(t, os.Chmod(s.dir+"/foreign", 0o555))
	defer os.Chmod(s.dir+"/foreign", 0o755)
	if os.Geteuid() != 0 { // the check of the file finds it
		s.expectUnchanged(exitFindings, "cannot write to", "add backend DIR/foreign")
		return
	}
	testutil.Must(t, os.Chown(s.dir+"/1-state", 4711, 4712), os.Mkdir(s.dir+"/closed", 0o700))
	for _, command := range []string{
		"add backend DIR/closed/c", "add backup DIR/closed/archive", "add backup DIR/archive -key-file DIR/closed/key",
		"add database shop DIR/shop DIR/closed/shop",
	} {
		s.expect(exitClean, "chmod o+x DIR/closed", command)
	}
	testutil.Must(t, os.Chmod(s.dir+"/closed", 0o701))
	wantNone(t, s.expect(exitClean, "edited", "add backend DIR/closed/d -mirror 1"), "cannot use")
	s.expect(exitClean, "cannot use DIR/foreign", "add backend DIR/foreign -mirror 1")
}

// Only the first backend is in sync, so the next start accepts commits once it has filled another.
func TestAddGrowsAStoppedMirror(t *testing.T) {
	t.Parallel()
	s := newGrowingSite(t)
	server, stop := startServer(t, "serve", "-config", s.conf)
	s.expect(exitClean, "", "disable second")
	stop()
	server.exitStatus(t)

	wantNone(t, s.expect(exitClean, "edited", "add backend DIR/c -role async -name far"), "quorum")
	s.expect(exitClean, "commits then need 2 backends", "add backend DIR/d -name near")
	server, _ = startServer(t, "serve", "-config", s.conf)
	s.expect(exitClean, "in sync", "recover -wait near")
	commitOne(t, server.zeo, 1)
}

func TestAddPrintsTheCommandsForTheOtherHosts(t *testing.T) {
	t.Parallel()
	dir := testutil.ShortDir(t)
	s := growingSite{t, dir, dir + "/zeoraid.conf"}
	s.expect(exitClean, "", "init -listen 127.0.0.1:0 -admin DIR/control -hosts one=127.0.0.1,two=127.0.0.2 -witness three=127.0.0.3 DIR/a")
	for _, command := range []string{"add backup DIR/archive -key-file DIR/key", "add backend DIR/c", "add database shop DIR/shop1 DIR/shop2"} {
		before := readText(t, s.conf)
		out := s.expect(exitClean, "on any host, run: zeoraid reload", command+" -host one")
		after := readText(t, s.conf)
		writeText(t, s.conf, before)
		repeated := regexp.MustCompile(`run: zeoraid (add .*) NAME`).FindStringSubmatch(out)[1]
		if s.expect(exitClean, "", repeated+" two"); readText(t, s.conf) != after {
			t.Errorf("%s writes another file than %s", repeated, command)
		}
	}
	for _, backend := range []string{"/c", "/shop1", "/shop2"} {
		_, err := os.Stat(dir + backend)
		testutil.Must(t, err)
	}
}

func TestAddFollowsAnEditOfTheLeadersFile(t *testing.T) {
	t.Parallel()
	leader := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		switch r.URL.Path {
		case "/status": // a standby forwards the request
			writeJSON(w, admin.Status{Time: time.Now(), Mirrors: []admin.Mirror{{Name: "1"}}, Cluster: &admin.Cluster{Host: "one", Leader: "one"}})
		case "/reload":
			writeJSON(w, admin.Message{Type: admin.TypeEnd, Difference: []string{"add storage shop"}})
		default:
			http.NotFound(w, r)
		}
	}))
	defer leader.Close()
	dir := testutil.ShortDir(t)
	s := growingSite{t, dir, dir + "/zeoraid.conf"}
	s.expect(exitClean, "", "init -listen 127.0.0.1:0 -admin DIR/control -hosts one=127.0.0.1,two=127.0.0.2,three=127.0.0.3 DIR/a")
	s.expectUnchanged(exitFindings, "not applied", "add database blog DIR/new -host one -admin "+leader.URL)
	s.expect(exitClean, "edited", "add database shop DIR/shop -host two -admin "+leader.URL)
}

func TestReloadRefusesABackupWithoutAnArchive(t *testing.T) {
	t.Parallel()
	s := newGrowingSite(t)
	startServer(t, "serve", "-config", s.conf)
	addKey(t, s.conf, "<raidstorage 1>", "<backup offsite>\nurl "+s.dir+"/archive\n</backup>")
	s.expect(exitFindings, "holds no archive", "reload")
	s.expect(exitClean, "", "backup init offsite")
	s.expect(exitClean, "add backup offsite", "reload")
	testutil.Must(t, os.Rename(s.dir+"/archive", s.dir+"/unmounted"))
	addKey(t, s.conf, "<raidstorage 1>", "read-policy least-latency")
	s.expect(exitClean, "read-policy", "reload")
}

func TestRefusedReloadPrintsNoChangeAsDone(t *testing.T) {
	t.Parallel()
	s := newGrowingSite(t)
	startServer(t, "serve", "-config", s.conf)
	writeText(t, s.conf, strings.ReplaceAll(readText(t, s.conf), "/blobs", "/other"))
	status, out, errs := runCommand(t, s.args("reload")...)
	if status != exitFindings || out != "" || !strings.HasPrefix(errs, "zeoraid reload: ") || !strings.Contains(errs, "asks for: mirror 1: replace") {
		t.Errorf("status %d\n%s%s", status, out, errs)
	}
}

func TestInitConvertsAMirrorToACluster(t *testing.T) {
	t.Parallel()
	s := newGrowingSite(t)
	s.expect(exitClean, "", "add backup DIR/archive -key-file DIR/key")
	addKey(t, s.conf, "<raidstorage 1>", "read-policy least-latency")
	step := manual.Find(t, "guide/cluster-operations.md", "zeoraid init -from").WithoutOutput()
	step.Text = strings.ReplaceAll(step.Text, " \\\n", " ")
	site := exampleSite{t, []string{"/etc/zeoraid/zeoraid.conf", s.conf + " -config " + s.dir + "/new/zeoraid.conf"}}
	if status, out := site.try(step.Text); status != exitFindings || !strings.Contains(out, "membership record") {
		t.Errorf("a mirror that has never run was converted: %s", out)
	}
	server, stop := startServer(t, "serve", "-config", s.conf)
	stop()
	server.exitStatus(t)
	if out := site.follow(step); !strings.Contains(out, "-host one -adopt") || strings.Contains(out, "write-quorum") {
		t.Error(out)
	}
	old, oldErr := config.Load(s.conf, config.Options{})
	cfg, err := config.Load(s.dir+"/new/zeoraid.conf", config.Options{Host: "one"})
	testutil.Must(t, oldErr, err)
	m := cfg.Storages[0].Kind.(*config.Mirror)
	if len(m.Members) != 3 || m.Members[2].Name != "third" || m.Members[2].Host != "two" || m.Members[1].Host != "one" {
		t.Fatalf("the backends are %+v", m.Members)
	}
	m.Members = m.Members[:2]
	m.Members[0].Host, m.Members[1].Host, m.Timeouts.Open = "", "", 0
	alone := *old
	alone.Storages = cfg.Storages
	if d := config.Diff(old, &alone); len(d.Changes)+len(d.Fixed) > 0 {
		t.Errorf("the mirror has changed: %+v", d)
	}
}
