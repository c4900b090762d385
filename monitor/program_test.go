//go:build long && unix

package monitor_test

import (
	"context"
	"encoding/json"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/monitor"
)

// TestMain also acts as the event program. The mirror's name then selects its behavior and its
// file.
func TestMain(m *testing.M) {
	if os.Getenv("ZEORAID_EVENT") == "" {
		testutil.RunWithLeakCheck(m)
		return
	}
	does, path, _ := strings.Cut(os.Getenv("ZEORAID_MIRROR"), " ")
	switch does {
	case "writes":
		var env []string
		for _, v := range os.Environ() {
			if strings.HasPrefix(v, "ZEORAID_") && !strings.HasPrefix(v, "ZEORAID_TIME=") {
				env = append(env, v)
			}
		}
		slices.Sort(env)
		b, _ := json.Marshal(append(os.Args[1:], env...))
		os.WriteFile(path+".new", b, 0o600)
		os.Rename(path+".new", path)
	case "fails":
		io.WriteString(os.Stderr, "no mail\x1b[2J server\n")
		os.Exit(3)
	case "hangs": // with a child that keeps the pipe open while it lives
		pipe, _ := os.OpenFile(path, os.O_WRONLY, 0)
		io.WriteString(pipe, "begun")
		child := exec.Command("/bin/sh", "-c", testutil.Script("exec sleep 1000"))
		child.Stdout = pipe
		child.Run()
	}
}

// calls disables a backend with the given reason, which runs the event program. It returns the log
// once done accepts it.
func calls(t *testing.T, does, reason string, done func(log string) bool) string {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	return callsProgram(t, self, does, reason, done)
}

// callsProgram is like calls, with another program than the test binary.
func callsProgram(t *testing.T, program, does, reason string, done func(log string) bool) string {
	t.Helper()
	mirror := newMirror(t, map[string]*disk{"a": {}, "b": {}})
	if err := mirror.Disable(t.Context(), "b", reason); err != nil {
		t.Fatal(err)
	}
	var log testutil.Buffer
	m := newMonitor(t, monitor.Config{Mirror: mirror, Name: does, Program: program, Settle: time.Nanosecond, ProgramTimeout: 4 * time.Second,
		Logger: slog.New(slog.NewTextHandler(&log, nil))})
	for !done(log.String()) {
		<-time.After(time.Millisecond)
	}
	if err := m.Close(); err != nil {
		t.Fatal(err)
	}
	return log.String()
}

// The program gets the alert in arguments and environment variables. Untrusted text is escaped, so
// that it cannot add a mail header.
func TestProgramReceivesTheEscapedAlert(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "told")
	log := calls(t, "writes "+path, "$(reboot); a disk\nBcc: everybody\x1b[2J", func(string) bool { _, err := os.Stat(path); return err == nil })
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatalf("%v\n%s", err, log)
	}
	var got []string
	if err := json.Unmarshal(b, &got); err != nil {
		t.Fatal(err)
	}
	reason := `$(reboot); a disk Bcc: everybody\x1b[2J`
	want := []string{
		"member-disabled", "writes " + path, "b",
		"ZEORAID_CONDITION=" + raidstorage.Degraded.String(), "ZEORAID_EVENT=member-disabled", "ZEORAID_MEMBER=b", "ZEORAID_MIRROR=writes " + path,
		"ZEORAID_REASON=" + reason, "ZEORAID_TEXT=mirror writes " + path + " is degraded: backend b was disabled: " + reason,
	}
	if diff := cmp.Diff(got, want); diff != "" {
		t.Errorf("(got, want):\n%s", diff)
	}
}

func TestProgramFailureIsLogged(t *testing.T) {
	t.Parallel()
	log := calls(t, "fails", "a test", func(log string) bool { return log != "" })
	if strings.Count(log, "\n") != 1 || !strings.Contains(log, "exit status 3") || !strings.Contains(log, "no mail") || strings.Contains(log, "\x1b") {
		t.Errorf("the log has %q", log)
	}
}

// The program and its children are killed after the timeout.
func TestAProgramThatHangsIsKilledWithItsChildren(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "pipe")
	if err := syscall.Mkfifo(path, 0o600); err != nil {
		t.Fatal(err)
	}
	pipe, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0) // does not wait for a writer
	if err != nil {
		t.Fatal(err)
	}
	defer pipe.Close()
	log := calls(t, "hangs "+path, "a test", func(log string) bool { return log != "" })
	pipe.SetReadDeadline(time.Now().Add(30 * time.Second))
	output, err := io.ReadAll(pipe) // until all writers have closed it
	if err != nil || string(output) != "begun" {
		t.Errorf("the program printed %q, and its child: %v", output, err)
	}
	if !strings.Contains(log, "timed out and was killed") {
		t.Errorf("the log has %q", log)
	}
}

func TestProgramThatCannotStartIsLogged(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	locked := filepath.Join(dir, "locked")
	if err := os.WriteFile(locked, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for program, want := range map[string]string{
		dir + "/none": "fork/exec " + dir + "/none: no such file or directory",
		locked:        "fork/exec " + locked + ": permission denied",
	} {
		log := callsProgram(t, program, "", "a test", func(log string) bool { return log != "" })
		if !strings.Contains(log, `err="`+want+`"`) {
			t.Errorf("the log has %q, want %q", log, want)
		}
	}
}

// An unkillable program blocks nothing, and no second instance is started.
func TestUnkillableProgramBlocksNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := newMonitor(t, monitor.Config{Mirror: newMirror(t, map[string]*disk{"a": {}, "b": {}})})
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		disk := make(chan struct{})
		if err := m.Await(ctx, func() error { <-disk; return nil }); err == nil || !strings.Contains(err.Error(), "cannot be killed") {
			t.Errorf("the first call: %v", err)
		}
		called := false
		call := func() error { called = true; return nil }
		if err := m.Await(t.Context(), call); err == nil || called {
			t.Errorf("beside it: %v, called: %v", err, called)
		}
		close(disk)
		synctest.Wait()
		if err := m.Await(t.Context(), call); err != nil || !called {
			t.Errorf("after it: %v, called: %v", err, called)
		}
	})
}
