//go:build interop && linux

package recoverytests

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

const (
	timeout      = 2 * time.Minute
	pollInterval = 200 * time.Millisecond
	serverUser   = 65534

	// The offsets of a host's ports.
	zeoPort, adminPort, clusterPort = 0, 1, 2
)

func databases() []string { return []string{"main", "catalog"} }

// layout lists the hosts of a site.
type layout string

const (
	standalone    layout = "one" // with the backends one and spare
	withWitness   layout = "one two witness"
	threeBackends layout = "one two three"
)

// site is a server or cluster with its backups and clients. Only the test's goroutine may use it.
type site struct {
	t        *testing.T
	dir, ip  string
	hosts    []*host
	mirrors  []string // also those of other applications
	bucket   *bucket
	outdated []string // the mirrors that must refuse commits, because they were reverted
	ledger
}

// newSite starts a site, and waits until its clients commit. The test runs in parallel with others.
// The unrelated databases have no clients yet.
func newSite(t *testing.T, hosts layout, unrelated ...string) *site {
	t.Parallel()
	s := &site{t: t, dir: testutil.ShortDir(t), ip: fmt.Sprintf("127.%d.%d.%d", 2+rand.N(250), rand.N(256), 1+rand.N(250))}
	s.bucket = newBucket(t)
	s.databases, s.mirrors = databases(), append(databases(), unrelated...)
	testutil.Must(t, os.Chown(s.dir, serverUser, serverUser))
	for name := range strings.FieldsSeq(string(hosts)) {
		s.hosts = append(s.hosts, s.newHost(name))
	}
	s.install()
	for _, db := range s.mirrors {
		s.hosts[0].spawn(serverUser, "zeoraid backup init "+s.archive(db)).succeed()
	}
	s.startAll()
	s.awaitHealthy()
	s.startClients()
	s.awaitCommits()
	return s
}

// application starts the clients of an unrelated database. The result has the hosts of s, and a ledger of its own.
func (s *site) application(db string) *site {
	other := &site{t: s.t, dir: s.dir, ip: s.ip, hosts: s.hosts, mirrors: s.mirrors, bucket: s.bucket, ledger: ledger{databases: []string{db}}}
	other.startClients()
	other.awaitCommits()
	return other
}

func (s *site) isCluster() bool { return len(s.hosts) > 1 }

func (s *site) replicas() []*host {
	return filter(s.hosts, func(h *host) bool { return h.name != "witness" })
}

func (s *site) install() {
	for _, h := range s.hosts {
		h.install()
	}
}

func (s *site) startAll() {
	for _, h := range s.hosts {
		if !h.running() {
			h.start("")
		}
	}
}

func (s *site) step(format string, args ...any) {
	s.t.Helper()
	s.t.Log(time.Now().Format("15:04:05.000"), fmt.Sprintf(format, args...))
}

// await ends the test unless f succeeds in time.
func (s *site) await(what string, f func() error) {
	s.t.Helper()
	if err := testutil.Retry(s.t.Context(), timeout, pollInterval, f); err != nil {
		s.t.Fatalf("timed out waiting for %s: %v", what, err)
	}
}

// awaitHealthy waits until all backends are in sync and a cluster could fail over. It returns the leader.
func (s *site) awaitHealthy() (leader *host) {
	s.t.Helper()
	type mirror struct{ Name, Condition string }
	isUnexpected := func(m mirror) bool {
		if slices.Contains(s.outdated, m.Name) {
			return m.Condition != "failed"
		}
		return m.Condition != "optimal"
	}
	s.await("a healthy site", func() error {
		leader = nil
		for _, h := range s.hosts {
			var status struct {
				Mirrors []mirror
				Cluster struct {
					Host, Role string
					NoFailover string `json:"no_failover"`
				}
			}
			body, err := h.status()
			if err := cmp.Or(err, json.Unmarshal(body, &status)); err != nil {
				return err
			}
			if c := status.Cluster; !s.isCluster() || c.Host == h.name && c.Role == "leads" {
				leader = h
				if c.NoFailover != "" || len(status.Mirrors) != len(s.mirrors) || slices.ContainsFunc(status.Mirrors, isUnexpected) {
					return fmt.Errorf("%+v", status)
				}
			}
		}
		if leader == nil {
			return errors.New("there is no leader")
		}
		return nil
	})
	return leader
}

// roles returns the hosts of a healthy cluster. A witness is the third.
func (s *site) roles() (leader, standby, third *host) {
	leader = s.awaitHealthy()
	others := filter(s.hosts, func(h *host) bool { return h != leader })
	return leader, others[0], others[1]
}

// checkOwners fails if a command has left a file that does not belong to the server's user.
func (s *site) checkOwners() {
	_ = filepath.Walk(s.dir, func(path string, info fs.FileInfo, err error) error {
		if err == nil && info.Sys().(*syscall.Stat_t).Uid != serverUser { // temporary files vanish during the walk
			s.t.Errorf("%s does not belong to the server's user", path)
		}
		return nil
	})
}

// host is a machine. Its commands run in dir, where zeoraid.conf is.
type host struct {
	*site
	name, dir string
	port      int
	server    *process
	servers   []*process      // since the last kill; an etcd member can outlive its server
	log       testutil.Buffer // of all its processes
}

func (s *site) newHost(name string) *host {
	h := &host{site: s, name: name, dir: filepath.Join(s.dir, name), port: 21000 + 10*len(s.hosts)}
	s.t.Cleanup(func() {
		if log := h.log.String(); s.t.Failed() {
			s.t.Logf("log of %s:\n%s", name, log[max(0, len(log)-30_000):])
		}
	})
	return h
}

func (h *host) address(offset int) string { return fmt.Sprintf("%s:%d", h.ip, h.port+offset) }

// install writes the configuration, and creates the directories.
func (h *host) install() {
	text := fmt.Sprintf("<zeo>\naddress %s\n</zeo>\n<admin>\naddress %s\n</admin>\n", h.address(zeoPort), h.address(adminPort))
	backends := map[string]string{"one": "", "spare": ""} // with their further keys
	if h.isCluster() {
		clear(backends)
		text += "<cluster>\nsecret-file secret\nlease 5s\n"
		for _, v := range h.hosts {
			text += fmt.Sprintf("<host %s>\naddress %s\nzeo %s\nadmin %s\nnever-lead %t\n</host>\n",
				v.name, v.address(clusterPort), v.address(zeoPort), v.address(adminPort), v.name == "witness")
		}
		text += "</cluster>\n"
		for _, v := range h.replicas() {
			backends[v.name] = "host " + v.name
		}
	}
	for _, db := range h.mirrors {
		text += fmt.Sprintf("<raidstorage %s>\nstate-dir %s/data/state/%s\n<backup offsite>\nurl %s\ninterval 1s\n</backup>\n", db, h.dir, db, h.archive(db))
		for _, name := range slices.Sorted(maps.Keys(backends)) {
			dir := filepath.Join(h.dir, "data", name, db)
			if h.isCluster() && name != h.name {
				dir = filepath.Join(h.site.dir, name, "data", name, db)
			} else {
				testutil.Must(h.t, os.MkdirAll(dir, 0o755))
			}
			text += fmt.Sprintf("<filestorage %s>\npath %s/Data.fs\nblob-dir %[2]s/blobs\n%s\n</filestorage>\n", name, dir, backends[name])
		}
		text += "</raidstorage>\n"
	}
	testutil.Must(h.t, os.MkdirAll(h.dir, 0o755))
	testutil.Must(h.t, os.WriteFile(filepath.Join(h.dir, "zeoraid.conf"), []byte(text), 0o600))
	testutil.Must(h.t, os.WriteFile(filepath.Join(h.dir, "secret"), fmt.Appendf(nil, "%x", sha256.Sum256([]byte(h.site.dir))), 0o600))
	testutil.Shell(h.t, fmt.Sprintf("chown -R %d:%[1]d '%s'", serverUser, h.dir))
}

func (h *host) running() bool { return h.server != nil && !h.server.Exited() }

func (h *host) start(flags string) {
	h.server = h.spawn(serverUser, "zeoraid serve -config zeoraid.conf "+flags)
	h.servers = append(h.servers, h.server)
}

// stop shuts hosts down gracefully.
func stop(hosts ...*host) {
	for _, h := range hosts {
		_ = h.server.Signal(syscall.SIGTERM) // it may have exited
	}
	for _, h := range hosts {
		h.server.wait()
	}
	kill(hosts...)
}

// kill ends all processes of several hosts at once.
func kill(hosts ...*host) {
	for _, h := range hosts {
		for _, server := range h.servers {
			_ = server.SignalGroup(syscall.SIGKILL) // none may be left
		}
		h.servers = nil
	}
	for _, h := range hosts {
		h.server.wait()
		h.step("%s is down", h.name)
	}
}

// wipe leaves only the configuration.
func (h *host) wipe() { testutil.Must(h.t, os.RemoveAll(filepath.Join(h.dir, "data"))) }

// replace starts a new machine in place of a lost one.
func (h *host) replace() {
	h.wipe()
	h.install()
	h.start("")
}

func (h *host) status() ([]byte, error) {
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: 10 * time.Second}
	response, err := client.Get("http://" + h.address(adminPort) + "/status")
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	return io.ReadAll(response.Body)
}

// awaitStatus waits until the host's status has the text, or no longer has it.
func (h *host) awaitStatus(text string, want bool) {
	h.t.Helper()
	h.await(fmt.Sprintf("%q in the status of %s to be %t", text, h.name, want), func() error {
		body, err := h.status()
		if err == nil && strings.Contains(string(body), text) != want {
			err = errors.New(string(body))
		}
		return err
	})
}

// decision returns the state of the host's latest decision, or "".
func (h *host) decision() string {
	var d struct{ State string }
	if text, err := os.ReadFile(filepath.Join(h.dir, "data/state/main/decision.json")); err == nil {
		testutil.Must(h.t, json.Unmarshal(text, &d))
	}
	return d.State
}

// awaitDecided waits until no running host has a decision to apply.
func (s *site) awaitDecided() {
	s.t.Helper()
	s.await("the end of the restore", func() error {
		for _, h := range filter(s.hosts, (*host).running) {
			if state := h.decision(); state == "pending" || state == "begun" {
				return fmt.Errorf("the decision is %s on %s", state, h.name)
			}
		}
		return nil
	})
}
