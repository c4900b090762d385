//go:build interop

package compat

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

const agreedKey = "/zeoraid/main/mirrors/@cluster/notes/configuration"

// TestAgreedConfiguration starts a cluster whose agreed configuration a release has stored. It has a
// fourth host and a write quorum of 3. The hosts' files have neither, so these must come from etcd.
func TestAgreedConfiguration(t *testing.T) {
	t.Parallel()
	if dir := recording(); dir != "" {
		makeAgreed(t, filepath.Join(dir, "agreed"))
	}
	for _, fixture := range released(t, "agreed") {
		t.Run(filepath.Base(filepath.Dir(fixture)), func(t *testing.T) {
			c := newCluster(t, build(t))
			testutil.Must(t, os.CopyFS(c.dir, os.DirFS(fixture)))
			c.readdress()
			before := agreedVersion(t, c.restoreKeys())
			c.start()
			c.awaitStatus(`^optimal: mirror main: 3 of 3 backends in sync.*standing by: \w+ \w+`)
			c.awaitAdmin("/metrics", `zeoraid_mirror_write_quorum{mirror="main"} 3`)
			c.awaitAdmin("/metrics", `kind="config-file"`)
			c.awaitAdmin("/status", `"four"`)
			if now := agreedVersion(t, c.keys()); now != before {
				t.Errorf("the start changed version %d of the agreed configuration to %d", before, now)
			}

			// The leader accepts a change only after it has had the current file.
			for _, quorum := range []string{"3", "2"} {
				c.configure(c.fourthHost(), "write-quorum "+quorum)
				c.must("reload")
			}
			c.awaitAdmin("/metrics", `zeoraid_mirror_write_quorum{mirror="main"} 2`)
			if now := agreedVersion(t, c.keys()); now <= before {
				t.Errorf("version %d of the agreed configuration follows version %d", now, before)
			}
		})
	}
}

// makeAgreed saves the state of a cluster after a reload that added a host, which never ran.
func makeAgreed(t *testing.T, to string) {
	t.Helper()
	c := newCluster(t, build(t))
	c.start()
	c.awaitStatus(`^optimal: .*standing by: \w+ \w+`)
	c.configure(c.fourthHost(), "write-quorum 3")
	c.must("reload")
	for _, host := range hostNames {
		eventually(t, "host "+host+" to save the agreed configuration", func() bool {
			seen, _ := os.ReadFile(filepath.Join(c.dir, host, "state/seen.json"))
			return strings.Contains(string(seen), `"four"`)
		})
	}
	c.save(to)
	addresses, err := json.MarshalIndent(c.address, "", "  ")
	testutil.Must(t, err)
	writeListing(t, filepath.Join(to, "addresses.json"), []string{string(addresses)})
}

func (c *testCluster) fourthHost() string {
	return "<host four>\naddress " + c.address["port four"] + "\n</host>\n"
}

// readdress replaces the addresses that the recorded cluster had with those of c.
func (c *testCluster) readdress() {
	var recorded map[string]string
	readJSON(c.t, filepath.Join(c.dir, "addresses.json"), &recorded)
	words := make(map[string]string) // the agreed configuration has the host and the port in separate fields
	for purpose, address := range recorded {
		oldHost, oldPort, _ := strings.Cut(address, ":")
		words[oldHost], words[oldPort], _ = strings.Cut(c.address[purpose], ":")
	}
	replace := func(word []byte) []byte { return []byte(cmp.Or(words[string(word)], string(word))) }
	read := func(path string) []byte {
		text, err := os.ReadFile(filepath.Join(c.dir, path))
		testutil.Must(c.t, err)
		return regexp.MustCompile(`[\w.]+`).ReplaceAllFunc(text, replace)
	}
	testutil.Must(c.t, os.WriteFile(filepath.Join(c.dir, "etcd.json"), read("etcd.json"), 0o600))
	for _, host := range hostNames {
		var seen struct{ Record json.RawMessage }
		var record bytes.Buffer
		testutil.Must(c.t, json.Unmarshal(read(host+"/state/seen.json"), &seen))
		testutil.Must(c.t, json.Compact(&record, seen.Record))
		text := fmt.Sprintf(`{"sha256": "%x", "record": %s}`, sha256.Sum256(record.Bytes()), &record)
		writeListing(c.t, filepath.Join(c.dir, host, "state/seen.json"), []string{text})
	}
}

// awaitAdmin waits until the leader's response to a GET request contains text.
func (c *testCluster) awaitAdmin(route, text string) {
	c.t.Helper()
	eventually(c.t, text+" in "+route, func() bool {
		_, answer := c.request("GET", c.address["admin "+c.leader()], route, "")
		return strings.Contains(answer, text)
	})
}

func agreedVersion(t *testing.T, keys map[string]etcdValue) int {
	t.Helper()
	var note struct{ Current struct{ Version int } }
	if err := json.Unmarshal([]byte(keys[agreedKey].Value), &note); err != nil || note.Current.Version == 0 {
		t.Fatalf("etcd has no agreed configuration (%v): %v", err, keys)
	}
	return note.Current.Version
}
