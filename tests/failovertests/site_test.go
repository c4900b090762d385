//go:build interop && linux

package failovertests

import (
	"crypto/tls"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/disktest"
	"github.com/zeoraid/raidstorage/internal/testkit/hosttest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

const (
	recoveryTimeout = 90 * time.Second // for waits that the contract does not limit
	pollInterval    = 500 * time.Millisecond
	diskSize        = 200 << 20
)

func databases() []string { return []string{"1", "2"} }

type siteOptions struct {
	threeBackends bool // the third host is no witness
	ext4          bool // instead of tmpfs, which is cheaper but cannot freeze
	loopbackNames bool // each host's own name resolves to 127.0.1.1, as on Debian
	equipped      bool // with TLS, backups and more; see site.equip
	guest         bool // with guestDatabase
}

// site is a cluster with its network and clients. Only the test's goroutine may use it.
type site struct {
	t        *testing.T
	home     string // where each host mounts its disk
	logs     string
	network  *network
	operator *namespace
	dns      *nameServer
	hosts    []*host
	ledger   *hosttest.Ledger
	clients  []*client
	steps    []string

	config, guestSection string
	hasGuest             bool // the hosts' files have guestSection

	// These are set only if the site is equipped.
	archives  string
	clientTLS *tls.Config
}

// newSite starts a site, and waits until it is healthy. The test runs in parallel with others.
func newSite(t *testing.T, options siteOptions) *site {
	t.Parallel()
	s := &site{t: t, home: testutil.ShortDir(t), logs: logDir(t), network: newNetwork(t)}
	s.operator = s.network.attach(operatorNode)
	s.createHosts(options)
	s.dns = newNameServer(t, s.operator, s.hosts)
	s.install(options)
	t.Cleanup(func() {
		if n := s.network.proxied.Load(); n > 0 {
			t.Errorf("the hosts sent %d packets to HTTPS_PROXY", n)
		}
		s.report()
	})
	for _, h := range s.hosts {
		h.start()
	}
	s.awaitHealthy()
	s.startClients()
	s.awaitCommits()
	return s
}

func (s *site) createHosts(options siteOptions) {
	kind, backends := "tmpfs", []string{"first", "second", ""}
	if options.ext4 {
		kind = "ext4"
	}
	if options.threeBackends {
		backends[2] = "third"
	}
	for i, name := range []string{"one", "two", "three"} {
		h := &host{site: s, name: name, node: node(i + 1), backend: backends[i], disk: disktest.New(s.t, kind, diskSize), dir: s.t.TempDir()}
		s.t.Cleanup(h.powerOff)
		names := "127.0.0.1 localhost"
		if options.loopbackNames {
			names += "\n127.0.1.1 " + h.domainName() + " " + name
		}
		h.writeEtc("hosts", names)
		h.writeEtc("resolv.conf", "nameserver "+operatorNode.ip().String())
		s.hosts = append(s.hosts, h)
	}
}

// install follows the manual: it runs zeoraid init, adds a database, and copies the files to each host.
func (s *site) install(options siteOptions) {
	args, replicas := []string{"init"}, []string{}
	for _, h := range s.hosts {
		if pair := h.name + "=" + h.domainName(); h.backend == "" {
			args = append(args, "-witness", pair)
		} else {
			replicas = append(replicas, pair)
		}
	}
	_, err := s.zeoraid(append(args, "-hosts", strings.Join(replicas, ","), s.home+"/db1")...)
	testutil.Must(s.t, err)
	path := filepath.Join(s.home, "zeoraid.conf")
	config, err := os.ReadFile(path)
	testutil.Must(s.t, err)
	_, section, _ := strings.Cut(string(config), "<raidstorage 1>")
	config = append(config, "<raidstorage 2>"+strings.ReplaceAll(section, "/db1/", "/db2/")...)
	if options.equipped {
		config = []byte(s.equip(string(config)))
	}
	s.config, s.hasGuest = string(config), options.guest
	if options.guest {
		s.guestSection = "<raidstorage " + guestDatabase + ">" + strings.ReplaceAll(section, "/db1/", "/guest/")
	}
	testutil.Must(s.t, os.WriteFile(path, []byte(s.config+s.guestSection), 0o600))
	for _, h := range s.hosts {
		testutil.Must(s.t, run("cp", "-aT", s.home, h.disk.Dir))
	}
}

// replicas returns the hosts that have a backend.
func (s *site) replicas() []*host {
	return filter(s.hosts, func(h *host) bool { return h.backend != "" })
}

// await ends the test unless f succeeds within the timeout.
func (s *site) await(timeout time.Duration, what string, f func() error) {
	s.t.Helper()
	began := time.Now()
	if err := s.poll(timeout, f); err != nil {
		s.t.Fatalf("timed out after %v: %s: %v", timeout, what, err)
	}
	s.step("%s after %.1f s", what, time.Since(began).Seconds())
}

// poll calls f until it succeeds or the timeout expires, and returns its last result.
func (s *site) poll(timeout time.Duration, f func() error) error {
	return testutil.Retry(s.t.Context(), timeout, pollInterval, f)
}

func filter[T any](all []T, keep func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(all), func(v T) bool { return !keep(v) })
}
