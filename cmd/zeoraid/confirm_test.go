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
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestTyposDoNotSuggestDestructiveCommands(t *testing.T) {
	t.Parallel()
	for _, args := range []string{"backup", "back", "pakc", "enable", "remote", "recover -callback", "switchover -format", "verify -report"} {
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

// A script for staging has exported a variable that was not set, and production has the default address.
func TestEmptyVariableDoesNotSelectTheServerOfADestructiveCommand(t *testing.T) {
	m := newMirror(t, 0).mirror
	old := commitAt(t, m, time.Now().AddDate(0, 0, -9))
	commitAt(t, m, time.Now().AddDate(0, 0, -8))
	production := serveAdmin(t, map[string]*raidstorage.Mirror{"main": m})
	conf := filepath.Join(t.TempDir(), "zeo.conf")
	writeText(t, conf, "<admin>\naddress "+strings.TrimPrefix(production, "http://")+"\n</admin>\n")
	isRefused := func(op admin.Op, q admin.Request, args ...string) bool {
		var errs strings.Builder
		f := adminFlags{env: env{stdout: io.Discard, stderr: &errs, now: time.Now, site: siteConfig{named: os.Getenv(configEnvVar)}}}
		set := f.env.newFlagSet("zeoraid "+string(op), "", "")
		f.register(set)
		f.defaultURL = production
		testutil.Must(t, set.Parse(args))
		return f.env.operate(t.Context(), &f, op, q) == exitUnknown && strings.Contains(errs.String(), "is empty")
	}
	for empty, unset := range map[string]string{adminEnvVar: configEnvVar, configEnvVar: adminEnvVar} {
		t.Setenv(empty, "")
		t.Setenv(unset, "")
		testutil.Must(t, os.Unsetenv(unset))
		for op, q := range map[admin.Op]admin.Request{
			admin.OpPack: {}, admin.OpRewind: {Through: admin.TID(old)}, admin.OpForget: {Storage: "files"},
			admin.OpRecover: {Backend: "a", Rollback: true}, admin.OpVerify: {AcceptDamage: true},
		} {
			if !isRefused(op, q) {
				t.Errorf("%s runs with an empty %s", op, empty)
			}
		}
		if _, errs := interactive(t.Context(), strings.NewReader("n\n"), "switchover", "-force"); !strings.Contains(errs, empty+" is empty") {
			t.Errorf("switchover -force prints: %s", errs)
		}
		if isRefused(admin.OpPack, admin.Request{DryRun: true}) || isRefused(admin.OpVerify, admin.Request{}) {
			t.Errorf("an empty %s stops a harmless command", empty)
		}
		month := admin.Request{Days: 30}
		if isRefused(admin.OpPack, month, "-admin", production) || isRefused(admin.OpPack, month, "-config", conf) {
			t.Errorf("an empty %s stops a pack whose flags name the server", empty)
		}
		t.Setenv(unset, map[string]string{adminEnvVar: production, configEnvVar: conf}[unset])
		if isRefused(admin.OpPack, month) {
			t.Errorf("an empty %s stops a pack although %s names the server", empty, unset)
		}
	}
	if !hasRevision(t, m, old) {
		t.Error("production has lost its history")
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
