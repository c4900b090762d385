package config_test

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
)

func TestOwnAddressOnlyLetsAReloadAddAHost(t *testing.T) {
	t.Parallel()
	load := func(hosts string) *config.Config {
		text := configtest.ClusterText("%KEYS%", "own-address-only true", "%HOSTS%", hosts, "%BESIDE%",
			"<admin>\naddress 0.0.0.0:8180\n</admin>",
			"%MEMBER%", "state-dir /srv/state")
		c, err := configtest.LoadHost(t, text, "one")
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	running, file := load(""), load("<host three>\naddress 10.99.0.3:8200\n</host>")
	agreed, err := running.Propose(file, func(string) int { return 2 })
	if err != nil {
		t.Fatal(err)
	}
	next, err := file.Following(agreed)
	if err != nil {
		t.Fatal(err)
	}
	if d := config.Diff(running, next); len(d.Fixed) > 0 || len(d.Hosts) != 1 {
		t.Errorf("the difference is %+v", d)
	}
}

func TestClusterSectionIsParsed(t *testing.T) {
	t.Parallel()
	c, err := configtest.LoadHost(t, configtest.ClusterText(), "ONE")
	if err != nil {
		t.Fatal(err)
	}
	want := &config.Cluster{
		Name: "main", Lease: 3e9, Self: "one",
		Etcd: config.Etcd{URLs: []string{"http://10.0.0.1:2379", "http://10.0.0.2:2379", "http://10.0.0.3:2379"}},
		Hosts: []config.Host{
			{Name: "one", Address: config.Address{Host: "10.99.0.1", Port: 8200}},
			{Name: "two", Address: config.Address{Host: "two.example", Port: 8200}, ZEO: &config.Address{Host: "zeo.example", Port: 8100}},
		},
	}
	if diff := cmp.Diff(want, c.Cluster, cmp.AllowUnexported(config.Cluster{})); diff != "" {
		t.Errorf("the cluster (-want +got):\n%s", diff)
	}
	// Only this host's disks are checked.
	if len(c.Warnings) != 2 || !strings.Contains(c.Warnings[0].String(), "/srv/zeo") {
		t.Errorf("warnings: %v", c.Warnings)
	}
	backends := c.Storages[0].Kind.(*config.Mirror).Members
	if backends[0].Host != "one" || backends[1].Host != "two" {
		t.Errorf("the members are on %s and %s", backends[0].Host, backends[1].Host)
	}
}

func TestAdvertisedAddressesOfHosts(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ admin, wantOne, wantTwo string }{
		{"0.0.0.0:8180", "10.99.0.1:8180", "two.example:8180"},
		{"8180", "", ""},
		{"/run/zeoraid/control", "", ""},
		{"admin.example:8180", "admin.example:8180", "admin.example:8180"},
	} {
		v, err := configtest.LoadHost(t, configtest.ClusterText("%BESIDE%", "<admin>\naddress "+c.admin+"\n</admin>"), "one")
		if err != nil {
			t.Fatal(err)
		}
		for i, want := range [][2]string{{"10.99.0.1:8100", c.wantOne}, {"zeo.example:8100", c.wantTwo}} {
			if zeo, admin := v.Reached(v.Cluster.Hosts[i]); zeo != want[0] || admin != want[1] {
				t.Errorf("control at %s: host %d is reached at %q and %q, want %q", c.admin, i, zeo, admin, want)
			}
		}
	}
}

func TestHostIsDetectedByItsAddress(t *testing.T) {
	t.Parallel()
	own, err := net.InterfaceAddrs()
	if err != nil {
		t.Fatal(err)
	}
	address := ""
	for _, a := range own {
		if ip, ok := a.(*net.IPNet); ok && ip.IP.IsGlobalUnicast() {
			address = ip.IP.String()
		}
	}
	if address != "" { // otherwise this machine has no address that identifies it
		c, err := configtest.LoadHost(t, strings.Replace(configtest.ClusterText(), "10.99.0.1:", net.JoinHostPort(address, ""), 1), "")
		if err != nil {
			t.Fatal(err)
		}
		if h, err := c.Cluster.This(); err != nil || h.Name != "one" {
			t.Errorf("the detected host is %q (%v), want one", h.Name, err)
		}
	}
	for _, other := range []string{"10.99.0.1", "127.0.0.1"} { // another machine's address, and one that every machine has
		c, err := configtest.LoadHost(t, strings.Replace(configtest.ClusterText(), "10.99.0.1", other, 1), "")
		if err != nil {
			t.Fatal(err)
		}
		const want = "add -host with this machine's name from that list, or set HOST in the environment"
		if h, err := c.Cluster.This(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: it is host %q (%v), want %q", other, h.Name, err, want)
		}
	}
}

func TestHostNameFromTheEnvironment(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "zeo.conf")
	if err := os.WriteFile(file, []byte(configtest.ClusterText()), 0o600); err != nil {
		t.Fatal(err)
	}
	c, err := config.Load(file, configtest.Env(map[string]string{"HOST": "two"}))
	if err != nil {
		t.Fatal(err)
	}
	if c.Cluster.Self != "two" {
		t.Errorf("the host name from the environment is %q, want two", c.Cluster.Self)
	}
}

// Each error is reported once, and says what is wrong and what to write.
func TestClusterConfigurationErrorsSuggestAFix(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name    string
		replace []string
		host    string
		want    string
	}{
		{"an unknown host", nil, "tow", `-host: there is no host "tow" in <cluster>; did you mean two?`},
		{"an unknown host of a member", []string{"host Two", "host tow"}, "one", `host: there is no host "tow" in <cluster>; did you mean two?`},
		// Without rule H10: A directly accessed backend accepts writes from both the old and the
		// new leader, and safety depends on the old leader's clock.
		{"a member without host", []string{"    host Two\n", ""}, "one", "<filestorage b> needs the key host, which names the host of this backend; valid choices: one, two"},
		{"a relative path", []string{"host one\n    path /srv/zeo/Data.fs", "host one\n    path Data.fs"}, "one", `path: "Data.fs" must be an absolute path, so that it means the same on every host of the cluster`},
		{"no mirror", []string{"raidstorage main", "filestorage main", "</raidstorage", "</filestorage"}, "one", "only a <raidstorage> can be served by a <cluster>"},
		{"another storage", []string{"%BESIDE%", "<mappingstorage other/>"}, "one", `storage "other": only a <raidstorage> can be served by a <cluster>; use a separate server for other storages`},
		{"a mirror in a mirror", []string{"%MEMBER%", "<raidstorage c>\n</raidstorage>"}, "one", "<raidstorage> cannot be a backend in a <cluster>"},
		{"no etcd", []string{"etcd http", "lease 3s\n#"}, "one", "<cluster main> needs the key etcd"},
		{"an etcd without scheme", []string{"http://10.0.0.2:2379", "10.0.0.2:2379"}, "one", `etcd: "10.0.0.2:2379" is not a valid etcd URL; write it as http://HOST:2379`},
		{"a socket as the listener", []string{"%KEYS%", "listen /run/cluster.sock"}, "one", "listen: other hosts cannot connect to a Unix socket"},
		{"a short lease", []string{"%KEYS%", "lease 1s"}, "one", "lease: 1s is not between 2s and 1m0s"},
		{"a user without password", []string{"%KEYS%", "etcd-user me"}, "one", "etcd-user: the key etcd-password-file is missing"},
		{"an address that leads nowhere", []string{"10.99.0.1:8200", "0.0.0.0:8200"}, "one", `address: "0.0.0.0:8200" is not an address that other hosts can connect to; write it as HOST:PORT`},
		{"priority 0", []string{"<host one>", "<host one>\npriority 0"}, "one", "priority: 0 is not between 1 and 1000"},
		{"a priority and never-lead", []string{"<host one>", "<host one>\npriority 2\nnever-lead true"}, "one", "never-lead: the host also has a priority"},
		{"no host may lead", []string{"<host one>", "<host one>\nnever-lead true", "<host two>", "<host two>\nnever-lead true"}, "one", "every host has never-lead"},
		{"an address twice", []string{"two.example:8200", "10.99.0.1:8200"}, "one", "address: already used by host one"},
		{"a name that is no word", []string{"<host one>", "<host o/ne>"}, "two", "the name of a <host> must consist of at most 64 letters, digits"},
	} {
		_, err := configtest.LoadHost(t, configtest.ClusterText(c.replace...), c.host)
		if err == nil || strings.Count(err.Error(), c.want) != 1 {
			t.Errorf("%s: %v, want %q", c.name, err, c.want)
		}
	}
}

func TestHostKeyRequiresAClusterSection(t *testing.T) {
	t.Parallel()
	_, err := configtest.LoadHost(t,
		"<zeo>\naddress 1\n</zeo>\n<raidstorage>\n<mappingstorage a>\nhost one\n</mappingstorage>\n</raidstorage>\n", "")
	if err == nil || !strings.HasSuffix(err.Error(), "zeo.conf:6: host: this key requires a <cluster> section") {
		t.Error(err)
	}
}

// Without the leader lock, two hosts could serve a mirror at the same time.
func TestClusterConfigurationCannotBeOpenedStandalone(t *testing.T) {
	t.Parallel()
	c, err := configtest.LoadHost(t, configtest.ClusterText(), "one")
	if err != nil {
		t.Fatal(err)
	}
	const want = "only the leader can open the mirrors"
	if says := configtest.OpenFails(t, c); !strings.Contains(says, want) {
		t.Errorf("%s, want %q", says, want)
	}
}

func TestElectionSettings(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		role, keys string // of host two
		want       cluster.Host
		delays     [2]bool // whether hosts one and two wait at their start
	}{
		"defaults":                 {"full", "", cluster.Host{}, [2]bool{}},
		"a priority":               {"full", "priority 2", cluster.Host{Priority: 2}, [2]bool{true, false}},
		"never-lead":               {"full", "never-lead true", cluster.Host{NeverLeads: true}, [2]bool{}},
		"asynchronous only":        {"async", "", cluster.Host{Fallback: true}, [2]bool{false, true}},
		"a spare only":             {"spare", "", cluster.Host{Fallback: true}, [2]bool{false, true}},
		"asynchronous, overridden": {"async", "priority 1", cluster.Host{Priority: 1}, [2]bool{}},
	} {
		role := []string{"host Two", "host Two\nrole " + test.role}
		c, err := configtest.LoadHost(t, configtest.ClusterText(append(role, "<host two>", "<host two>\n"+test.keys)...), "one")
		if err != nil {
			t.Fatal(err)
		}
		one, two := c.Cluster.Hosts[0], c.Cluster.Hosts[1]
		test.want.Name = "two"
		if diff := cmp.Diff(test.want, c.Candidate(two)); diff != "" {
			t.Errorf("%s: %s", name, diff)
		}
		if got := [2]bool{c.StartDelay(one) > 0, c.StartDelay(two) > 0}; got != test.delays {
			t.Errorf("%s: start delays %v, want %v", name, got, test.delays)
		}
		readOnly := *c
		readOnly.Server.ReadOnly = true
		if waits := readOnly.StartDelay(one) > 0; waits == two.NeverLead {
			t.Errorf("%s: a read-only host one waits at its start: %t", name, waits)
		}
		// An older version cannot read the keys, and must be able to take over with a file that lacks them.
		without, err := configtest.LoadHost(t, configtest.ClusterText(role...), "one")
		if err != nil {
			t.Fatal(err)
		}
		if c.Digest() != without.Digest() {
			t.Errorf("%s: the keys change the digest", name)
		}
	}
}

func TestAHostListensElsewhereThanAtItsAdvertisedAddress(t *testing.T) {
	t.Parallel()
	free, err := net.Listen("tcp", "127.99.0.1:0") // on 127.0.0.1, another test could take the port
	if err != nil {
		t.Fatal(err)
	}
	_, port, _ := net.SplitHostPort(free.Addr().String())
	free.Close()
	cfg, err := configtest.LoadHost(t, configtest.ClusterText("%KEYS%", "listen 127.99.0.1", "10.99.0.1:8200", "10.99.0.1:"+port), "one")
	if err != nil {
		t.Fatal(err)
	}
	l, err := config.ListenForHosts(t.Context(), cfg.Cluster)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if got := l.Addr().String(); got != free.Addr().String() {
		t.Errorf("the cluster port is at %s; want %s", got, free.Addr())
	}
}

func TestCheckWarnsOfPortsThatAreOpenToTheNetwork(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		replace    []string
		port, etcd bool
	}{
		"no protection":       {nil, true, true},
		"loopback":            {[]string{"10.99.0.1", "127.0.0.1", "http://10.", "http://127."}, false, false},
		"a wildcard listener": {[]string{"10.99.0.1", "127.0.0.1", "%KEYS%", "listen 0.0.0.0"}, true, true},
		"a user of etcd":      {[]string{"%KEYS%", "etcd-user me\netcd-password-file /missing"}, true, false},
	} {
		file := filepath.Join(t.TempDir(), "zeo.conf")
		if err := os.WriteFile(file, []byte(configtest.ClusterText(c.replace...)), 0o600); err != nil {
			t.Fatal(err)
		}
		opts := configtest.Env(nil)
		opts.Host = "one"
		report, err := config.Check(file, opts)
		if err != nil {
			t.Fatal(err)
		}
		text := fmt.Sprint(report.Warnings)
		if strings.Contains(text, "can reach the cluster port") != c.port || strings.Contains(text, "can reach http") != c.etcd {
			t.Errorf("%s: the warnings are %s", name, text)
		}
	}
}
