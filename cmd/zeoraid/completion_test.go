package main

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/memstorage"
)

// completions returns the completions for the last word of a command line.
func completions(t *testing.T, words ...string) (found []string, files bool) {
	t.Helper()
	status, out, err := runCommand(t, append([]string{"completion", "candidates"}, words...)...)
	if status != 0 || err != "" {
		t.Errorf("%q: status %d: %s", words, status, err)
	}
	for line := range strings.Lines(out) {
		word, _, _ := strings.Cut(line, "\t")
		if word == "" {
			files = true
			continue
		}
		found = append(found, word)
	}
	return found, files
}

func TestCompletion(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		line, want string
		files      bool
	}{
		{"re", "reload recover rewind restore", false},
		{"help re", "reload recover rewind restore", false},
		{"nonsense ", "", false},
		{"fs ", "check dump recover rechecksum", false},
		{"fs check ", "", true},
		{"fs check one tw", "", true},
		{"fs recover damaged fresh ", "", false},
		{"pack -no", "-no-gc", false},
		{"pack --no", "--no-gc", false},
		{"pack -days 3 -no", "-no-gc", false},
		{"pack -- -no", "", false},
		{"serve -config ", "", true},
		{"serve -storage ", "", false},
		{"completion ", "bash zsh fish", false},
		{"bench 8100 ", "", false},
	} {
		found, files := completions(t, strings.Split(c.line, " ")...)
		if strings.Join(found, " ") != c.want || files != c.files {
			t.Errorf("%q: %q, files: %v; want %q, %v", c.line, found, files, c.want, c.files)
		}
	}
}

// Names come from the server that the command line selects, and are never interpreted.
func TestCompletionOfNames(t *testing.T) {
	t.Parallel()
	cfg := raidstorage.Config{Name: "main", StateDir: t.TempDir()}
	for _, name := range []string{"left", "right", "$(odd) one", "with\x1bescape"} {
		cfg.Backends = append(cfg.Backends, raidstorage.Backend{Name: name, Open: func(context.Context) (raidstorage.Storage, error) {
			return memstorage.New(name), nil
		}})
	}
	mirror, err := raidstorage.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer mirror.Close()
	url := serveAdmin(t, map[string]*raidstorage.Mirror{"main": mirror})
	for line, want := range map[string]string{
		"recover|-admin|" + url + "|":                "left|right|$(odd) one",
		"recover|-wait|-admin=" + url + "|l":         "left",
		"recover|-admin|" + url + "|-mirror|":        "main",
		"recover|-admin|" + url + "|-mirror|other|":  "",
		"recover|-admin|" + url + "|left|":           "",
		"recover|-admin|" + t.TempDir() + "/nobody|": "",
		"recover|-admin|" + url + "|-mirror|main|ri": "right",
	} {
		if found, _ := completions(t, strings.Split(line, "|")...); strings.Join(found, "|") != want {
			t.Errorf("%q: %q, want %q", line, found, want)
		}
	}
}

func TestCompletionScripts(t *testing.T) {
	t.Parallel()
	for _, shell := range []string{"bash", "zsh", "fish"} {
		if status, out, err := runCommand(t, "completion", shell); status != 0 || err != "" || !strings.Contains(out, "completion candidates") {
			t.Errorf("%s: status %d\n%s%s", shell, status, out, err)
		}
	}
	if status, out, err := runCommand(t, "completion", "tcsh"); status != 3 || out != "" || !strings.Contains(err, "bash, zsh and fish") {
		t.Errorf("tcsh: status %d\n%s%s", status, out, err)
	}
}

// The manual page covers the commands and flags of the help.
func TestManualPage(t *testing.T) {
	t.Parallel()
	status, out, err := runCommand(t, "man")
	if status != 0 || err != "" {
		t.Fatalf("status %d: %s", status, err)
	}
	for _, want := range []string{
		`.TH "ZEORAID" "1"`, `.SS "zeoraid recover [flags] NAME"`, `.SS "zeoraid fs dump [flags] FILE..."`, `.B "\-rollback"`,
		".nf\n\\&  zeoraid man | man \\-l \\-\n.fi\n",
	} {
		if !strings.Contains(out, want) {
			t.Errorf("the page has no %s", want)
		}
	}
	for line := range strings.Lines(out) {
		if strings.Contains(line, "\x1b") || strings.HasPrefix(line, "'") {
			t.Errorf("a line that is no text: %q", line)
		}
	}
}

// Completion and the manual page inspect the commands, which must have no side effects.
func TestInspectingCommandsHasNoSideEffects(t *testing.T) {
	dir := t.TempDir()
	t.Chdir(dir)
	var look func(commands []subcommand, before ...string)
	look = func(commands []subcommand, before ...string) {
		for _, v := range commands {
			words := append(before[:len(before):len(before)], v.name)
			s := helpOf(words...)
			if s.set == nil && len(s.commands) == 0 || s.set != nil && s.about == "" {
				t.Errorf("%q has no help", words)
			}
			look(s.commands, words...)
		}
	}
	look(helpOf().commands)
	if made, err := os.ReadDir(dir); err != nil || len(made) > 0 {
		t.Errorf("%s has %d files (%v)", filepath.Base(dir), len(made), err)
	}
}
