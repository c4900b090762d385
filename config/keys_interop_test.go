//go:build interop

package config_test

import (
	"fmt"
	"maps"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/config"
)

// refusedKeys are all that ZEO's schema knows and no file of ours may have, with a word of
// what we say. A "*" stands for every key of a section.
var refusedKeys = map[string]string{
	"filestorage create":        "would delete the database",
	"filestorage quota":         "are not supported",
	"fullstorage *":             "are obsolete", // ZODB cannot open it either
	"minimalstorage *":          "are obsolete",
	"ssl password-function":     "store the key without a password",
	"email-notifier *":          "is not supported",
	"http-logger *":             "is not supported",
	"win32-eventlog *":          "is not supported",
	"zeoclient shared-blob-dir": "blob-dir is missing", // alone
}

// Every key of ZEO's schema is taken, or refused with a reason that this list has.
func TestEveryKeyOfZEOIsKnown(t *testing.T) {
	t.Parallel()
	out, err := exec.CommandContext(t.Context(), python(t), filepath.Join("testdata", "zeokeys.py")).Output()
	if err != nil {
		t.Fatal(err)
	}
	// What each section needs, and what is around it.
	needs := map[string]string{
		"zeo": "address 1", "filestorage": "path Data.fs", "zeoclient": "server 1", "fullstorage": "envdir x",
		"minimalstorage": "envdir x", "blobstorage": "blob-dir b", "runner": "program x", "logfile": "path x",
		"email-notifier": "from a\nto b", "logger": "name x",
	}
	around := map[string]string{
		"zeo": "%s<mappingstorage/>", "runner": "<zeo>\naddress 1\n</zeo>\n<mappingstorage/>\n%s",
		"eventlog": "<zeo>\naddress 1\n</zeo>\n<mappingstorage/>\n%s",
		"logger":   "<zeo>\naddress 1\n</zeo>\n<mappingstorage/>\n<runner>\nprogram x\n%s</runner>",
	}
	for _, handler := range []string{"logfile", "syslog", "http-logger", "email-notifier", "win32-eventlog"} {
		around[handler] = "<zeo>\naddress 1\n</zeo>\n<mappingstorage/>\n<eventlog>\n%s</eventlog>"
	}
	var paths, keys []string
	for line := range strings.Lines(string(out)) {
		typ, rest, _ := strings.Cut(strings.TrimSpace(line), " ")
		key, value, _ := strings.Cut(rest, " ")
		if typ == "ssl" && key != "password-function" {
			continue // tls_test.go has certificates
		}
		var body string
		for need := range strings.Lines(needs[typ]) {
			if !strings.HasPrefix(need, key+" ") {
				body += strings.TrimSpace(need) + "\n"
			}
		}
		body += key + " " + value + "\n"
		if typ == "blobstorage" {
			body += "<mappingstorage/>\n"
		}
		text := around[typ]
		if text == "" {
			text = "<zeo>\naddress 2\n</zeo>\n%s" // the clients' server has 1
		}
		if typ == "ssl" {
			text = "<zeo>\naddress 1\n%s</zeo>\n<mappingstorage/>"
		}
		text = fmt.Sprintf(text, fmt.Sprintf("<%s>\n%s</%[1]s>\n", typ, body))
		paths, keys = append(paths, write(t, map[string]string{"zeo.conf": text + "\n"})), append(keys, typ+" "+key)
	}
	all, reasons := zeoLoad(t, paths, nil)
	refused := make(map[string]bool)
	for i, key := range keys {
		_, err := config.Load(paths[i], env(nil))
		typ, _, _ := strings.Cut(key, " ")
		for _, k := range []string{key, typ + " *"} {
			if why, listed := refusedKeys[k]; listed {
				refused[k] = true
				if err == nil || !strings.Contains(err.Error(), why) {
					t.Errorf("%s: %v, want a fault with %q", key, err, why)
				}
				err = nil
			}
		}
		if err != nil && all[i] != nil {
			t.Errorf("%s: ZEO takes it, ours says %v", key, err)
		}
		if err != nil && strings.Contains(err.Error(), "unknown") {
			t.Errorf("%s: %v\n%s", key, err, grep(reasons, paths[i]))
		}
	}
	if len(keys) < 100 {
		t.Errorf("only %d keys were tried", len(keys))
	}
	for _, k := range slices.Sorted(maps.Keys(refusedKeys)) {
		if !refused[k] {
			t.Errorf("%s is listed, and was not tried", k)
		}
	}
}

func TestZEOTakesWhatWeAccept(t *testing.T) {
	t.Parallel()
	var names, paths []string
	for name, c := range acceptedCases() {
		server := c.server
		if !strings.HasPrefix(server, "address ") { // ZEO takes one only
			server += "\naddress 1"
		}
		text := "<zeo>\n" + server + "\n</zeo>\n" + strings.ReplaceAll(c.more, "DIR", t.TempDir()) + "\n"
		names, paths = append(names, name), append(paths, write(t, map[string]string{"zeo.conf": text}))
	}
	all, reasons := zeoLoad(t, paths, nil)
	for i, name := range names {
		if all[i] == nil {
			t.Errorf("%s: ZEO refuses it: %s", name, grep(reasons, paths[i]))
		}
	}
}
