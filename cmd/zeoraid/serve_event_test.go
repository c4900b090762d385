//go:build long

package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// The manual's mail example works with a real server process.
func TestMailExampleReportsEvents(t *testing.T) {
	program := executable(t)
	dir := t.TempDir()
	script, err := filepath.Abs("../../monitoring/mail.sh")
	if err != nil {
		t.Fatal(err)
	}
	mail, conf := filepath.Join(dir, "mail"), filepath.Join(dir, "zeo.conf")
	for path, text := range map[string]string{
		filepath.Join(dir, "sendmail"): "#!/bin/sh\n{ echo \"$@\"; cat; } >'" + mail + ".new' && mv '" + mail + ".new' '" + mail + "'\n",
		conf: "<zeo>\n address 127.0.0.1:0\n</zeo>\n<raidstorage main>\n state-dir " + dir + "/state\n on-event " + script +
			"\n <mappingstorage a/>\n <mappingstorage b/>\n</raidstorage>\n",
	} {
		if err := os.WriteFile(path, []byte(text), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	cmd, out, log := start(t, "/usr/bin/env", "PATH="+dir+":"+testutil.Path(), "ZEORAID_MAILTO=operators@example.org",
		program, "serve", "-config", conf, "-admin", "127.0.0.1:0")
	var s server
	s.await(t, out)
	if status, _, errs := runCommand(t, "disable", "b", "-reason", "a new disk\nBcc: everybody@example.org", "-admin", s.admin); status != exitClean {
		t.Fatalf("disable: %d, %s", status, errs)
	}
	t.Parallel() // the alert is sent when the state has persisted for 10 s
	told := func() string {
		text, _ := os.ReadFile(mail)
		return string(text)
	}
	for start := time.Now(); told() == "" && time.Since(start) < time.Minute; {
		<-time.After(10 * time.Millisecond)
	}
	for _, want := range []string{
		"-i operators@example.org\nTo: operators@example.org\nSubject: zeoraid: member-disabled main b\n",
		"\n\nmirror main is degraded: backend b was disabled: a new disk Bcc: everybody@example.org\n",
	} {
		if !strings.Contains(told(), want) {
			t.Errorf("the mail is without %q:\n%s", want, told())
		}
	}
	if state := signalAndWait(t, cmd, syscall.SIGTERM); state.ExitCode() != exitClean {
		t.Errorf("exit status %d\n%s", state.ExitCode(), log)
	}
}

// Mail servers reject lines of more than 998 bytes.
func TestMailLinesAreBounded(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "sendmail"), []byte("#!/bin/sh\ncat\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), "../../monitoring/mail.sh", "mirror-failed", "main")
	cmd.Env = append(os.Environ(), "PATH="+dir+":"+testutil.Path(), "ZEORAID_TEXT="+strings.Repeat("a broken disk; ", 140))
	mail, err := cmd.CombinedOutput()
	if err != nil || strings.Count(string(mail), "broken") != 140 {
		t.Errorf("%v: the mail is\n%s", err, mail)
	}
	for line := range strings.Lines(string(mail)) {
		if len(line) > 998 {
			t.Errorf("a line has %d bytes", len(line))
		}
	}
}
