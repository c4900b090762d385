package main

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
)

func TestCheckNamesAHostWhoseLossWouldStopCommits(t *testing.T) {
	t.Parallel()
	const tooFew = "mirror 1 needs 2 backends, but has only 1 without host one"
	for _, c := range []struct {
		backends              string // their hosts, with an optional role
		mirrorKeys, keysOfOne string
		want                  string
		strict                int
	}{
		{backends: "one two"},
		{backends: "one two three"},
		{backends: "one one/async two"},
		{backends: "one one two two three"},
		{backends: "one one two", mirrorKeys: "write-quorum 1"},
		{backends: "one one two", want: "warning: " + tooFew, strict: exitRecovering},
		{backends: "one one two three", want: "warning: mirror 1 needs 3 backends, but has only 2 without host one", strict: exitRecovering},
		{backends: "one one two", mirrorKeys: "write-quorum 2", want: "note: " + tooFew},
		{backends: "one two", mirrorKeys: "start-quorum 2", want: "note: " + tooFew},
		{backends: "one one two/async", want: "note: only host one has a full backend of mirror 1"},
		{backends: "one two", keysOfOne: "never-lead true", want: "note: only host two may lead"},
	} {
		dir := t.TempDir()
		text := "<zeo>\naddress 127.0.0.1:8100\n</zeo>\n<cluster>\netcd http://127.0.0.1:2379\n" +
			"<host one>\naddress 127.0.0.1:8201\n" + c.keysOfOne + "\n</host>\n<host two>\naddress 127.0.0.1:8202\n</host>\n" +
			"<host three>\naddress 127.0.0.1:8203\nnever-lead true\n</host>\n</cluster>\n" +
			"<raidstorage 1>\nstate-dir " + dir + "/state\n" + c.mirrorKeys + "\n"
		for i, backend := range strings.Fields(c.backends) {
			host, role, hasRole := strings.Cut(backend, "/")
			if !hasRole {
				role = "full"
			}
			text += fmt.Sprintf("<mappingstorage b%d>\nhost %s\nrole %s\n</mappingstorage>\n", i, host, role)
		}
		path := filepath.Join(dir, "zeo.conf")
		writeText(t, path, text+"</raidstorage>\n")
		status, out, _ := runCommand(t, "check", "-strict", "-host", "two", "-config", path)
		if status != c.strict || !strings.Contains(out, c.want) || strings.Contains(out, "commits stop") != (c.want != "") {
			t.Errorf("%+v: exit status %d:\n%s", c, status, out)
		}
	}
}
