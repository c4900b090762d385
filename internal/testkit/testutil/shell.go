package testutil

import (
	"os"
	"os/exec"
	"testing"
)

const systemDirs = ":/usr/bin:/bin"

// Path returns PATH, followed by the directories of the POSIX utilities, which it may lack.
func Path() string { return os.Getenv("PATH") + systemDirs }

// Script returns the text of a shell script that finds the POSIX utilities whatever PATH it inherits.
func Script(commands string) string {
	return "#!/bin/sh\nPATH=$PATH" + systemDirs + "\n" + commands
}

// Shell runs a command line, such as one from an error's hint, and ends the test if it fails.
func Shell(t testing.TB, command string) {
	t.Helper()
	if out, err := exec.CommandContext(t.Context(), "/bin/sh", "-c", Script(command)).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v: %s", command, err, out)
	}
}
