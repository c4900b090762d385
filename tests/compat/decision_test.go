//go:build interop

package compat

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storagetest"
)

const (
	barrierKey = "/zeoraid/main/mirrors/main/notes/barrier"
	// restoreSource appears in the command of the recorded restore.
	restoreSource = "earlier.fs"
)

// TestClusterDecision starts a cluster that was killed while host one of a release replaced its backend for a
// restore. The barrier is in etcd, and the decision in the state directory of that host.
func TestClusterDecision(t *testing.T) {
	t.Parallel()
	if dir := recording(); dir != "" {
		t.Run("record", func(t *testing.T) { makeDecision(t, filepath.Join(dir, "decision")) })
	}
	for _, fixture := range released(t, "decision") {
		t.Run(filepath.Base(filepath.Dir(fixture)), func(t *testing.T) {
			c := newCluster(t, build(t))
			testutil.Must(t, os.CopyFS(c.dir, os.DirFS(fixture)))
			c.restoreKeys()
			c.sites = "<site intranet>\ndatabase main main\n</site>"
			c.configure("", "")

			// Without the barrier, these two would serve what the restore discards. Only a host that it has
			// stopped shows the command with its own name.
			c.startHosts("two", "three")
			eventually(t, "the command in the barrier to appear in a status", func() bool {
				_, two := c.request("GET", c.address["admin two"], "/status", "")
				_, three := c.request("GET", c.address["admin three"], "/status", "")
				return regexp.MustCompile(`-host (two|three) -from \S+` + restoreSource).MatchString(two + three)
			})

			c.startHosts("one")
			c.awaitStatus(`^optimal: mirror main: 3 of 3 backends in sync; led by one .*standing by: \w+ \w+`)
			kept := listing(t, filepath.Join(fixture, "kept.txt"))
			checkHistory(t, contents(t, c.connect()), kept, listing(t, filepath.Join(fixture, "discarded.txt")))
			keep(t, "questions", c.questions())
			keep(t, "announcement", c.announcement())
		})
	}
}

// makeDecision saves the state of a cluster whose restore from a file has failed half way.
func makeDecision(t *testing.T, to string) {
	t.Helper()
	c := newCluster(t, build(t))
	c.start()
	c.awaitStatus(`^optimal: .*standing by: \w+ \w+`)
	s, one := c.connect(), filepath.Join(c.dir, "one")
	storagetest.Commit(t, s, map[raidstorage.OID]string{0: storagetest.Pickled("kept")})
	kept := contents(t, s)
	runIn(t, one, 0, "copy", "zeo://"+c.address["zeo one"]+"?storage=main", restoreSource)
	storagetest.Commit(t, s, map[raidstorage.OID]string{0: storagetest.Pickled("discarded")})
	discarded := gone(contents(t, s), kept)
	testutil.Must(t, s.Close())
	for _, host := range c.hosts {
		testutil.Must(t, host.Process.Signal(syscall.SIGTERM))
	}
	for _, host := range c.hosts {
		_ = host.Wait() // other tests check how a host stops
	}
	c.hosts = nil

	conf := filepath.Join(one, filepath.Base(ownConf))
	testutil.Must(t, os.Symlink(filepath.Join(c.confDir, "one"), conf))
	runIn(t, one, 0, "restore", "-config", ownConf, "-host", "one", "-from", ownDir+"/"+restoreSource, "-yes")
	testutil.Must(t, os.Remove(conf))
	putBack := breakStagedBlobs(t, one+"/blobs")
	c.start()
	eventually(t, "the installation to fail", func() bool {
		var decision struct{ Problem string }
		readJSON(t, one+"/state/decision.json", &decision)
		return decision.Problem != "" && strings.Contains(c.keys()[barrierKey].Value, restoreSource)
	})
	c.freeze()
	putBack()
	c.save(to)
	writeListing(t, filepath.Join(to, "kept.txt"), kept)
	writeListing(t, filepath.Join(to, "discarded.txt"), discarded)
}

// questions sends the questions of other hosts and of "zeoraid restore" to host one, the leader, and lists the answers.
func (c *testCluster) questions() (lines []string) {
	t := c.t
	volatile := regexp.MustCompile(`\b(address|run|reason|mirror|in_sync|first|last|end|count|at_least|horizons\.main\.a|shortage|identity\.[\w.\[\]]+) = .*`)
	stamped := regexp.MustCompile(`^(identity\.stamps|identity\.machine\.boot)`) // these depend on the machine
	list := func(what string, answer any) {
		for _, field := range slices.DeleteFunc(jsonFields("", answer), stamped.MatchString) {
			lines = append(lines, what+": "+volatile.ReplaceAllString(field, "$1 is set"))
		}
	}
	ask := func(host, question string) (answer map[string]any) {
		text, conn, err := remote.Ask(t.Context(), c.address["port "+host], nil, question)
		testutil.Must(t, err)
		testutil.Must(t, conn.Close())
		testutil.Must(t, json.Unmarshal([]byte(text), &answer))
		return answer
	}
	two, err := json.Marshal(ask("two", `{"kind": "process"}`)["from"])
	testutil.Must(t, err)
	senders := map[string]string{
		"a member":         string(two),
		"a copy":           fmt.Sprintf(`{"host": "two", "address": %q, "run": "another"}`, c.address["port two"]),
		"an unlisted host": fmt.Sprintf(`{"host": "four", "address": %q, "run": "another"}`, c.address["port four"]),
	}
	for sender, from := range senders {
		for _, kind := range []string{"process", "standing", "gateway", "admin", "backends"} {
			list(kind+" from "+sender, ask("one", fmt.Sprintf(`{"kind": %q, "from": %s}`, kind, from)))
		}
	}
	const referrer = `{"mirror": "main", "storage": "files", "entry": {"held": 1}}`
	for sender, from := range senders {
		list("referrer from "+sender, ask("one", fmt.Sprintf(`{"kind": "referrer", "from": %s, "referrer": %s}`, from, referrer)))
	}
	list("an outdated bid", ask("one", fmt.Sprintf(`{"kind": "standing", "from": %s, "bid": {"id": "12ab", "through": 1}}`, two)))

	text, conn, err := remote.Ask(t.Context(), c.address["port one"], nil, "survey")
	testutil.Must(t, err)
	defer conn.Close()
	testutil.Must(t, conn.SetDeadline(time.Now().Add(time.Minute)))
	lines = append(lines, "survey: "+text)
	answers := json.NewDecoder(conn)
	for _, request := range []string{`{}`, `{"main": 1}`, `{"main": {"a": {"kept": 1, "log": 1000000000000000000, "blobs": [[1, 2, 3]]}}}`} {
		_, err := fmt.Fprintln(conn, request)
		testutil.Must(t, err)
		var answer any
		testutil.Must(t, answers.Decode(&answer))
		list("survey "+request, answer)
	}
	return lines
}

// announcement lists the fields with which host one announces its configuration and the results of its checks.
func (c *testCluster) announcement() (lines []string) {
	var host map[string]any
	eventually(c.t, "the checks of host one", func() bool {
		return json.Unmarshal([]byte(c.keys()["/zeoraid/main/hosts/one"].Value), &host) == nil && host["checks"] != nil
	})
	for _, field := range []string{"config", "sorted_config", "checks"} {
		lines = append(lines, fmt.Sprintf("%s is a %T", field, host[field]))
	}
	var checks struct{ Sites string } // hosts compare this digest
	testutil.Must(c.t, json.Unmarshal([]byte(fmt.Sprint(host["checks"])), &checks))
	return append(lines, "checks.sites = "+checks.Sites)
}
