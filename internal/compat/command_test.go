package compat

import (
	"bytes"
	"errors"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// build builds the command and returns its path.
func build(t *testing.T) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "zeoraid")
	cmd := exec.CommandContext(t.Context(), "go", "build", "-o", path, "./cmd/zeoraid")
	cmd.Dir = root
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("go build: %v\n%s", err, out)
	}
	return path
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
		verb := strings.Join(command, " ")
		now = append(now, verb)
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
