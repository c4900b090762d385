//go:build long

package main

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// setupShell runs a block of the manual in dir, and returns its output. The caller must not be a
// parallel test; see [executable].
func setupShell(t *testing.T, dir, block string, status int) string {
	t.Helper()
	bin := t.TempDir()
	if err := os.Symlink(executable(t), filepath.Join(bin, "zeoraid")); err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), "sh", "-c", block)
	cmd.Dir, cmd.Env = dir, append(os.Environ(), "PATH="+bin+":"+os.Getenv("PATH"), "GORACE=atexit_sleep_ms=0 "+os.Getenv("GORACE"))
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() != status {
		t.Fatalf("%s\nwant exit status %d, got %v:\n%s", block, status, err, out)
	}
	return string(out)
}

// copyWithReplacements copies a file, and replaces each old text with the new one that follows it.
func copyWithReplacements(t *testing.T, from, to string, oldNew ...string) {
	t.Helper()
	text, err := os.ReadFile(from)
	if err == nil {
		err = os.WriteFile(to, []byte(strings.NewReplacer(oldNew...).Replace(string(text))), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
}

func TestManualCreatesAndValidatesAConfiguration(t *testing.T) {
	dir := t.TempDir()
	create := manual.Find(t, "setups/buildout.md", "zeoraid init")
	create.Check(setupShell(t, dir, strings.ReplaceAll(create.Text, "/mnt", dir), exitClean))
	valid := manual.Find(t, "reference/configuration.md", "zeoraid check -config zeoraid.conf")
	valid.Check(setupShell(t, dir, valid.Text, exitClean))

	copyWithReplacements(t, dir+"/zeoraid.conf", dir+"/mistyped.conf", "<raidstorage 1>", "<raidstorage 1>\nwrite-qourum 1")
	invalid := manual.Find(t, "reference/configuration.md", "zeoraid check -config mistyped.conf")
	invalid.Check(setupShell(t, dir, invalid.Text, exitFindings))
}

func TestManualRecomputesChecksumsInPlace(t *testing.T) {
	if ranInChild(t) {
		return
	}
	data := t.TempDir()
	dir := filepath.Join(data, "1")
	step := manual.Find(t, "setups/other-storages.md", "zeoraid fs rechecksum")
	s, end := startServer(t, serveArgs(data)...)
	for oid := range 10 {
		commitOne(t, s.zeo, storage.OID(oid))
	}
	setupShell(t, dir, step.Text, exitUnknown) // the file is in use
	end()
	s.exitStatus(t)

	copyWithReplacements(t, dir+"/Data.fs", dir+"/Data.fs", "ZODB.blob", "ZODB.BLOB")
	rewritten, err := os.ReadFile(dir + "/Data.fs")
	if err != nil {
		t.Fatal(err)
	}
	setupShell(t, dir, "zeoraid fs check Data.fs", exitFindings)
	step.Check(setupShell(t, dir, step.Text, exitClean))
	setupShell(t, dir, step.Text, 1) // pasted twice
	setupShell(t, dir, "zeoraid fs check Data.fs", exitClean)
	if kept, err := os.ReadFile(dir + "/before-rechecksum/Data.fs"); err != nil || !bytes.Equal(kept, rewritten) {
		t.Errorf("the original file was not kept (%v)", err)
	}
}

// TestManualChecksTheDebianConfiguration uses the packaged file, without the service's user and systemd.
func TestManualChecksTheDebianConfiguration(t *testing.T) {
	t.Parallel()
	dir := testutil.ShortDir(t)
	for _, name := range []string{"first", "second"} {
		if err := os.Mkdir(filepath.Join(dir, name), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	conf := filepath.Join(dir, "zeoraid.conf")
	copyWithReplacements(t, "../../packaging/debian/zeoraid.conf", conf, "/var/lib/zeoraid", dir, "/run/zeoraid", dir, "127.0.0.1:8100", "127.0.0.1:0")
	follow := func(step *manual.Step) {
		t.Helper()
		text := strings.NewReplacer("runuser -u zeoraid -- ", "", "/etc/zeoraid", dir).Replace(step.Text)
		screen, tty := newTerminal(t, 200)
		shown := make(chan string)
		go func() {
			var text string
			for lines := bufio.NewScanner(screen); lines.Scan() && lines.Text() != "end"; {
				text += lines.Text() + "\n"
			}
			shown <- text
		}()
		status := run(t.Context(), strings.Fields(text)[1:], tty, tty)
		fmt.Fprintln(tty, "end")
		step.Check(<-shown)
		if status != exitClean {
			t.Errorf("%s: exit status %d", text, status)
		}
	}
	follow(manual.Find(t, "guide/installing.md", "runuser -u zeoraid"))
	startServer(t, "serve", "-config", conf)
	follow(manual.Find(t, "guide/installing.md", "zeoraid status -config"))
}

func TestManualStartsBothProxies(t *testing.T) {
	t.Parallel()
	// The servers are independent, so each gets a commit: the proxy may choose any of them.
	oldNew := []string{"127.0.0.1:8100", "127.0.0.1:0"}
	var tids []storage.TID
	for n := 1; n <= 3; n++ {
		s, _ := startServer(t, serveArgs(t.TempDir())...)
		oldNew, tids = append(oldNew, fmt.Sprintf("10.0.0.%d:8100", n), s.zeo), append(tids, commitOne(t, s.zeo, 1))
	}
	addresses := strings.NewReplacer(oldNew...)
	for _, step := range []*manual.Step{
		manual.Find(t, "setups/clients.md", "zeoraid proxy 127.0.0.1"),
		manual.Find(t, "setups/clients.md", "zeoraid proxy -cache-size"),
	} {
		ctx, cancel := context.WithCancel(t.Context())
		var out, log testutil.Buffer
		status := make(chan int, 1)
		go func() { status <- run(ctx, strings.Fields(addresses.Replace(step.Text))[1:], &out, &log) }()
		var address string
		testutil.Eventually(t, time.Minute, 10*time.Millisecond, "the proxy to listen", func() bool {
			_, err := fmt.Sscanf(out.String(), "zeoraid: ready: door %s servers", &address)
			return err == nil
		})
		c := client(t, strings.TrimSuffix(address, ","))
		if last, err := c.LastTID(ctx); err != nil || !slices.Contains(tids, last) {
			t.Errorf("the last transaction through the proxy is %v (%v), want one of %v", last, err, tids)
		}
		c.Close()
		testutil.Eventually(t, time.Minute, 10*time.Millisecond, "the proxy to log that it serves", func() bool {
			return strings.Contains(log.String(), "leader found") || strings.Contains(log.String(), "serving clients")
		})
		cancel()
		if got := <-status; got != exitClean {
			t.Errorf("exit status %d:\n%s", got, &log)
		}
		step.Check(out.String() + log.String())
	}
}
