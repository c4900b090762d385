//go:build long

package main

import (
	"fmt"
	"strings"
	"testing"
)

// The operator takes a tid from the live database, and gives it to a copy that is out of date.
func TestCommandsReportASourceThatEndsTooEarly(t *testing.T) {
	t.Parallel()
	d := t.TempDir()
	siteWithDeletedFolder(t, d+"/a.fs", d+"/a")
	backup := emptyArchive(t, d+"/archive", nil)
	server, _ := startServer(t, serveArgs(t.TempDir())...)
	for _, dest := range []string{backup, server.zeo} {
		runExpecting(t, 0, "", "copy", "-blob-dir", d+"/a", d+"/a.fs", dest)
	}
	end, n := "it ends at "+minuteTID(50).String(), 0
	for _, source := range []string{d + "/a.fs -blob-dir " + d + "/a", server.zeo, backup} {
		copyCommand := "copy " + source + " NEW.fs -dest-blob-dir NEW -at"
		commands := []string{
			copyCommand, "log " + source + " -until", "log " + source + " -since", "usage " + source + " -since",
			"export " + source + " -oid 3 -o NEW.zexp -before", "undelete " + source + " -oid 1 -dest " + server.zeo + " -before",
			"show " + source + " -before",
		}
		if source == backup {
			commands = append(commands, "restore "+source+" NEW.fs -blob-dir NEW -at")
		}
		args := func(command, at string) []string {
			n++
			return append(strings.Fields(strings.ReplaceAll(command, "NEW", fmt.Sprint(d, "/new", n))), at)
		}
		for _, command := range commands {
			wantRefusal(t, d, end, args(command, minuteTID(55).String())...)
			if _, _, errs := runCommand(t, args(command, "2025-03-31T10:55Z")...); strings.Count(errs, "warning: ") != 1 || !strings.Contains(errs, end) {
				t.Errorf("%s with a later time does not warn once:\n%s", command, errs)
			}
			for _, at := range []string{"2025-03-31T10:45Z", minuteTID(42).String(), minuteTID(50).String()} {
				if _, _, errs := runCommand(t, args(command, at)...); strings.Contains(errs, "warning") || strings.Contains(errs, end) {
					t.Errorf("%s %s:\n%s", command, at, errs)
				}
			}
		}
		wantRefusal(t, d, end, args("log "+source, minuteTID(55).String())...)
		runExpecting(t, 0, "has no transaction "+minuteTID(45).String(), args(copyCommand, minuteTID(45).String())...)
		// The hint offers this tid.
		runExpecting(t, 0, "exported", args("export "+source+" -oid 3 -o NEW.zexp -before", (minuteTID(50)+1).String())...)
	}
}
