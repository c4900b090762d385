package main

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
)

func TestTyposDoNotSuggestDestructiveCommands(t *testing.T) {
	t.Parallel()
	for _, args := range []string{"backup", "back", "pakc", "enable", "remote", "load", "recover -callback", "lead -format", "verify -report"} {
		if status, _, errs := runCommand(t, strings.Fields(args)...); status != exitUnknown || strings.Contains(errs, "did you mean") {
			t.Errorf("%s: status %d\n%s", args, status, errs)
		}
	}
}

// interactive runs a command with a keyboard, and returns its exit status and standard error.
func interactive(ctx context.Context, keyboard io.Reader, args ...string) (int, string) {
	var errs strings.Builder
	status := env{stdout: io.Discard, stderr: &errs, stdin: keyboard, now: time.Now}.execute(ctx, args)
	return status, errs.String()
}

func TestPackAsksOnATerminal(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		flags, typed string
		asks, packs  bool
	}{
		{"", "y\n", true, true}, {"", " Yes\r\n", true, true},
		{"", "\n", true, false}, {"", "n\n", true, false}, {"", "", true, false}, {"-days 1", "yesterday\n", true, false},
		{"-yes", "", false, true}, {"-dry-run", "", false, false},
	} {
		m := newMirror(t, 0).mirror
		old := commitAt(t, m, time.Now().AddDate(0, 0, -9))
		commitAt(t, m, time.Now().AddDate(0, 0, -8))
		url := serveAdmin(t, map[string]*raidstorage.Mirror{"main": m})
		status, errs := interactive(t.Context(), strings.NewReader(c.typed), append([]string{"pack", "-admin", url}, strings.Fields(c.flags)...)...)
		if strings.Contains(errs, "Continue?") != c.asks || hasRevision(t, m, old) == c.packs || (status != 0) != (c.asks && !c.packs) {
			t.Errorf("%+v: status %d\n%s", c, status, errs)
		}
	}
}

func TestForcingAndRollingBackAskOnATerminal(t *testing.T) {
	t.Parallel()
	url := serveAdmin(t, map[string]*raidstorage.Mirror{"main": newMirror(t, 0).mirror})
	data := filepath.Join(t.TempDir(), "data")
	for _, args := range [][]string{
		{"recover", "a", "-rollback", "-admin", url},
		{"switchover", "-force", "-admin", url},
		{"lead", "-force", "-admin", url},
		{"serve", "-force", "1", "-data", data, "-listen", "127.0.0.1:0", "-admin", "none"},
	} {
		if status, errs := interactive(t.Context(), strings.NewReader("n\n"), args...); status != exitUnknown || !strings.HasSuffix(errs, "cancelled; nothing was changed\n") {
			t.Errorf("%v: status %d\n%s", args, status, errs)
		}
	}
	if _, err := os.Stat(data); err == nil {
		t.Error("the cancelled server has created its data directory")
	}
	if status, errs := interactive(t.Context(), strings.NewReader(""), "recover", "a", "-admin", url); status != 0 {
		t.Errorf("a plain recovery: status %d\n%s", status, errs)
	}
}

func TestAnInterruptCancelsAConfirmation(t *testing.T) {
	t.Parallel()
	keyboard, keys := io.Pipe()
	defer keys.Close()
	ctx, interrupt := context.WithCancel(t.Context())
	e := env{stderr: &watchedWriter{text: "Continue?", seen: interrupt}, stdin: keyboard}
	if e.confirm(ctx, false, "This discards data.") {
		t.Error("confirmed")
	}
}
