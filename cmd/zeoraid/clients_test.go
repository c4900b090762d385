package main

import (
	"bytes"
	"encoding/json"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/storage"
)

func TestClientsConflictsAndDisconnect(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	token, conf := filepath.Join(dir, "token"), filepath.Join(dir, "zeo.conf")
	for path, text := range map[string]string{
		token: "correct-horse-battery-staple\n",
		conf: "<zeo>\naddress 127.0.0.1:0\n</zeo>\n<admin>\naddress 127.0.0.1:0\ntoken-file " + token + "\n</admin>\n" +
			"<raidstorage 1>\n<mappingstorage a/>\n<mappingstorage b/>\n</raidstorage>\n",
	} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	s, _ := startServer(t, "serve", "-config", conf)
	expect := func(status int, pattern string, args ...string) string {
		t.Helper()
		got, stdout, stderr := runContext(t.Context(), append(args, "-admin", s.admin)...)
		if got != status || !regexp.MustCompile(pattern).MatchString(stdout+stderr) || strings.Contains(stdout, "\x1b") {
			t.Fatalf("%v: status %d, want %d and %s:\n%s%s", args, got, status, pattern, stdout, stderr)
		}
		return stdout
	}
	expect(exitClean, "no client is connected", "clients", "-token-file", token)

	writer := client(t, s.zeo)
	serials := make(map[storage.OID]storage.TID) // an object that is not listed is written as if it were new
	write := func(oid storage.OID, description string) error {
		txn, err := writer.Begin(t.Context(), storage.Meta{Description: []byte(description)})
		if err != nil {
			return err
		}
		defer txn.Abort(t.Context())
		if err = txn.Store(t.Context(), oid, serials[oid], []byte("cshop\nCounter\n.}U\x06visitsC\x08\x00\x00\x00\x00\x00\x00\x00\x2bQs.")); err == nil {
			_, err = txn.Vote(t.Context())
		}
		if err == nil {
			_, err = txn.Finish(t.Context())
		}
		return err
	}
	if err := write(0x2a, "/first"); err != nil || write(0x2a, "/second\x1b[2J\nforged") == nil {
		t.Fatalf("no conflict (%v)", err)
	}
	// The server counts the conflict when the client's abort arrives, which precedes the next vote.
	if err := write(0x3b, "/third"); err != nil {
		t.Fatal(err)
	}
	expect(exitClean, `(?s)2 commits and 1 conflict.*1 transaction failed.*RESOLVED +LAST\n0x2a +shop.Counter +1 +0 +0 +0 .*`+
		`0x2a shop.Counter\n +reason +the .*failed +/second\\x1b\[2J forged.*against +/first`, "conflicts", "-token-file", token)
	expect(exitUnknown, "limit must be 1 to 500", "conflicts", "-token-file", token, "-n", "501")
	expect(exitUnknown, `unknown mirror "2" \(available: 1\)`, "conflicts", "-token-file", token, "-mirror", "2")

	voteWithoutFinish(t, s.zeo)
	var list admin.Clients
	if err := json.Unmarshal([]byte(expect(exitClean, "", "clients", "-json", "-token-file", token)), &list); err != nil || len(list.Clients) != 2 {
		t.Fatalf("%+v, %v", list, err)
	}
	hung := list.Clients[0].ID
	expect(exitClean, `^ID +ADDRESS .*PROTOCOL\n`+hung+` +127.0.0.1:\d+ .* voted \d+ s `, "clients", "-token-file", token)
	if _, out, _ := runContext(t.Context(), "completion", "candidates", "disconnect", "-admin", s.admin, "-token-file", token, ""); !strings.HasPrefix(out, hung+"\t") {
		t.Errorf("completion offers %q", out)
	}

	expect(exitUnknown, "requires a token\nhint: .*-token-file", "clients")
	expect(exitUnknown, `"kind":"forbidden"`, "conflicts", "-json")
	expect(exitFindings, "requires a token", "disconnect", hung)
	expect(exitClean, "client "+hung+" .* was disconnected", "disconnect", hung, "-token-file", token)
	expect(exitUnknown, "no client with the id", "disconnect", hung, "-token-file", token)
	if err := write(0x2b, "/third"); err != nil {
		t.Errorf("commit after the disconnect: %v", err)
	}

	root, err := writer.LoadBefore(t.Context(), 0, storage.MaxTID)
	if serials[0] = root.Serial; err != nil || write(0x2b, "/fourth") == nil || write(0, "/root") != nil {
		t.Fatalf("no conflict, or no root (%v)", err)
	}
	out := "still searching"
	for strings.Contains(out, "still searching") { // each request waits for the search
		out = expect(exitClean, "", "conflicts", "-token-file", token)
	}
	if !strings.Contains(out, "\n0x2b visits\n") {
		t.Errorf("the path is missing:\n%s", out)
	}
}

func TestATableFitsTheTerminal(t *testing.T) {
	t.Parallel()
	tab := newTable(column{title: "CLASS", cutStart: true}, column{title: "N", right: true}, column{title: "NOTE", optional: true})
	tab.add("a.long.module.path.Class", 5, "x\ty")
	tab.add("Short", 123, "")
	for width, want := range map[int]string{
		0:  "CLASS                       N  NOTE\na.long.module.path.Class    5  x y\nShort                     123\n",
		27: "CLASS               N  NOTE\n...le.path.Class    5  x y\nShort             123\n",
		26: "CLASS                    N\n....module.path.Class    5\nShort                  123\n",
		20: "a.long.module.path.Class\n  n     5\n  note  x y\n\nShort\n  n     123\n",
	} {
		var out bytes.Buffer
		if tab.print(&out, width); out.String() != want {
			t.Errorf("width %d:\n%s\nwant:\n%s", width, &out, want)
		}
	}
}

func TestDetailsIgnoresRemovedBackendsThatAHostStillReaches(t *testing.T) {
	t.Parallel()
	host := admin.ClusterHost{Reaches: []string{"main/one", "main/removed", "main/two"}}
	mirrors := []admin.Mirror{{Name: "main", Backends: []admin.Backend{{Name: "one"}, {Name: "two"}}}}
	if got := describeReach(host, mirrors) + ", " + describeReach(host, nil); got != "2 of 2 backends, 3 backends" {
		t.Error(got)
	}
}
