//go:build long

package main

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// hintsConfig has the same backend names in both mirrors, so that a command for the wrong one succeeds.
const hintsConfig = `<zeo>
address 127.0.0.1:0
</zeo>
<admin>
address 127.0.0.1:0
token-file DIR/token
</admin>
<raidstorage main>
<filestorage a>
path DIR/main-a/Data.fs
</filestorage>
<filestorage b;2>
path DIR/main-b/Data.fs
</filestorage>
</raidstorage>
<raidstorage 1>
on-event DIR/on-event
<filestorage a>
path DIR/one-a/Data.fs
blob-dir DIR/one-a/blobs
</filestorage>
<filestorage b;2>
path DIR/one-b/Data.fs
blob-dir DIR/one-b/blobs
</filestorage>
<backup offsite>
url DIR/archive
key-file DIR/key
</backup>
</raidstorage>
`

func TestPastedHintsActOnTheirDatabase(t *testing.T) {
	if ranInChild(t) {
		return
	}
	dir := filepath.Join(t.TempDir(), "Ann's site")
	for _, sub := range []string{"main-a", "main-b", "one-a", "one-b", "bin"} {
		if err := os.MkdirAll(filepath.Join(dir, sub), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	for name, text := range map[string]string{
		"zeo.conf": strings.ReplaceAll(hintsConfig, "DIR", dir), "token": strings.Repeat("secret", 8),
		"on-event": "#!/bin/sh\necho \"$ZEORAID_REASON\" >>\"$0.log\"\n",
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Symlink(executable(t), dir+"/bin/zeoraid"); err != nil {
		t.Fatal(err)
	}
	// The archive is away, and its key is in place.
	expectOutput(t, exitClean, "created", "backup", "init", dir+"/away", "-key-file", dir+"/key")
	cmd, out, log := start(t, executable(t), "serve", "-config", dir+"/zeo.conf")
	line, _ := bufio.NewReader(out).ReadString('\n')
	var s server
	if _, err := fmt.Sscanf(strings.ReplaceAll(line, ",", ""), "zeoraid: ready: zeo %s control %s", &s.zeo, &s.admin); err != nil {
		cmd.Wait()
		t.Fatalf("%q: %v\n%s", line, err, log)
	}
	one := []string{"-admin", s.admin, "-token-file", dir + "/token", "-mirror", "1"}

	output := func(args ...string) string {
		_, out, errs := runCommand(t, args...)
		return out + errs
	}
	// paste runs the command that pattern finds in text, in a shell that knows nothing about the server.
	paste := func(text, pattern, want string) {
		t.Helper()
		found := regexp.MustCompile(pattern).FindStringSubmatch(text)
		if found == nil {
			t.Fatalf("no %s in:\n%s", pattern, text)
		}
		shell := exec.CommandContext(t.Context(), "/bin/sh", "-c", found[1])
		shell.Dir, shell.Env = t.TempDir(), []string{"PATH=" + dir + "/bin", adminEnvVar + "=" + dir + "/no-server", "GORACE=atexit_sleep_ms=0"}
		if got, err := shell.CombinedOutput(); err != nil || !strings.Contains(string(got), want) {
			t.Fatalf("%s: %v, want %q:\n%s", found[1], err, want, got)
		}
	}

	// The user has not named the token file, and status needs none.
	expectOutput(t, exitClean, "", append([]string{"disable", "b;2"}, one...)...)
	paste(output("details", "-admin", s.admin), `run: (zeoraid recover .*)`, "in sync")
	if text := output("details", "-admin", s.admin); strings.Contains(text, "backend b;2: disabled") {
		t.Errorf("the backend is still disabled:\n%s", text)
	}

	// The repeated pack keeps the history that the refused one would have kept.
	commitOne(t, s.zeo, 1)
	refusal := output(append([]string{"pack", "-days", "30", "-no-gc"}, one...)...)
	paste(refusal, `(zeoraid pack .*)`, time.Now().UTC().AddDate(0, 0, -30).Format("(2006-01-"))

	const create = `"(zeoraid backup init [^"]*)"`
	var alert []byte
	testutil.Eventually(t, time.Minute, 20*time.Millisecond, "the alert about the archive", func() bool {
		alert, _ = os.ReadFile(dir + "/on-event.log")
		return strings.Contains(string(alert), "backup init")
	})
	hint := regexp.MustCompile(create).FindString(string(alert))
	for _, text := range []string{output("backup", "status", "-admin", s.admin), output("backup", "verify", dir+"/archive", "-key-file", dir+"/key")} {
		if !strings.Contains(text, hint) {
			t.Errorf("no %s in:\n%s", hint, text)
		}
	}
	paste(hint, create, "created archive "+dir+"/archive")
	expectOutput(t, exitFindings, "encrypted", "backup", "verify", dir+"/archive")

	signalAndWait(t, cmd, syscall.SIGTERM)
	if !strings.Contains(log.String(), "s site/archive' -key-file") {
		t.Errorf("the log does not name the archive:\n%s", log)
	}
}
