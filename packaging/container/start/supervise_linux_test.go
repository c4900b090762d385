//go:build long

package main

import (
	"bufio"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// TestMain becomes the entry point in the processes that launch starts.
func TestMain(m *testing.M) {
	if root := os.Getenv("START_ROOT"); root != "" {
		os.Exit(run(root, os.Args[1:]))
	}
	m.Run()
}

// launch runs the entry point in a new root, with a shell script as the server.
func launch(t *testing.T, script string, flags ...string) (cmd *exec.Cmd, root string, output *bufio.Reader) {
	t.Parallel()
	root = t.TempDir()
	program := filepath.Join(root, "app/bin/zeoraid")
	if err := os.MkdirAll(filepath.Dir(program), 0o700); err != nil {
		t.Fatal(err)
	}
	syscall.ForkLock.RLock() // a concurrent fork would keep the script open for writing
	err := os.WriteFile(program, []byte("#!/bin/sh\n"+script+"\n"), 0o700)
	syscall.ForkLock.RUnlock()
	if err != nil {
		t.Fatal(err)
	}
	cmd = exec.CommandContext(t.Context(), os.Args[0], flags...)
	cmd.Env, cmd.Stderr = []string{"START_ROOT=" + root, "PATH=" + testutil.Path()}, t.Output()
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	pipe, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	return cmd, root, bufio.NewReader(pipe)
}

func wantExit(t *testing.T, cmd *exec.Cmd, want int) {
	t.Helper()
	if err := cmd.Wait(); cmd.ProcessState.ExitCode() != want {
		t.Errorf("the entry point has ended with %v; want status %d", err, want)
	}
}

func TestTheServerGetsTheFlags(t *testing.T) {
	cmd, root, output := launch(t, `echo "$@"`, "-force", "data")
	got, err := io.ReadAll(output)
	if want := "serve -config " + filepath.Join(root, "app/etc/zeo.conf") + " -force data\n"; err != nil || string(got) != want {
		t.Errorf("the server got %q, %v; want %q", got, err, want)
	}
	wantExit(t, cmd, 0)
}

func TestACommandGetsTheVariablesOfTheServer(t *testing.T) {
	cmd, root, output := launch(t, `echo "$@" $ZEO_PORT $ZEORAID_STATE $ZEORAID_INCLUDE_BACKUP; exit 2`, "check", "-config", "zeo.conf")
	got, err := io.ReadAll(output)
	if want := "check -config zeo.conf 8100 " + filepath.Join(root, "data/zeoraid-state") + " none.conf\n"; err != nil || string(got) != want {
		t.Errorf("the command got %q, %v; want %q", got, err, want)
	}
	wantExit(t, cmd, 2)
	if entries, _ := os.ReadDir(root); len(entries) != 1 {
		t.Errorf("the root holds %v, want only the program", entries)
	}
}

func TestTheServerGetsSignalsThroughTheEntryPointOnly(t *testing.T) {
	cmd, _, output := launch(t, `trap 'kill $!; exit 3' TERM; sleep 60 & cut -d' ' -f5 /proc/$$/stat /proc/$PPID/stat | xargs; wait`)
	line, err := output.ReadString('\n')
	if groups := strings.Fields(line); err != nil || len(groups) != 2 || groups[0] == groups[1] {
		t.Fatalf("the process groups are %q, %v; Ctrl-C would reach the server twice", line, err)
	}
	if err := cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	wantExit(t, cmd, 3)
}

// The child stands for the watchdog. It works for a moment once the server is gone.
func TestTheEntryPointWaitsForTheChildrenOfACrashedServer(t *testing.T) {
	cmd, root, _ := launch(t, `(while kill -0 $$ 2>/dev/null; do sleep 0.1; done; sleep 0.2; : >"$START_ROOT/released") >/dev/null 2>&1 & kill -KILL $$`)
	wantExit(t, cmd, 128+int(syscall.SIGKILL))
	if _, err := os.Stat(filepath.Join(root, "released")); err != nil {
		t.Errorf("the entry point has ended before the child: %v", err)
	}
}
