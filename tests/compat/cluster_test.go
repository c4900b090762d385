//go:build interop

package compat

import (
	"bytes"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
)

var hostNames = []string{"one", "two", "three"}

// TestClusterState starts a cluster from the etcd keys and host directories that a release
// left when all its hosts were killed. It also covers the commands, routes and metrics that
// exist only in a cluster.
func TestClusterState(t *testing.T) {
	t.Parallel()
	path := build(t)
	if dir := recording(); dir != "" {
		makeCluster(t, path, filepath.Join(dir, "cluster"))
	}
	for _, fixture := range released(t, "cluster") {
		t.Run(filepath.Base(filepath.Dir(fixture)), func(t *testing.T) {
			c := newCluster(t, path)
			if err := os.CopyFS(c.dir, os.DirFS(fixture)); err != nil {
				t.Fatal(err)
			}
			before := c.restoreKeys()
			c.start()
			c.awaitStatus(`^degraded: mirror main: 2 of 3 backends in sync, c disabled.*; led by \w+ for .* \(term \d+\), standing by: \w+ \w+ \| 'main_in_sync'=2;;;0;3`)
			s := c.connect()
			same(t, "the cluster", contents(t, s), listing(t, filepath.Join(fixture, "contents.txt")))

			term := c.checkContinues(s, before)
			c.must("recover", "c", "-wait")
			c.must("verify", "-blobs")
			c.awaitStatus(`^optimal: mirror main: 3 of 3 backends in sync; `)
			all := contents(t, s)

			// Hosts of different versions find each other by these keys.
			eventually(t, "all released etcd keys", func() bool {
				now := c.keys()
				for key, old := range before {
					if v, ok := now[key]; !ok || v.Leased != old.Leased {
						return false
					}
				}
				return true
			})
			next := hostNames[(slices.Index(hostNames, c.leader())+1)%len(hostNames)]
			c.must("switchover", next)
			c.awaitStatus(`^optimal: .* led by ` + next)
			same(t, "the next leader", contents(t, c.connect()), all)
			for _, host := range hostNames {
				eventually(t, "host "+host+" to record the term", func() bool {
					var seen struct{ Record struct{ Term int } }
					readJSON(t, filepath.Join(c.dir, host, "state/seen.json"), &seen)
					return seen.Record.Term > term
				})
			}
			c.checkAdminAPI(next)
		})
	}
}

// checkContinues checks that the term, oids and tids continue above those that a release reserved in the
// keys before. It commits to s, and returns the term.
func (c *testCluster) checkContinues(s *zeoclient.Storage, before map[string]etcdValue) int {
	t := c.t
	t.Helper()
	term, _ := strconv.Atoi(c.keys()["/zeoraid/main/term"].Value)
	if old, err := strconv.Atoi(before["/zeoraid/main/term"].Value); err != nil || term <= old {
		t.Errorf("term %d follows term %d (%v)", term, old, err)
	}
	var marks raidstorage.Marks
	if err := json.Unmarshal([]byte(before["/zeoraid/main/mirrors/main/marks"].Value), &marks); err != nil || marks.OID == 0 {
		t.Fatalf("marks %+v, %v", marks, err)
	}
	if oids, err := s.NewOIDs(t.Context(), 1); err != nil || oids[0] <= marks.OID {
		t.Errorf("new oids %v, %v; reserved up to %v", oids, err, marks.OID)
	}
	if tid := storagetest.Commit(t, s, map[raidstorage.OID]string{100: storagetest.Pickled("new")}); tid <= marks.TID {
		t.Errorf("new tid %v; reserved up to %v", tid, marks.TID)
	}
	return term
}

// checkAdminAPI checks the routes and metrics that load balancers and monitoring use.
func (c *testCluster) checkAdminAPI(leader string) {
	t := c.t
	for _, host := range hostNames {
		ready := map[bool]int{true: http.StatusOK, false: http.StatusServiceUnavailable}[host == leader]
		for route, want := range map[string]int{"/healthz": http.StatusOK, "/readyz": ready} {
			if got, body := c.request("GET", c.address["admin "+host], route, ""); got != want {
				t.Errorf("GET %s on host %s: status %d, want %d: %s", route, host, got, want, body)
			}
		}
		eventually(t, "host "+host+" to serve clients", func() bool {
			status, _ := c.request("GET", c.address["admin "+host], "/servingz", "")
			return status == http.StatusOK
		})
		if host != leader {
			_, text := c.request("GET", c.address["admin "+host], "/metrics", "")
			keep(t, "standby-metrics", metrics(t, text))
		}
	}
	admin := c.address["admin "+leader]
	for route, want := range map[string]int{"/lead": http.StatusOK, "/lead/here": http.StatusConflict} {
		if got, body := c.request("POST", admin, route, `{"host": "`+leader+`"}`); got != want {
			t.Errorf("POST %s: status %d, want %d: %s", route, got, want, body)
		}
	}
	var text string
	eventually(t, "the disks to be measured", func() bool {
		_, text = c.request("GET", admin, "/metrics", "")
		return strings.Contains(text, "zeoraid_backend_disk_bytes") && strings.Contains(text, "zeoraid_backend_size_bytes")
	})
	keep(t, "cluster-metrics", slices.DeleteFunc(metrics(t, text), func(line string) bool {
		// TestMetrics covers the other metrics, some of which are transient.
		return regexp.MustCompile(`^zeoraid_(mirror|zeo|recovery|backend)_`).MatchString(line) &&
			!regexp.MustCompile(`^zeoraid_backend_(size_bytes|free_bytes|disk_bytes|low_room) `).MatchString(line)
	}))
}

// makeCluster saves the state of a cluster that had a change of leader and was then killed.
func makeCluster(t *testing.T, path, to string) {
	t.Helper()
	c := newCluster(t, path)
	c.start()
	c.awaitStatus(`^optimal: .*standing by: \w+ \w+`)
	lines := c.fill()
	c.save(to)
	writeListing(t, filepath.Join(to, "contents.txt"), lines)
}

// fill changes the leader, writes the test data, which backend c misses in part, and returns the contents.
func (c *testCluster) fill() []string {
	t := c.t
	t.Helper()
	c.must("switchover", map[bool]string{true: "two", false: "one"}[c.leader() == "one"])
	c.awaitStatus(`^optimal: .*standing by: \w+ \w+`)
	s := c.connect()
	if _, err := s.NewOIDs(t.Context(), 1); err != nil {
		t.Fatal(err)
	}
	fill(t, s, func() { c.must("disable", "c") })
	lines := contents(t, s)
	eventually(t, "the note of acknowledged commits", func() bool { return c.keys()["/zeoraid/main/mirrors/main/acknowledged"].Value != "" })
	return lines
}

// freeze stops all hosts at once, so that none takes over.
func (c *testCluster) freeze() {
	for _, host := range c.hosts {
		_ = syscall.Kill(-host.Process.Pid, syscall.SIGSTOP)
	}
}

// save stops the hosts, and copies their directories and the keys of etcd.
func (c *testCluster) save(to string) {
	t := c.t
	c.freeze()
	keys, err := json.MarshalIndent(c.keys(), "", "  ")
	if err != nil {
		t.Fatal(err)
	}
	saveMirrors(t, to, c.dir)
	writeListing(t, filepath.Join(to, "etcd.json"), []string{string(keys)})
}

// restoreKeys stores the keys that save wrote, which have been copied to c.dir, and returns them.
func (c *testCluster) restoreKeys() (keys map[string]etcdValue) {
	readJSON(c.t, filepath.Join(c.dir, "etcd.json"), &keys)
	for key, v := range keys {
		if !v.Leased { // the others expire with their hosts
			c.etcd("kv/put", map[string][]byte{"key": []byte(key), "value": []byte(c.atOwnAddress(v.Value))}, new(any))
		}
	}
	return keys
}

// atOwnAddress replaces the cluster port in a value that describes a host with the one that it has in c.
// An upgrade keeps the addresses. Hosts at other addresses count as a copy, and lead only if forced.
func (c *testCluster) atOwnAddress(value string) string {
	var host struct{ Name string }
	if json.Unmarshal([]byte(value), &host) != nil || host.Name == "" {
		return value
	}
	return regexp.MustCompile(`"address [\d.:]+"`).ReplaceAllLiteralString(value, `"address `+c.address["port "+host.Name]+`"`)
}

// testCluster is three zeoraid processes and their etcd.
type testCluster struct {
	t       *testing.T
	path    string            // the zeoraid binary
	dir     string            // has a directory for each host
	address map[string]string // by purpose, such as "etcd" or "admin one"
	hosts   []*exec.Cmd
	confDir string // has the configuration file of each host

	zeoKeys, clusterKeys string
	sites                string      // the <site> sections
	clientTLS, etcdTLS   *tls.Config // nil without a secret
}

// portsTried counts the ports that have been given out or found in use.
var portsTried atomic.Int32

// newCluster starts an empty etcd.
func newCluster(t *testing.T, path string) *testCluster {
	t.Helper()
	c := &testCluster{t: t, path: path, dir: t.TempDir(), confDir: t.TempDir(), address: make(map[string]string)}
	purposes := []string{"etcd", "peer", "port four"}
	for _, host := range hostNames {
		purposes = append(purposes, "port "+host, "zeo "+host, "admin "+host)
	}
	// A loopback address of this process's own, with ports below the ephemeral range.
	pid := os.Getpid()
	for len(purposes) > 0 {
		port := 20000 + portsTried.Add(1)
		if port >= 30000 {
			t.Fatal("no free port")
		}
		address := fmt.Sprintf("127.%d.%d.%d:%d", 1+pid>>16&0x7f, pid>>8&0xff, pid&0xff, port)
		if l, err := net.Listen("tcp", address); err == nil {
			l.Close()
			c.address[purposes[0]], purposes = address, purposes[1:]
		}
	}
	etcd := os.Getenv("RAIDSTORAGE_ETCD")
	if etcd == "" {
		t.Fatal("RAIDSTORAGE_ETCD is not set: it is the path of etcd, which .ci/etcd prints")
	}
	client, peer := "http://"+c.address["etcd"], "http://"+c.address["peer"]
	c.clusterKeys = "etcd " + client + "\nlease 20s"
	c.spawn(t.TempDir(), etcd, "--name", "n", "--listen-client-urls", client, "--advertise-client-urls", client,
		"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--initial-cluster", "n="+peer)
	eventually(t, "etcd", func() bool {
		status, _ := c.request("GET", c.address["etcd"], "/health", "")
		return status == http.StatusOK
	})
	return c
}

// spawn runs a program in dir until the test ends.
func (c *testCluster) spawn(dir, program string, args ...string) *exec.Cmd {
	var log bytes.Buffer
	cmd := exec.Command(program, args...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = dir, &log, &log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // it may have exited
		_ = cmd.Wait()
		if c.t.Failed() {
			c.t.Logf("%v:\n%s", cmd.Args, &log)
		}
	})
	return cmd
}

// start starts the hosts.
func (c *testCluster) start() {
	c.configure("", "")
	c.startHosts(hostNames...)
}

// startHosts starts some hosts with the files that configure has written.
func (c *testCluster) startHosts(hosts ...string) {
	for _, host := range hosts {
		dir := filepath.Join(c.dir, host)
		testutil.Must(c.t, os.MkdirAll(dir, 0o755))
		c.hosts = append(c.hosts, c.spawn(dir, c.path, "serve", "-config", filepath.Join(c.confDir, host), "-host", host))
	}
}

// configure writes the configuration files, with further text for <cluster> and <raidstorage>. A cluster
// identifies backends by absolute paths; /proc/self/cwd makes these the same wherever the fixture is copied to.
func (c *testCluster) configure(hosts, mirror string) {
	var backends string
	for i, host := range hostNames {
		hosts += fmt.Sprintf("<host %s>\naddress %s\n</host>\n", host, c.address["port "+host])
		backends += fmt.Sprintf("<filestorage %c>\nhost %s\npath /proc/self/cwd/Data.fs\nblob-dir /proc/self/cwd/blobs\n</filestorage>\n", 'a'+i, host)
	}
	for _, host := range hostNames {
		conf := filepath.Join(c.confDir, host)
		writeListing(c.t, conf+".new", []string{
			"<zeo>", "address " + c.address["zeo "+host], c.zeoKeys, "</zeo>",
			"<admin>", "address " + c.address["admin "+host], "</admin>",
			"<cluster>", c.clusterKeys, "standbys-serve true", hosts, "</cluster>",
			"<raidstorage main>", "state-dir /proc/self/cwd/state", "free-space-warning off", "open-timeout 30s", mirror, backends, "</raidstorage>",
			c.sites,
		})
		testutil.Must(c.t, os.Rename(conf+".new", conf)) // running hosts reread the file
	}
}

func (c *testCluster) leader() string { return c.keys()["/zeoraid/main/leader"].Value }

// must runs a command against the leader.
func (c *testCluster) must(args ...string) {
	c.t.Helper()
	if status, out := program(c.t, c.path)(append(args, "-admin", c.address["admin "+c.leader()])...); status != 0 {
		c.t.Fatalf("zeoraid %v: status %d\n%s", args, status, out)
	}
}

// awaitStatus waits until the status line matches pattern on every host.
func (c *testCluster) awaitStatus(pattern string) {
	c.t.Helper()
	var line string
	defer func() { c.t.Logf("status: %s", line) }()
	for _, host := range hostNames {
		eventually(c.t, "the status "+pattern, func() bool {
			_, line = program(c.t, c.path)("status", "-admin", c.address["admin "+host])
			return regexp.MustCompile(pattern).MatchString(line)
		})
	}
}

// connect returns a client of the leader.
func (c *testCluster) connect() *zeoclient.Storage {
	c.t.Helper()
	return c.connectTo(c.leader())
}

func (c *testCluster) connectTo(host string) *zeoclient.Storage {
	c.t.Helper()
	s, err := zeoclient.Open(c.t.Context(), zeoclient.Options{Addresses: []string{c.address["zeo "+host]}, Storage: "main", TLS: c.clientTLS})
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { s.Close() })
	return s
}

// request makes an HTTP request. The status is 0 if there was no answer.
func (c *testCluster) request(method, address, route, body string) (status int, answer string) {
	scheme := "http://"
	if address == c.address["etcd"] && c.etcdTLS != nil {
		scheme = "https://"
	}
	r, err := http.NewRequestWithContext(c.t.Context(), method, scheme+address+route, strings.NewReader(body))
	if err != nil {
		c.t.Fatal(err)
	}
	r.Close = true
	r.Header.Set("Content-Type", "application/json")
	response, err := (&http.Client{Transport: &http.Transport{TLSClientConfig: c.etcdTLS}}).Do(r)
	if err != nil {
		return 0, err.Error()
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		return 0, err.Error()
	}
	return response.StatusCode, string(text)
}

// etcd calls etcd's JSON gateway.
func (c *testCluster) etcd(route string, in map[string][]byte, out any) {
	c.t.Helper()
	body, err := json.Marshal(in)
	if err != nil {
		c.t.Fatal(err)
	}
	var status int
	var answer string
	eventually(c.t, "etcd to have a leader", func() bool {
		status, answer = c.request("POST", c.address["etcd"], "/v3/"+route, string(body))
		return status != http.StatusServiceUnavailable
	})
	if status != http.StatusOK || json.Unmarshal([]byte(answer), out) != nil {
		c.t.Fatalf("etcd %s: status %d: %s", route, status, answer)
	}
}

type etcdValue struct {
	Value  string `json:"value"`
	Leased bool   `json:"leased,omitempty"`
}

// keys returns everything that etcd holds.
func (c *testCluster) keys() map[string]etcdValue {
	c.t.Helper()
	var found struct {
		Kvs []struct {
			Key, Value []byte
			Lease      string
		}
	}
	c.etcd("kv/range", map[string][]byte{"key": {0}, "range_end": {0}}, &found)
	keys := make(map[string]etcdValue)
	for _, kv := range found.Kvs {
		keys[string(kv.Key)] = etcdValue{string(kv.Value), kv.Lease != ""}
	}
	return keys
}
