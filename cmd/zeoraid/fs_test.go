package main

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// TestWhatIsNoFile: a pipe would be waited for until somebody writes to it.
func TestWhatIsNoFile(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	pipe := filepath.Join(dir, "pipe")
	if err := syscall.Mkfifo(pipe, 0o600); err != nil {
		t.Fatal(err)
	}
	fresh := filepath.Join(dir, "fresh")
	for _, c := range []struct{ path, text, hint string }{{pipe, "not a regular file", "specify a Data.fs"}, {dir, "a directory", filepath.Join(dir, "Data.fs")}} {
		for _, args := range [][]string{{"fs", "check", c.path}, {"fs", "dump", c.path}, {"fs", "recover", c.path, fresh}} {
			status, out, errs := command(t, args...)
			if status != 3 || out != "" || !strings.Contains(errs, c.text) || !strings.Contains(errs, "hint: ") || !strings.Contains(errs, c.hint) {
				t.Errorf("%v: status %d\n%s%s", args, status, out, errs)
			}
		}
	}
}

// TestCheckOfAFileThatIsWritten, as it looks without -live.
func TestCheckOfAFileThatIsWritten(t *testing.T) {
	t.Parallel()
	file := sound(t)
	info, err := os.Stat(file)
	if err == nil {
		err = errors.Join(os.Truncate(file, info.Size()-8), os.Remove(file+".index")) // that is written later
	}
	if err != nil {
		t.Fatal(err)
	}
	if status, _, errs := command(t, "fs", "check", file); status != 2 || !strings.Contains(errs, "hint: ") || !strings.Contains(errs, "-live") {
		t.Errorf("status %d: %s", status, errs)
	}
	if status, out, errs := command(t, "fs", "check", "-live", file); status != 0 || errs != "" {
		t.Errorf("with -live: status %d\n%s%s", status, out, errs)
	}
}

// TestRecoverOverwritesNothing: neither a file nor what a link leads to.
func TestRecoverOverwritesNothing(t *testing.T) {
	t.Parallel()
	file, other := sound(t), sound(t)
	before, err := os.ReadFile(other)
	if err != nil {
		t.Fatal(err)
	}
	link := filepath.Join(t.TempDir(), "link")
	dangling := filepath.Join(t.TempDir(), "dangling")
	for from, to := range map[string]string{link: other, dangling: filepath.Join(t.TempDir(), "none")} {
		if err := os.Symlink(to, from); err != nil {
			t.Fatal(err)
		}
	}
	for _, fresh := range []string{other, link, dangling, file} {
		if status, out, errs := command(t, "fs", "recover", file, fresh); status != 3 || !strings.Contains(errs, "never overwritten") {
			t.Errorf("status %d\n%s%s", status, out, errs)
		}
	}
	if after, err := os.ReadFile(other); err != nil || !bytes.Equal(after, before) {
		t.Errorf("the file has changed: %v", err)
	}
}

// TestDumpShowsClassesAsText: their names come from pickles.
func TestDumpShowsClassesAsText(t *testing.T) {
	t.Parallel()
	forged := "\x80\x04X\x07\x00\x00\x00\x1b[2J\nxyX\x03\x00\x00\x00a\nb\x93.\x80\x04N."
	file := database(t, forged)
	status, out, errs := command(t, "fs", "dump", file)
	if status != 0 || errs != "" || strings.Count(out, "\n") != 2 || strings.Contains(out, "\x1b") {
		t.Errorf("status %d\n%q%s", status, out, errs)
	}
}

// TestRecoverKeepsTheMode, whatever the umask is: nobody else may read the copy either.
func TestRecoverKeepsTheMode(t *testing.T) {
	t.Parallel()
	for _, mode := range []os.FileMode{0o600, 0o640} {
		file, fresh := sound(t), filepath.Join(t.TempDir(), "Fresh.fs")
		if err := os.Chmod(file, mode); err != nil {
			t.Fatal(err)
		}
		if status, out, errs := command(t, "fs", "recover", file, fresh); status != 0 {
			t.Fatalf("status %d\n%s%s", status, out, errs)
		}
		if info, err := os.Stat(fresh); err != nil || info.Mode().Perm() != mode {
			t.Errorf("the copy of a file with %v has %v, %v", mode, info.Mode().Perm(), err)
		}
	}
}
