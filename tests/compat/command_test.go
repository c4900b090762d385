//go:build long || interop

package compat

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/hosttest"
)

// built is the command, which the first test that needs it builds for all.
var built hosttest.Program

func TestMain(m *testing.M) {
	defer built.Remove()
	_ = flag.Set("test.parallel", "4") // many tests wait for processes; the command line overrides this
	m.Run()
}

// build returns the path of the command.
func build(t *testing.T) string {
	t.Helper()
	path, err := built.Build(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return path
}

// mustRun runs the command and returns its output. The test ends unless it exits with 0.
func mustRun(t *testing.T, args ...string) string {
	t.Helper()
	out, _ := runIn(t, t.TempDir(), 0, args...)
	return out
}

// A command that is given these paths finds the files in its working directory. So state that has them
// names no directory of the machine that recorded it, and works wherever it is copied to.
const (
	ownDir  = "/proc/self/cwd"
	ownConf = ownDir + "/zeo.conf"
)

// runIn runs the command in dir, and returns its standard output and error. The test ends unless it exits with want.
func runIn(t *testing.T, dir string, want int, args ...string) (stdout, stderr string) {
	t.Helper()
	path := build(t)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var out, errs bytes.Buffer
	cmd := exec.CommandContext(ctx, path, args...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = dir, &out, &errs
	if err := cmd.Run(); cmd.ProcessState.ExitCode() != want {
		t.Fatalf("zeoraid %v: %v, want exit status %d\n%s%s", args, err, want, &out, &errs)
	}
	return out.String(), errs.String()
}

// program returns a function that runs the command at path.
func program(t *testing.T, path string) func(args ...string) (status int, stdout string) {
	return func(args ...string) (int, string) {
		t.Helper()
		var stdout bytes.Buffer
		cmd := exec.CommandContext(t.Context(), path, args...)
		cmd.Dir, cmd.Stdout = t.TempDir(), &stdout
		if err := cmd.Run(); err != nil {
			if _, ended := errors.AsType[*exec.ExitError](err); !ended {
				t.Fatal(err)
			}
		}
		return cmd.ProcessState.ExitCode(), stdout.String()
	}
}

// TestFlags checks that the released commands and flags still exist.
func TestFlags(t *testing.T) {
	t.Parallel()
	run := program(t, build(t))
	var now []string
	var list func(command ...string)
	list = func(command ...string) {
		_, usage := run(append(command, "-h")...)
		found := false
		for _, m := range regexp.MustCompile(`(?m)^  (\w\S*) +\S.*$`).FindAllStringSubmatch(usage, -1) {
			if strings.HasPrefix(usage, "usage: "+strings.Join(append([]string{"zeoraid"}, command...), " ")+" COMMAND") {
				found = true
				list(append(command[:len(command):len(command)], m[1])...)
			}
		}
		if found {
			return
		}
		if strings.Contains(usage, "zeoraid help connection") {
			_, shared := run("help", "connection")
			usage += shared
		}
		verb := strings.Join(command, " ")
		now = append(now, verb)
		for _, m := range regexp.MustCompile(`(?m)^  (-\w)\t`).FindAllStringSubmatch(usage, -1) { // described on the same line
			now = append(now, verb+" "+m[1])
		}
		for _, m := range regexp.MustCompile(`(?m)^  (-\S+)( \S+)?\n((?:    \t.*\n?)+)`).FindAllStringSubmatch(usage, -1) {
			now = append(now, verb+" "+m[1]+m[2])
			if value := regexp.MustCompile(`\(default (.*)\)\s*$`).FindStringSubmatch(m[3]); value != nil {
				now = append(now, verb+" "+m[1]+" = "+value[1])
			}
		}
	}
	list()
	keep(t, "flags", now)
}

func readJSON(t *testing.T, path string, into any) {
	t.Helper()
	text, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(text, into)
	}
	if err != nil {
		t.Fatal(err)
	}
}
