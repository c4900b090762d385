package main

import (
	"bytes"
	"context"
	"flag"
	"io"
	"os"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// TestMain makes the test binary the zeoraid command when it is started with a subcommand. Tests
// that need a process, and hosts that start a watchdog, use that instead of linking another binary.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && !strings.HasPrefix(os.Args[1], "-") {
		main()
	}
	// Most tests here wait for leases and timers, so more of them can run than there are cores.
	// An explicit -parallel overrides this.
	if err := flag.Set("test.parallel", "12"); err != nil {
		panic(err)
	}
	if err := os.Setenv(configEnvVar, ""); err != nil { // ignore a package on this machine
		panic(err)
	}
	testutil.RunWithLeakCheck(m)
}

// run runs zeoraid in this process.
func run(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	return newEnv(stdout, stderr).execute(ctx, args)
}

// runCommand is like run, and returns the output.
func runCommand(t testing.TB, args ...string) (status int, stdout, stderr string) {
	t.Helper()
	var out, err bytes.Buffer
	status = run(t.Context(), args, &out, &err)
	return status, out.String(), err.String()
}

// want checks a command's result. In the expected texts, FILE stands for file.
func want(t *testing.T, status int, stdout, stderr, file string, wantStatus int, wantOut, wantErr string) {
	t.Helper()
	stdout, stderr = strings.ReplaceAll(stdout, file, "FILE"), strings.ReplaceAll(stderr, file, "FILE")
	if status != wantStatus || stdout != wantOut || stderr != wantErr {
		t.Errorf("status %d\n%s%s\nwant %d\n%s%s", status, stdout, stderr, wantStatus, wantOut, wantErr)
	}
}

func TestWrongUsage(t *testing.T) {
	t.Parallel()
	for _, args := range [][]string{
		{}, {"f"}, {"fs"}, {"fs", "chekc", "x"}, {"fs", "check"}, {"fs", "check", "-no"}, {"fs", "dump"},
		{"fs", "recover", "one"}, {"fs", "recover", "one", "two", "three"},
	} {
		if status, out, err := runCommand(t, args...); status != 3 || out != "" || !strings.Contains(err, "usage: zeoraid") {
			t.Errorf("%v: status %d\n%s%s", args, status, out, err)
		}
	}
	for _, args := range [][]string{{"-h"}, {"fs", "help"}, {"fs", "check", "-h"}, {"fs", "dump", "--help"}, {"fs", "recover", "-help"},
		{"help"}, {"help", "-h"}, {"help", "help"}, {"help", "serve"}, {"help", "fs", "dump"}, {"fs", "help", "dump"}} {
		if status, out, err := runCommand(t, args...); status != 0 || err != "" || !strings.Contains(out, "usage: zeoraid") {
			t.Errorf("%v: status %d\n%s%s", args, status, out, err)
		}
	}
}

// The first line explains the mistake, and little follows it.
func TestUsageErrorsExplainTheMistake(t *testing.T) {
	t.Parallel()
	for args, want := range map[string]string{
		"recover": "zeoraid recover: NAME is missing", "fs recover a": "zeoraid fs recover: FRESH is missing", "fs dump": "zeoraid fs dump: FILE is missing",
		"status main": `zeoraid status: unexpected argument "main"`, "recover a -wait b": `zeoraid recover: unexpected argument "b"`,
		"pack -day 3": "zeoraid pack: flag provided but not defined: -day; did you mean -days?",
		"statsu":      `zeoraid: unknown command "statsu"; did you mean status?`, "xyzzy": `zeoraid: unknown command "xyzzy"`,
	} {
		status, _, err := runCommand(t, strings.Fields(args)...)
		if first, _, _ := strings.Cut(err, "\n"); status != 3 || first != want || strings.Count(err, "\n") > 15 {
			t.Errorf("%s: status %d\n%s", args, status, err)
		}
	}
}
