//go:build interop

package interop_test

import (
	"bufio"
	"context"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// TestGettingStarted follows the tutorial in docs/guide/getting-started.md, on free ports.
func TestGettingStarted(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	interpreter, err := filepath.Abs(testutil.Python(t))
	if err != nil {
		t.Fatal(err)
	}
	dir, zeo, admin := t.TempDir(), freeAddress(t), freeAddress(t)
	host, port, _ := strings.Cut(zeo, ":")
	path := strings.Join([]string{filepath.Dir(build(ctx, t)), filepath.Dir(interpreter), os.Getenv("PATH")}, ":")
	shell := func(script string) *exec.Cmd {
		cmd := command(ctx, "sh", "-ec", strings.ReplaceAll(script, `"127.0.0.1", 8100`, `"`+host+`", `+port))
		cmd.Dir, cmd.Env = dir, append(os.Environ(), "PATH="+path, "ZEORAID_ADMIN="+admin)
		return cmd
	}
	run := func(script string, status int) string {
		t.Helper()
		cmd := shell(script)
		out, err := cmd.CombinedOutput()
		if cmd.ProcessState.ExitCode() != status {
			t.Fatalf("%s\nwant exit status %d, got %v:\n%s", script, status, err, out)
		}
		return strings.ReplaceAll(string(out), " -admin "+admin, "") // a hint omits the default address
	}
	follow := func(step *manual.Step) {
		t.Helper()
		step.Check(run(step.Text, 0))
	}

	serve := manual.Find(t, "guide/getting-started.md", "zeoraid serve")
	server := &raid{process: start(t, shell("exec "+strings.TrimSpace(serve.Text)+" -listen "+zeo+" -admin "+admin))}
	serve.Check(server.readyLine(t))
	follow(manual.Find(t, "guide/getting-started.md", "Commit a transaction > import ZEO"))
	optimal := manual.Find(t, "guide/getting-started.md", "Check the database > zeoraid status")
	awaitStatusTable(t, optimal, func(block string) string { return run(block, 0) })

	follow(manual.Find(t, "guide/getting-started.md", "zeoraid disable"))
	degraded := manual.Find(t, "guide/getting-started.md", "Look at the degraded database > zeoraid status")
	degraded.Check(run(onWideTerminal(degraded.Text), 2))
	follow(manual.Find(t, "guide/getting-started.md", "Commit with one backend > import ZEO"))
	follow(manual.Find(t, "guide/getting-started.md", "zeoraid recover"))
	follow(manual.Find(t, "guide/getting-started.md", "zeoraid verify"))
	run(optimal.Text, 0)
	server.stop(ctx, t)
}

// onWideTerminal makes a block run on a wide terminal, where zeoraid status prints the table that the manual shows.
func onWideTerminal(block string) string {
	return "SHELL=/bin/sh NO_COLOR=1 script -qec 'stty cols 500\n" + strings.ReplaceAll(block, "'", `'\''`) + "' /dev/null </dev/null"
}

// awaitStatusTable repeats a status command until its table is complete. The server samples the sizes in
// the background.
func awaitStatusTable(t *testing.T, step *manual.Step, run func(block string) string) {
	t.Helper()
	var out string
	defer func() { step.Check(out) }() // after a timeout, this reports the difference
	within(t, time.Minute, "the table that the manual shows", func() bool {
		out = run(onWideTerminal(step.Text))
		return manual.Match(step.Output, out) == nil
	})
}

// readyLine returns the first line that a server prints, and discards the later ones.
func (p *process) readyLine(t *testing.T) string {
	t.Helper()
	out := bufio.NewReader(p.stdout)
	line, _ := out.ReadString('\n')
	if !strings.HasPrefix(line, "zeoraid: ready") {
		t.Fatalf("not ready: %q: %s", line, p.output())
	}
	go io.Copy(io.Discard, out)
	return line
}
