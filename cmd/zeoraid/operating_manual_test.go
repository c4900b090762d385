//go:build long && linux

package main

import (
	"context"
	"crypto/x509"
	"encoding/binary"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// The objects of the example site.
const (
	examplePortal  storage.OID = 0x11
	exampleNews    storage.OID = 0x1f3a
	exampleCounter storage.OID = 0x2b07
	exampleLogo    storage.OID = 0x310
)

// exampleServer is the server of the examples in docs/guide/operating.md and its sibling pages. It runs their
// blocks in a shell on a terminal, so its tests cannot be parallel; see executable.
type exampleServer struct {
	*server
	t          *testing.T
	root, conf string   // root stands for /
	replace    []string // further pairs of the page's text and the test's
	end        func()
}

// newExampleShell returns the example's machine, without a server.
func newExampleShell(t *testing.T) *exampleServer {
	root := t.TempDir()
	e := &exampleServer{t: t, root: root, conf: root + "/etc/zeoraid/zeoraid.conf"}
	for _, dir := range []string{"bin", "etc/zeoraid", "srv", "mnt/disk1/zeoraid", "mnt/disk2/zeoraid"} {
		testutil.Must(t, os.MkdirAll(filepath.Join(root, dir), 0o700))
	}
	testutil.Must(t, os.Symlink(executable(t), root+"/bin/zeoraid"))
	e.program("journalctl", "cat '"+root+"/journal'")
	e.program("chown", "") // there is no user zeoraid
	return e
}

// newExampleServer serves a small site whose history is years old.
func newExampleServer(t *testing.T) *exampleServer {
	e := newExampleShell(t)
	writeText(t, e.conf, "<zeo>\naddress 127.0.0.1:0\n</zeo>\n<admin>\naddress "+e.root+"/control\n</admin>\n<raidstorage 1>\nstate-dir "+e.root+
		"/state\nfree-space-warning off\n"+e.section("first", 1)+e.section("second", 2)+"</raidstorage>\n")
	e.start()
	c := client(t, e.zeo)
	commitRecords(t, c, 0, "admin", "/Plone/import", map[storage.OID]string{
		0:              exampleRecord("persistent.mapping\nPersistentMapping", "", map[string]storage.OID{"Application": 1}),
		1:              exampleRecord("OFS.Application\nApplication", "", map[string]storage.OID{"Plone": examplePortal}),
		examplePortal:  examplePortalRecord(exampleNews),
		exampleCounter: exampleRecord("shop.counter\nVisitCounter", "0", nil),
		exampleLogo:    blobClassRecord,
		0x311:          exampleRecord("plone.app.contenttypes.content\nDocument", strings.Repeat("garbage", 500), nil),
		exampleNews:    exampleNewsRecord("draft"),
	})
	for minute := range 12 {
		commitRecords(t, c, minute+1, "editor", "/Plone/news/edit", map[storage.OID]string{exampleNews: exampleNewsRecord(fmt.Sprint(minute))})
	}
	testutil.Must(t, c.Close())
	return e
}

// exampleRecord returns the record of an object with a text and references to its children.
func exampleRecord(class, text string, children map[string]storage.OID) string {
	quote := func(s string) string { return "X" + string(binary.LittleEndian.AppendUint32(nil, uint32(len(s)))) + s }
	record := "\x80\x03c" + class + "\n.\x80\x03}(" + quote("text") + quote(text)
	for name, oid := range children {
		id := oid.Bytes()
		record += quote(name) + "C\x08" + string(id[:]) + "Q"
	}
	return record + "u."
}

func examplePortalRecord(news storage.OID) string {
	return exampleRecord("Products.CMFPlone.Portal\nPloneSite", "", map[string]storage.OID{"news": news, "visits": exampleCounter, "logo": exampleLogo})
}

func exampleNewsRecord(title string) string {
	return exampleRecord("plone.app.contenttypes.content\nNewsItem", title+strings.Repeat(" text", 2000), nil)
}

// disk returns the directory of the backend on a disk.
func (e *exampleServer) disk(n int) string { return fmt.Sprintf("%s/mnt/disk%d/zeoraid", e.root, n) }

func (e *exampleServer) section(name string, disk int) string {
	return fmt.Sprintf("<filestorage %s>\npath %s/Data.fs\nblob-dir %[2]s/blobs\n</filestorage>\n", name, e.disk(disk))
}

// program installs a script in the shell's PATH.
func (e *exampleServer) program(name, commands string) {
	testutil.Must(e.t, os.WriteFile(e.root+"/bin/"+name, []byte(testutil.Script(commands)), 0o700))
}

func (e *exampleServer) start() { e.server, e.end = startServer(e.t, "serve", "-config", e.conf) }

func (e *exampleServer) stop() {
	e.t.Helper()
	if e.end(); e.exitStatus(e.t) != exitClean {
		e.t.Fatalf("the server has failed:\n%s", e.log)
	}
}

// edit replaces text in the configuration file.
func (e *exampleServer) edit(old, text string) {
	e.t.Helper()
	before := readText(e.t, e.conf)
	if !strings.Contains(before, old) {
		e.t.Fatalf("the configuration lacks %q:\n%s", old, before)
	}
	writeText(e.t, e.conf, strings.Replace(before, old, text, 1))
}

// add appends the keys or sections of a block to the mirror's section, and returns them.
func (e *exampleServer) add(step *manual.Step) string {
	text := e.localize(step.Text)
	e.edit("</raidstorage>", text+"</raidstorage>")
	return text
}

// localize adapts the text of a block to the test's directory and user.
func (e *exampleServer) localize(text string) string {
	pairs := []string{" -o zeoraid -g zeoraid", "", "runuser -u zeoraid -- ", ""}
	for _, dir := range []string{"/mnt/", "/etc/zeoraid/", "/srv/", "/usr/local/"} {
		pairs = append(pairs, dir, e.root+dir)
	}
	return strings.NewReplacer(append(pairs, e.replace...)...).Replace(text)
}

// terminal runs commands, and returns what stays on the screen. It answers a question with y, and stops a
// server with Ctrl-C once that is ready.
func (e *exampleServer) terminal(commands string) (status int, text string) {
	t := e.t
	t.Helper()
	if e.server != nil {
		writeText(t, e.root+"/journal", e.log.String())
	}
	screen, tty := newTerminal(t, 1000) // the temporary paths must not wrap
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "/bin/sh", "-c", "trap : INT\n"+e.localize(commands))
	cmd.Env = append(os.Environ(), "PATH="+e.root+"/bin:"+testutil.Path(), configEnvVar+"="+e.conf, "ZEORAID_ADMIN=", "TZ=UTC",
		"GORACE=atexit_sleep_ms=0 "+os.Getenv("GORACE"))
	cmd.Dir, cmd.Stdin, cmd.Stdout, cmd.Stderr = e.root, tty, tty, tty
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	testutil.Must(t, cmd.Start(), tty.Close())
	interrupted := false
	for buffer := make([]byte, 4096); ; {
		n, err := screen.Read(buffer)
		if text += string(buffer[:n]); err != nil { // every process has closed the terminal
			break
		}
		if strings.HasSuffix(text, "[y/N] ") {
			fmt.Fprintln(screen, "y")
		}
		if !interrupted && strings.Contains(text, "zeoraid: ready") {
			interrupted = syscall.Kill(-cmd.Process.Pid, syscall.SIGINT) == nil
		}
	}
	if err := cmd.Wait(); cmd.ProcessState == nil {
		t.Fatal(err)
	}
	progress := regexp.MustCompile(`.*\r(\x1b\[K)?`)
	return cmd.ProcessState.ExitCode(), progress.ReplaceAllString(strings.ReplaceAll(text, "\r\n", "\n"), "")
}

// follow runs a block once, checks its exit status and any output that the page shows, and returns the output.
func (e *exampleServer) follow(step *manual.Step, want int) string {
	e.t.Helper()
	status, out := e.terminal(step.Text)
	if e.t.Logf("$ %s%s", step.Text, out); status != want {
		e.t.Fatalf("exit status %d, want %d", status, want)
	}
	if step.Output != "" {
		step.Check(out)
	}
	return out
}

// watch repeats a block that changes nothing, until it has the exit status and the output of the page.
func (e *exampleServer) watch(step *manual.Step, want int) (out string) {
	e.t.Helper()
	ctx, cancel := context.WithTimeout(e.t.Context(), time.Minute)
	defer cancel()
	status := 0
	testutil.Poll(ctx, 200*time.Millisecond, func() bool {
		status, out = e.terminal(step.Text)
		return status == want && manual.Match(step.Output, out) == nil
	})
	if e.t.Logf("$ %s%s", step.Text, out); status != want {
		e.t.Errorf("exit status %d, want %d", status, want)
	}
	step.Check(out)
	return out
}

// do runs a command that prepares or checks a scenario.
func (e *exampleServer) do(args ...string) string {
	e.t.Helper()
	return runExpecting(e.t, exitClean, "", append(args, "-config", e.conf)...)
}

// awaitDetails waits until the output of zeoraid details contains text.
func (e *exampleServer) awaitDetails(text string) {
	e.t.Helper()
	awaitCondition(e.t, text+" in the details", func() bool {
		_, out, _ := runCommand(e.t, "details", "-config", e.conf)
		return strings.Contains(out, text)
	})
}

// setNews commits a new title.
func (e *exampleServer) setNews(s storage.Storage, user, description, title string) {
	e.t.Helper()
	old, err := storage.Load(e.t.Context(), s, exampleNews)
	testutil.Must(e.t, err)
	_, err = storage.Update(e.t.Context(), s, storage.Meta{User: []byte(user), Description: []byte(description)}, func(txn storage.Txn) error {
		return txn.Store(e.t.Context(), exampleNews, old.Serial, []byte(exampleNewsRecord(title)))
	})
	testutil.Must(e.t, err, s.Close())
}

func (e *exampleServer) publish(title string) {
	e.t.Helper()
	e.setNews(client(e.t, e.zeo), "editor", "/Plone/news/edit", title)
}

func (e *exampleServer) wantNews(title string) {
	e.t.Helper()
	if rev, err := storage.Load(e.t.Context(), client(e.t, e.zeo), exampleNews); err != nil || string(rev.Data) != exampleNewsRecord(title) {
		e.t.Errorf("the news item is %.100q, want the title %q (%v)", rev.Data, title, err)
	}
}

// bypass commits directly to the closed backend on a disk.
func (e *exampleServer) bypass(disk int, title string) {
	e.t.Helper()
	s, err := filestorage.Open(e.t.Context(), e.disk(disk)+"/Data.fs", filestorage.Options{BlobDir: e.disk(disk) + "/blobs"})
	testutil.Must(e.t, err)
	e.setNews(s, "admin", "fix-titles.py", title)
}

func TestOperatingManualChangesBackends(t *testing.T) {
	e := newExampleServer(t)
	e.follow(manual.Find(t, "guide/operating.md", "export ZEORAID_CONFIG"), exitClean)
	e.follow(manual.Find(t, "guide/operating.md", "zeoraid details"), exitClean)

	e.add(manual.Find(t, "guide/operating.md", "read-policy least-latency"))
	e.follow(manual.Find(t, "guide/operating.md", "zeoraid reload -dry-run"), exitClean)
	e.follow(manual.Find(t, "guide/operating.md", "Apply the change > zeoraid reload"), exitClean)

	before := readText(t, e.conf)
	e.follow(manual.Find(t, "guide/operating.md", "zeoraid recover -wait third"), exitClean)
	writeText(t, e.conf, before)
	e.follow(manual.Find(t, "guide/operating.md", "Remove a backend > zeoraid reload"), exitClean)
	runExpecting(t, exitClean, ": clean", "fs", "check", e.disk(3)+"/Data.fs")
	e.publish("without the third")
	e.do("verify", "-blobs")
}

func TestOperatingManualCopiesAndForcesABackend(t *testing.T) {
	e := newExampleServer(t)
	e.follow(manual.Find(t, "setups/staging.md", "zeoraid disable second"), exitClean)
	e.follow(manual.Find(t, "setups/staging.md", "mkdir /srv/staging"), exitClean)
	e.follow(manual.Find(t, "setups/staging.md", "zeoraid recover -wait second"), exitClean)
	e.follow(manual.Find(t, "setups/staging.md", "zeoraid fs check"), exitClean)
	audit := manual.Find(t, "guide/security.md", "grep msg=audit")
	_, lines := e.terminal(audit.Text)
	audit.Check(regexp.MustCompile(` user=\S+`).ReplaceAllString(lines, " user=root")) // any user can run the tests

	e.stop()
	e.follow(manual.Find(t, "guide/operating.md", "Stop the server > journalctl"), exitClean)
	e.bypass(1, "chosen")
	e.bypass(2, "discarded")
	e.follow(manual.Find(t, "guide/runbooks.md", "-force 1/first"), exitClean)
	e.start()
	e.awaitDetails("mirror 1: optimal")
	e.wantNews("chosen")
}

func TestOperatingManualSecuresTheAdminAPI(t *testing.T) {
	e := newExampleServer(t)
	create := manual.Find(t, "guide/security.md", "Require a token > /dev/urandom")
	e.follow(create, exitClean)
	token := readText(t, e.root+"/etc/zeoraid/token")
	if status, _ := e.terminal(create.Text); status == exitClean || readText(t, e.root+"/etc/zeoraid/token") != token {
		t.Error("a second paste has replaced the token")
	}
	restart := func(section *manual.Step) (address string) {
		e.stop()
		e.replace = []string{"127.0.0.1:8180", "127.0.0.1:0", "10.0.0.1:8180", "127.0.0.1:0"}
		e.edit(regexp.MustCompile(`(?s)<admin>.*</admin>\n`).FindString(readText(t, e.conf)), e.localize(section.Text))
		e.start()
		_, address, _ = strings.Cut(e.admin, "://")
		return address
	}
	address := restart(manual.Find(t, "guide/security.md", "address 127.0.0.1:8180"))
	e.follow(manual.Find(t, "guide/security.md", "Require a token > zeoraid check -config"), exitClean)
	e.replace = []string{"127.0.0.1:8180", address}
	e.follow(manual.Find(t, "guide/security.md", "ZEORAID_CONFIG= zeoraid"), exitUnknown)

	certificate := testutil.NewCertificate(t, x509.Certificate{IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, IsCA: true, BasicConstraintsValid: true}, nil)
	certificate.Write(t, e.root+"/etc/zeoraid/admin.pem", e.root+"/etc/zeoraid/admin.key")
	writeText(t, e.root+"/ca.pem", readText(t, e.root+"/etc/zeoraid/admin.pem"))
	e.replace = []string{"db1.example.org:8180", restart(manual.Find(t, "setups/certificates.md", "Use HTTPS > <ssl>"))}
	e.follow(manual.Find(t, "setups/certificates.md", "-ssl-authenticate ca.pem"), exitClean)
}

func TestOperatingManualAddsAndRemovesADatabase(t *testing.T) {
	e := newExampleServer(t)
	before := readText(t, e.conf)
	e.follow(manual.Find(t, "guide/operating.md", "zeoraid add database"), exitClean)
	shown := e.localize(manual.Find(t, "guide/operating.md", "<raidstorage shop>").Text)
	testutil.Must(t, manual.Match(shown, strings.TrimPrefix(readText(t, e.conf), before)))
	e.do("verify", "-mirror", "shop")
	writeText(t, e.conf, before)
	e.do("reload")
}
