//go:build interop

package interop_test

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/access/hostkey"
	"github.com/zeoraid/raidstorage/internal/testkit/hosttest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// All machines of an embeddedRig use these ports, which freeAddress never returns.
const (
	embeddedZEO, embeddedAdmin                    = ":9100", ":9180"
	embeddedCluster, embeddedPeer, embeddedClient = ":9200", ":9201", ":9202"
)

const (
	embeddedTimeout = 3 * time.Minute // for each event
	embeddedPoll    = 250 * time.Millisecond
)

func embeddedDatabases() []string { return []string{"1", "catalog"} }

// embeddedRig is a cluster with embedded etcd and two databases. Each machine has its own loopback
// address, directory, configuration file and secret file.
type embeddedRig struct {
	t            *testing.T
	ctx          context.Context
	dir, program string
	subnet       string // such as "127.100.3."
	machines     int    // how many addresses are in use
	ledger       *embeddedLedger

	// install writes these to the machines.
	hosts                            []*machine
	secrets                          hostkey.Secrets
	etcd                             string // the URLs of an external etcd, which replace the secret
	zeoKeys, clusterKeys, mirrorKeys string
	archives                         string // if set, it has a backup of each database
	timeouts                         string // longer than the defaults, for a busy machine

	// These are optional. amend edits a configuration file, and launch starts a server.
	amend  func(m *machine, configuration string) string
	launch func(cmd *exec.Cmd) *process
}

// machine is a computer of an embeddedRig.
type machine struct {
	*process      // nil if its server is not running
	rig           *embeddedRig
	name, ip, dir string
	witness       bool
	neverLead     bool               // only in its own file
	clients       []*hosttest.Client // one for each database, if the rig has a ledger
}

// newEmbeddedRig configures hosts, but starts none. A host with the name "witness" has no backend.
func newEmbeddedRig(t *testing.T, names ...string) *embeddedRig {
	t.Helper()
	r := &embeddedRig{t: t, ctx: t.Context(), dir: t.TempDir(), program: build(t.Context(), t), subnet: reserveSubnet(t), secrets: hostkey.Secrets{rand.Text()}}
	r.timeouts = "open-timeout 20s"
	for _, name := range names {
		r.hosts = append(r.hosts, r.newMachine(name))
	}
	return r
}

// reserveSubnet returns a loopback subnet that no other test uses, in any process. A listener marks it.
func reserveSubnet(t *testing.T) string {
	t.Helper()
	var failed error
	for i := range 256 {
		subnet := fmt.Sprintf("127.%d.%d.", 100+os.Getpid()%100, i)
		l, err := net.Listen("tcp", subnet+"254"+embeddedZEO)
		if failed = err; err == nil {
			t.Cleanup(func() { l.Close() })
			return subnet
		}
	}
	t.Fatalf("no free subnet: %v", failed)
	return ""
}

func (r *embeddedRig) check(err error) {
	r.t.Helper()
	testutil.Must(r.t, err)
}

// newMachine returns a machine at a new address. It has the disk of any earlier machine with that name.
func (r *embeddedRig) newMachine(name string) *machine {
	r.machines++
	m := &machine{rig: r, name: name, ip: fmt.Sprint(r.subnet, r.machines), dir: filepath.Join(r.dir, name), witness: name == "witness"}
	if r.ledger != nil {
		r.ledger.watch(m)
	}
	return m
}

// useExternalEtcd starts a new etcd without TLS, and configures it for the next starts.
func (r *embeddedRig) useExternalEtcd(members int) {
	r.t.Helper()
	c := &clusterRig{t: r.t, dir: r.t.TempDir()}
	for i := range members {
		e := &clusterEtcd{name: fmt.Sprint("etcd", i), client: freeAddress(r.t), peer: freeAddress(r.t)}
		c.etcds, r.etcd = append(c.etcds, e), r.etcd+" http://"+e.client
	}
	ctx, cancel := context.WithTimeout(r.ctx, embeddedTimeout)
	defer cancel()
	c.startEtcd(ctx)
}

func (m *machine) path(names ...string) string {
	return filepath.Join(append([]string{m.dir}, names...)...)
}

// memberData is in the state directory of the first mirror.
func (m *machine) memberData() string { return m.path("disk", "state", "1", "etcd") }

func (m *machine) configuration() string {
	r := m.rig
	var b strings.Builder
	fmt.Fprintf(&b, "<zeo>\n address %s\n %s\n</zeo>\n<admin>\n address %s\n</admin>\n", m.ip+embeddedZEO, r.zeoKeys, m.ip+embeddedAdmin)
	clustered := len(r.hosts) > 1
	if clustered {
		store := "secret-file " + m.path("secret")
		if r.etcd != "" {
			store = "etcd" + r.etcd
		}
		// The first two keys have the effect of wildcard addresses, with which a copy of a host can start.
		fmt.Fprintf(&b, "<cluster>\n listen %s\n standbys-serve true\n %s\n %s\n", m.ip, store, r.clusterKeys)
		for _, h := range r.hosts {
			fmt.Fprintf(&b, " <host %s>\n  address %s\n  never-lead %t\n </host>\n", h.name, h.ip+embeddedCluster, h.witness || h == m && m.neverLead)
		}
		b.WriteString("</cluster>\n")
	}
	for _, db := range embeddedDatabases() {
		fmt.Fprintf(&b, "<raidstorage %s>\n state-dir %s\n %s\n %s\n", db, m.path("disk", "state", db), r.timeouts, r.mirrorKeys)
		if r.archives != "" {
			fmt.Fprintf(&b, " <backup offsite>\n  url %s\n  interval 1s\n </backup>\n", filepath.Join(r.archives, db))
		}
		for _, h := range r.replicas() {
			if h.name == m.name { // m may be a copy
				h = m
			}
			fmt.Fprintf(&b, " <filestorage %s>\n  path %s\n  blob-dir %s\n", h.name, h.path("disk", db+".fs"), h.path("disk", db+"-blobs"))
			if clustered {
				fmt.Fprintf(&b, "  host %s\n", h.name)
			}
			b.WriteString(" </filestorage>\n")
		}
		b.WriteString("</raidstorage>\n")
	}
	if r.amend != nil {
		return r.amend(m, b.String())
	}
	return b.String()
}

// replicas returns the hosts that have backends.
func (r *embeddedRig) replicas() []*machine {
	return slices.DeleteFunc(slices.Clone(r.hosts), func(m *machine) bool { return m.witness })
}

// others returns the hosts except m.
func (r *embeddedRig) others(m *machine) []*machine {
	return slices.DeleteFunc(slices.Clone(r.hosts), func(h *machine) bool { return h == m })
}

// install writes the current configuration and secrets. A running server never reads a partial file.
func (r *embeddedRig) install(machines ...*machine) {
	r.t.Helper()
	for _, m := range machines {
		r.check(os.MkdirAll(m.path("disk"), 0o700))
		for name, text := range map[string]string{"zeoraid.conf": m.configuration(), "secret": strings.Join(r.secrets, "\n") + "\n"} {
			r.check(errors.Join(os.WriteFile(m.path("new"), []byte(text), 0o600), os.Rename(m.path("new"), m.path(name))))
		}
	}
}

// start installs the current files on the machines, and starts their servers.
func (r *embeddedRig) start(machines ...*machine) {
	r.t.Helper()
	for _, m := range machines {
		m.start()
	}
}

// start is like [embeddedRig.start], with flags for zeoraid serve.
func (m *machine) start(flags ...string) {
	r := m.rig
	r.t.Helper()
	r.install(m)
	if len(r.hosts) > 1 {
		flags = append(flags, "-host", m.name)
	}
	cmd := exec.CommandContext(r.ctx, r.program, append([]string{"serve", "-config", m.path("zeoraid.conf")}, flags...)...)
	cmd.Args[0] = m.name + "@" + m.ip // labels its log
	if r.launch != nil {
		m.process = r.launch(cmd)
		return
	}
	m.process = start(r.t, cmd)
	go io.Copy(io.Discard, m.stdout)
}

// signal signals all processes of a machine.
func (m *machine) signal(s syscall.Signal) {
	m.rig.t.Helper()
	m.rig.check(m.SignalGroup(s))
}

// powerOff kills all processes of the machines.
func (r *embeddedRig) powerOff(machines ...*machine) {
	r.t.Helper()
	for _, m := range machines {
		m.signal(syscall.SIGKILL)
	}
	for _, m := range machines {
		m.awaitExit()
	}
}

// crash kills only the server, so that its watchdog releases the leader lock.
func (m *machine) crash() {
	m.rig.t.Helper()
	signalProcess(m.rig.t, m.process, syscall.SIGKILL)
	m.awaitExit()
}

// stop shuts down a server, which must exit with status 0.
func (m *machine) stop() {
	m.rig.t.Helper()
	p := m.process
	signalProcess(m.rig.t, p, syscall.SIGTERM)
	if m.awaitExit(); p.Err() != nil {
		m.rig.t.Fatalf("host %s stopped with %v", m.name, p.Err())
	}
}

// awaitExit waits until the server and its member have exited.
func (m *machine) awaitExit() {
	m.rig.t.Helper()
	p := m.process
	m.process = nil
	ctx, cancel := context.WithTimeout(m.rig.ctx, embeddedTimeout)
	defer cancel()
	m.rig.check(p.AwaitExit(ctx))
	m.rig.await("the member of host "+m.name+" to exit", func() error {
		for _, port := range []string{embeddedPeer, embeddedClient} {
			if c, err := net.DialTimeout("tcp", m.ip+port, time.Second); err == nil {
				return errors.Join(errors.New("the member runs"), c.Close())
			}
		}
		return nil
	})
}

// wipe empties the disk of a stopped machine.
func (m *machine) wipe() {
	m.rig.t.Helper()
	m.rig.check(os.RemoveAll(m.path("disk")))
}

// await polls until attempt succeeds.
func (r *embeddedRig) await(what string, attempt func() error) {
	r.t.Helper()
	if err := testutil.Retry(r.ctx, embeddedTimeout, embeddedPoll, attempt); err != nil {
		r.t.Fatalf("waited for %s: %v", what, err)
	}
}

func (r *embeddedRig) running() []*machine {
	return slices.DeleteFunc(slices.Clone(r.hosts), func(m *machine) bool { return m.process == nil })
}

func (m *machine) status(ctx context.Context) (*admin.Status, error) {
	return admin.Client{URL: m.ip + embeddedAdmin}.Status(ctx)
}

// run runs a zeoraid command against the machine's admin API.
func (m *machine) run(command string, args ...string) (code int, text string) {
	m.rig.t.Helper()
	return (&raid{program: m.rig.program, admin: m.ip + embeddedAdmin}).run(m.rig.ctx, m.rig.t, command, args...)
}

func containsAll(text string, parts []string) error {
	for _, part := range parts {
		if !strings.Contains(text, part) {
			return fmt.Errorf("%q is not in: %s", part, text[max(0, len(text)-2000):])
		}
	}
	return nil
}

// logs waits until the log of the running server contains all parts.
func (m *machine) logs(parts ...string) {
	m.rig.t.Helper()
	m.rig.await("the log of host "+m.name, func() error { return containsAll(m.output(), parts) })
}

// reports waits until both the log and zeoraid status contain all parts.
func (m *machine) reports(parts ...string) {
	m.rig.t.Helper()
	m.logs(parts...)
	m.rig.await("the status of host "+m.name, func() error {
		_, text := m.run("status")
		return containsAll(text, parts)
	})
}

// findLeader returns the running host that leads, and its status.
func (r *embeddedRig) findLeader() (*machine, *admin.Status, error) {
	var causes []error
	for _, m := range r.running() {
		st, err := m.status(r.ctx)
		if err == nil && m.leads(st) {
			return m, st, nil
		} else if err == nil {
			err = fmt.Errorf("%+v", st.Cluster)
		}
		causes = append(causes, fmt.Errorf("host %s does not lead: %w", m.name, err))
	}
	return nil, nil, errors.Join(causes...)
}

func (m *machine) leads(st *admin.Status) bool {
	c := st.Cluster
	return c != nil && c.Host == m.name && c.Role == "leads" && c.LeaseLeft > 0
}

func (r *embeddedRig) leader() (m *machine) {
	r.t.Helper()
	r.await("a leader", func() (err error) {
		m, _, err = r.findLeader()
		return err
	})
	return m
}

// switchOver makes m the leader.
func (r *embeddedRig) switchOver(m *machine) {
	r.t.Helper()
	r.await("host "+m.name+" to lead", func() error {
		if leader := r.leader(); leader != m {
			_, text := leader.run("switchover", m.name)
			return errors.New(text)
		}
		return nil
	})
}

// force runs zeoraid switchover -force until m leads. The command is refused while etcd is starting.
func (m *machine) force() {
	m.rig.t.Helper()
	m.rig.await("host "+m.name+" to lead by force", func() error {
		if st, err := m.status(m.rig.ctx); err == nil && m.leads(st) {
			return nil
		}
		_, text := m.run("switchover", "-force", "-yes")
		return errors.New(text)
	})
}

// reload installs the current files on the running hosts, and applies them.
func (r *embeddedRig) reload() {
	r.t.Helper()
	r.install(r.running()...)
	r.await("a reload", func() error { // the leader may not have seen a restart yet
		if code, text := r.leader().run("reload"); code != 0 {
			return errors.New(text)
		}
		return nil
	})
}

// askMember decodes the reply of the machine's member port to a request with a host's certificate.
func (m *machine) askMember(method, path string, reply any) error {
	config, err := m.rig.secrets.TLS(hostkey.Host)
	if err != nil {
		return err
	}
	request, err := http.NewRequestWithContext(m.rig.ctx, method, "https://"+m.ip+embeddedClient+path, strings.NewReader("{}"))
	if err != nil {
		return err
	}
	client := http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}}
	response, err := client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s of host %s: %s", path, m.name, response.Status)
	}
	return json.NewDecoder(response.Body).Decode(reply)
}

// memberIdentity names an etcd member and its store.
type memberIdentity struct {
	Store struct {
		ID         string
		Generation int
	}
	Member uint64
}

// identity returns the store and the member id with which the member process answers probes.
func (m *machine) identity() (id memberIdentity) {
	m.rig.t.Helper()
	m.rig.await("the member process of host "+m.name, func() error { return m.askMember(http.MethodGet, "/zeoraid/member", &id) })
	return id
}

// membersMatch returns an error unless each host has one member, which votes, and there are no others.
func (r *embeddedRig) membersMatch(at *machine) error {
	var list struct {
		Members []struct {
			Name      string
			PeerURLs  []string
			IsLearner bool
		}
	}
	if err := at.askMember(http.MethodPost, "/v3/cluster/member/list", &list); err != nil {
		return err
	}
	var got, want []string
	for _, v := range list.Members {
		got = append(got, fmt.Sprintf("%s %s learner=%t", v.Name, v.PeerURLs, v.IsLearner))
	}
	for _, m := range r.hosts {
		want = append(want, fmt.Sprintf("%s [https://%s] learner=false", m.name, m.ip+embeddedPeer))
	}
	slices.Sort(got)
	if slices.Sort(want); !slices.Equal(got, want) {
		return fmt.Errorf("the members are %q, want %q", got, want)
	}
	return nil
}

// healthy returns the leader if every host takes part without a warning, and all backends are in sync.
func (r *embeddedRig) healthy() (*machine, error) {
	leader, st, err := r.findLeader()
	if err != nil {
		return nil, err
	}
	if warning := st.Cluster.EtcdWarning + st.Cluster.Error; warning != "" {
		return nil, errors.New(warning)
	}
	for _, mirror := range st.Mirrors {
		if mirror.Condition != "optimal" || len(mirror.Backends) != len(r.replicas()) {
			return nil, fmt.Errorf("mirror %s is %s, with %d backends: %s", mirror.Name, mirror.Condition, len(mirror.Backends), mirror.Reason)
		}
	}
	for _, m := range r.hosts {
		if !slices.ContainsFunc(st.Cluster.Hosts, func(h admin.ClusterHost) bool {
			return h.Name == m.name && (m == leader || h.State == "stands by" || (m.witness || m.neverLead) && h.State == "never leads")
		}) {
			return nil, fmt.Errorf("the leader does not count on host %s: %+v", m.name, st.Cluster.Hosts)
		}
	}
	if r.etcd != "" {
		return leader, nil
	}
	return leader, r.membersMatch(leader)
}

// settle waits until the cluster is healthy, and returns its leader.
func (r *embeddedRig) settle() (leader *machine) {
	r.t.Helper()
	if r.ledger != nil {
		r.commit(r.hosts...) // first, so that the leader notices a quick restart
	}
	r.await("a healthy cluster", func() (err error) {
		leader, err = r.healthy()
		return err
	})
	return leader
}

// refuses checks that a port of the machine ends the TLS handshake of a peer with this certificate.
func (m *machine) refuses(port, peer string, certificate tls.Certificate) {
	r := m.rig
	r.t.Helper()
	config, err := r.secrets.TLS(hostkey.Host)
	r.check(err)
	// By default, Go withholds a certificate whose authority the server has not named.
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &certificate, nil }
	r.await(fmt.Sprintf("port %s of host %s to refuse %s", port, m.name, peer), func() error {
		c, err := tls.DialWithDialer(&net.Dialer{Timeout: 10 * time.Second}, "tcp", m.ip+port, config)
		if err == nil { // in TLS 1.3, the server's verdict follows the client's handshake
			defer c.Close()
			c.SetDeadline(time.Now().Add(10 * time.Second))
			_, err = c.Read(make([]byte, 1))
		}
		if e, ok := errors.AsType[*net.OpError](err); ok && e.Op == "remote error" && strings.Contains(e.Error(), "certificate") {
			return nil
		}
		return errors.Join(errors.New("no TLS alert about the certificate"), err)
	})
}

func (m *machine) probe(path string) int {
	return (&clusterHost{admin: m.ip + embeddedAdmin}).probe(m.rig.ctx, path)
}

// synced returns an error unless the probe for rolling updates succeeds.
func (m *machine) synced() error {
	if code := m.probe("/servingz?synced"); code != http.StatusOK {
		return fmt.Errorf("/servingz?synced answers %d", code)
	}
	return nil
}
