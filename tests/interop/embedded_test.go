//go:build interop

package interop_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage/internal/access/hostkey"
)

// TestEmbeddedCluster takes clusters with embedded etcd through failures and procedures, while clients
// commit to two databases through every host. No acknowledged commit may be lost, two hosts may never
// lead at once, and each refusal must name its cause and the way out.
func TestEmbeddedCluster(t *testing.T) {
	t.Parallel()
	// The scenarios mostly wait for timers, so three at a time share one of the slots that -parallel grants.
	var group errgroup.Group
	group.SetLimit(3)
	for _, s := range []struct {
		name string
		run  func(*testing.T)
	}{
		{"most hosts are lost", mostHostsAreLost},
		{"only the secret admits", onlyTheSecretAdmits},
		{"all hosts lose their data", allHostsLoseTheirData},
		{"members follow the hosts", membersFollowTheHosts},
		{"one host loses its data", oneHostLosesItsData},
		{"a witness enables failover", aWitnessEnablesFailover},
		{"a server changes its layout", aServerChangesItsLayout},
	} {
		group.Go(func() error {
			t.Run(s.name, s.run)
			return nil
		})
	}
	group.Wait()
}

// startThreeHosts returns a healthy cluster.
func startThreeHosts(t *testing.T) (r *embeddedRig, one, two, three *machine) {
	t.Helper()
	r = newWatchedRig(t, "one", "two", "three")
	r.start(r.hosts...)
	r.settle()
	return r, r.hosts[0], r.hosts[1], r.hosts[2]
}

// hasNewMember checks that m has joined the store of before under another identity.
func (m *machine) hasNewMember(before memberIdentity) {
	m.rig.t.Helper()
	if now := m.identity(); now.Store != before.Store || now.Member == before.Member {
		m.rig.t.Fatalf("host %s had the member %+v and has %+v; want a new member of the same store", m.name, before, now)
	}
}

// runsNoMember checks that m takes no part in any store. It may still forward its clients to a leader.
func (m *machine) runsNoMember() {
	r := m.rig
	r.t.Helper()
	m.identity() // its member process answers
	if err := m.askMember(http.MethodPost, "/v3/maintenance/status", new(any)); err == nil {
		r.t.Fatalf("host %s at %s runs a member", m.name, m.ip)
	}
}

func oneHostLosesItsData(t *testing.T) {
	r, one, two, three := startThreeHosts(t)

	t.Log("the founder crashes as the leader, and returns with an empty disk")
	r.switchOver(one)
	r.settle()
	before := one.identity()
	one.crash()
	one.wipe()
	one.start()
	one.logs("etcd member created") // until then, the cluster seems healthy with the former member
	r.settle()
	one.hasNewMember(before)

	t.Log("the member data of a host is damaged")
	before = two.identity()
	two.stop()
	logs, err := filepath.Glob(filepath.Join(two.memberData(), "member", "wal", "*.wal"))
	if err != nil || len(logs) == 0 {
		t.Fatalf("no etcd log: %v", err)
	}
	r.check(os.WriteFile(logs[0], bytes.Repeat([]byte("damaged "), 1000), 0o600))
	two.start()
	two.logs("etcd member process has exited", "stop this host, rename "+two.memberData())
	r.commit(two)
	r.leader().reports("etcd member on host two is down")
	two.stop()
	r.check(os.Rename(two.memberData(), two.memberData()+".damaged"))
	two.start()
	r.settle()
	two.hasNewMember(before)

	// Without rule J7: A copy of a machine votes in place of the original, or leads with a stale
	// copy of its backend.
	t.Log("a copy of a host starts on another machine")
	before = three.identity()
	three.stop()
	clone := r.newMachine("three")
	clone.dir += "-copy"
	must(t, r.dir, "cp", "-a", three.dir, clone.dir)
	three.start()
	r.settle()
	clone.start()
	clone.reports("another server answers at "+three.ip+embeddedCluster, "give it its own name and address")
	clone.runsNoMember()

	t.Log("the copy does not replace the original")
	three.crash()
	clone.reports("the address of host three does not lead to this machine", "check -host")
	r.commit(one, two)
	clone.runsNoMember()
	three.start()
	r.settle()
	if now := three.identity(); now != before {
		t.Errorf("host three had the member %+v and has %+v", before, now)
	}
	r.audit()
}

// Without rule J5: The new store trusts a stale backend. Or an emptied host starts term 1 again,
// and H12 bars all others from leading.
func mostHostsAreLost(t *testing.T) {
	// The hosts that would found a store in a new cluster are the ones that lose their data.
	r, one, two, survivor := startThreeHosts(t)
	first := survivor.identity()

	t.Log("two hosts return with empty disks")
	r.inSync(func() { r.powerOff(one, two) })
	one.wipe()
	two.wipe()
	r.start(one, two)
	for _, m := range []*machine{one, two} {
		m.reports("no member data, and the other hosts have no quorum", "run zeoraid restore -config FILE on a surviving host")
	}

	t.Log("they found no store while the survivor is away")
	r.powerOff(survivor)
	one.reports("the first start waits for all hosts", "host three: ")
	one.runsNoMember()

	t.Log("the survivor founds a store, which has no leader until it is forced")
	survivor.start("-refound")
	one.reports("host three has a new store", "run zeoraid switchover -force on a host that has the database")
	survivor.logs("-refound has replaced the store", "run zeoraid switchover -force")
	survivor.force()
	r.settle()
	second := survivor.identity()
	if kept, _ := filepath.Glob(survivor.memberData() + ".old-*"); len(kept) != 1 || second.Store.ID == first.Store.ID {
		t.Fatalf("the store was %+v and is %+v; former member data: %q", first.Store, second.Store, kept)
	}

	t.Log("-refound is refused while a quorum answers")
	before := two.identity()
	two.stop()
	two.start("-refound")
	two.logs("-refound refused", "has a quorum", "remove the flag")
	r.settle()
	if now := two.identity(); now != before {
		t.Fatalf("host two had the member %+v and has %+v", before, now)
	}

	t.Log("a leftover flag has no effect, even while no other host answers")
	r.inSync(func() { r.powerOff(r.hosts...) })
	survivor.start("-refound")
	survivor.logs("-refound ignored: already used", "first start this host once without it")
	if now := survivor.identity(); now != second {
		t.Fatalf("the survivor had the member %+v and has %+v", second, now)
	}

	t.Log("the survivor gives up the other hosts, and commits alone")
	r.mirrorKeys = "write-quorum 1"
	r.powerOff(survivor)
	survivor.start()
	survivor.identity()
	r.powerOff(survivor)
	survivor.start("-refound")
	survivor.force()
	r.commit(survivor)

	t.Log("the lost hosts return with their data, and would have a quorum in the former store")
	for _, m := range []*machine{one, two} {
		// A host whose first probe times out starts its member, so each returns alone, until it has heard.
		r.await("host "+m.name+" to give up its member", func() error {
			m.start()
			defer r.powerOff(m)
			m.reports("host three has replaced this host's store with -refound", "run zeoraid restore -config FILE on this host")
			if id := m.identity(); id.Member != 0 {
				return fmt.Errorf("the host still has the member %+v", id)
			}
			return nil
		})
	}

	t.Log("they remember that while the survivor is away")
	r.powerOff(survivor)
	for _, m := range []*machine{one, two} {
		m.start()
		m.reports("no quorum to admit it", "host three: ", "start the missing hosts")
		m.runsNoMember()
	}
	r.powerOff(one, two)
	survivor.start()
	r.commit(survivor)

	t.Log("-refound lets them join the new store")
	one.start("-refound")
	two.start("-refound")
	r.audit()
}

// archived returns an error unless the archives can restore the last transaction of each database.
func (r *embeddedRig) archived() error {
	_, st, err := r.findLeader()
	if err != nil {
		return err
	}
	for _, m := range st.Mirrors {
		if len(m.Backups) != 1 || m.Backups[0].RestorableThrough != m.LastTID {
			return fmt.Errorf("mirror %s ends at %v, and has the backups %+v", m.Name, m.LastTID, m.Backups)
		}
	}
	return nil
}

func allHostsLoseTheirData(t *testing.T) {
	r, one, two, three := startThreeHosts(t)
	first := one.identity()

	t.Log("all state directories are lost, while the founder's backends are stale")
	one.crash()
	r.commit(two, three)
	r.powerOff(two, three)
	for _, m := range r.hosts {
		r.check(os.RemoveAll(m.path("disk", "state")))
	}
	r.archives = t.TempDir()
	for _, db := range embeddedDatabases() {
		must(t, r.archives, r.program, "backup", "init", db)
	}
	r.start(one, two)
	one.reports("the first start waits for all hosts", "host three: ")
	one.runsNoMember()
	three.start()
	r.settle()
	second := one.identity()

	t.Log("all disks are lost, and a host other than the founder is restored as the manual says")
	r.inSync(func() {
		r.await("complete backups", r.archived)
		r.powerOff(r.hosts...)
	})
	for _, m := range r.hosts {
		m.wipe()
	}
	r.install(three)
	for _, db := range embeddedDatabases() {
		must(t, three.dir, r.program, "restore", "-config", "zeoraid.conf", "-blob-dir", three.path("disk", db+"-blobs"), db+"/offsite", three.path("disk", db+".fs"))
		must(t, three.dir, r.program, "backup", "adopt", "-config", "zeoraid.conf", db+"/offsite")
	}
	three.start("-force", "1/three,catalog/three")
	one.neverLead, two.neverLead = true, true
	r.start(one, two)
	r.settle()
	three.logs("forced start")

	t.Log("the temporary settings are removed, and another host continues the backups")
	for _, m := range r.hosts {
		m.stop()
		m.neverLead = false
		m.start()
		r.settle()
	}
	r.inSync(func() { r.await("complete backups", r.archived) })
	if third := one.identity(); first.Store == second.Store || second.Store == third.Store {
		t.Errorf("a new store has the id of a former one: %+v, %+v, %+v", first, second, third)
	}
	r.audit()
}

// clientFiles is the result of zeoraid certificate.
type clientFiles struct {
	section     string // for the client's configuration
	certificate tls.Certificate
	authorities *x509.CertPool
}

func (m *machine) issue() (files clientFiles) {
	r := m.rig
	r.t.Helper()
	dir := r.t.TempDir()
	out := must(r.t, dir, r.program, "certificate", "-config", m.path("zeoraid.conf"), "app")
	_, section, _ := strings.Cut(out, "<ssl>")
	files.section, files.authorities = "<ssl>"+section, x509.NewCertPool()
	trusted, err := os.ReadFile(filepath.Join(dir, "app-ca.pem"))
	r.check(err)
	files.authorities.AppendCertsFromPEM(trusted)
	files.certificate, err = tls.LoadX509KeyPair(filepath.Join(dir, "app.pem"), filepath.Join(dir, "app.pem"))
	r.check(err)
	return files
}

// useFiles gives the ledger's clients a certificate and authorities.
func (r *embeddedRig) useFiles(certificate, authorities clientFiles) {
	r.ledger.tls.Store(&tls.Config{Certificates: []tls.Certificate{certificate.certificate}, RootCAs: authorities.authorities, ServerName: hostkey.ServerName})
}

// Without rule J6: An application changes the record. The token, which crosses the network in clear
// text, reveals the secret.
func onlyTheSecretAdmits(t *testing.T) {
	r := newWatchedRig(t, "one", "two", "three")
	one, two, three := r.hosts[0], r.hosts[1], r.hosts[2]
	r.zeoKeys = "client-certificates true"
	old, wrong := r.secrets[0], rand.Text()
	startWithWrongSecret := func(m *machine) {
		r.secrets = hostkey.Secrets{wrong}
		m.start()
		r.secrets = hostkey.Secrets{old}
	}
	const otherSecret = ": it has another secret; install the same secret file on all hosts"

	t.Log("a host has a wrong secret at the first start")
	r.start(one, two)
	files := one.issue()
	r.useFiles(files, files)
	startWithWrongSecret(three)
	one.reports("host three" + otherSecret)
	three.reports("host one" + otherSecret)
	one.runsNoMember()
	three.stop()
	three.start()
	r.settle()

	t.Log("a host has a wrong secret later")
	three.stop()
	startWithWrongSecret(three)
	one.reports("host three" + otherSecret)
	three.reports("host one" + otherSecret)
	r.commit(one, two)
	three.stop()
	three.start()
	r.settle()

	t.Log("the host ports refuse all but hosts, and the ZEO port all but clients")
	hostCertificate := func(secret string) tls.Certificate {
		config, err := hostkey.Secrets{secret}.TLS(hostkey.Host)
		r.check(err)
		return config.Certificates[0]
	}
	hostPorts := []string{embeddedCluster, embeddedPeer, embeddedClient}
	for _, m := range r.hosts {
		for _, port := range hostPorts {
			m.refuses(port, "a client", files.certificate)
		}
		for _, port := range append(hostPorts, embeddedZEO) {
			m.refuses(port, "a peer without a certificate", tls.Certificate{})
			m.refuses(port, "a host of another cluster", hostCertificate(wrong))
		}
	}

	t.Log("Python clients use the printed section")
	r.await("the Python clients to commit", func() error {
		ctx, cancel := context.WithTimeout(r.ctx, embeddedTimeout)
		defer cancel()
		cmd := command(ctx, interpreter(t, "RAIDSTORAGE_PYTHON"), filepath.Join("testdata", "certificate_client.py"), files.section, two.ip+embeddedZEO)
		cmd.Env = withPythonClient(t)
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("%w:\n%s", err, out)
		}
		return nil
	})

	t.Log("the secret is rotated")
	next := rand.Text()
	rollOut := func(secrets ...string) clientFiles {
		r.secrets = secrets
		for _, m := range r.hosts {
			m.stop()
			m.start()
			r.await("host "+m.name+" to be in sync", m.synced)
			r.commit(r.hosts...)
		}
		return one.issue()
	}
	r.useFiles(files, rollOut(old, next))
	renewed := rollOut(next, old)
	r.useFiles(renewed, renewed)
	rollOut(next)
	for _, m := range r.hosts {
		m.refuses(embeddedZEO, "a client of the former secret", files.certificate)
		for _, port := range hostPorts {
			m.refuses(port, "a host of the former secret", hostCertificate(old))
		}
	}
	r.audit()
}

func membersFollowTheHosts(t *testing.T) {
	r, one, two, three := startThreeHosts(t)

	t.Log("add a host")
	four := r.newMachine("four")
	r.hosts = append(r.hosts, four)
	four.start()
	four.reports("the cluster does not list this host", "run zeoraid reload")
	r.reload()
	r.settle()

	t.Log("remove the founder, which keeps running")
	r.switchOver(two)
	r.hosts = r.others(one)
	r.reload()
	r.await("the member of host one to be removed", func() error { return r.membersMatch(two) })
	one.logs("the cluster does not list this host")
	one.stop()
	r.settle()

	t.Log("replace a lost host by an empty machine at another address")
	replace := func(former, next *machine) {
		r.hosts[slices.Index(r.hosts, former)] = next
		next.start()
		next.reports("knows this host at "+former.ip+embeddedCluster, "if it has moved, run zeoraid reload")
		r.reload()
		r.settle()
	}
	r.switchOver(four)
	r.settle()
	before := two.identity()
	r.powerOff(two)
	two.wipe()
	replacement := r.newMachine("two")
	replace(two, replacement)
	replacement.hasNewMember(before)

	t.Log("move a host with its data to another address")
	before = three.identity()
	three.stop()
	moved := r.newMachine("three")
	replace(three, moved)
	moved.hasNewMember(before)

	t.Log("the new members form a quorum")
	four.crash()
	r.commit(replacement, moved)
	four.start()
	r.audit()
}

func aWitnessEnablesFailover(t *testing.T) {
	r := newWatchedRig(t, "one", "two", "witness")
	r.start(r.hosts...)
	for _, m := range r.hosts {
		t.Logf("the machine of host %s is lost", m.name)
		if r.settle(); !m.witness {
			r.switchOver(m)
			r.settle()
		}
		r.powerOff(m)
		r.commit(r.others(m)...)
		r.leader().reports("etcd member on host " + m.name + " is down")
		m.start()
	}
	r.audit()
}

func aServerChangesItsLayout(t *testing.T) {
	r := newWatchedRig(t, "one", "two", "three")
	hosts, server := r.hosts, r.hosts[2]
	r.hosts, r.mirrorKeys = []*machine{server}, "write-quorum 1"
	server.start()
	r.commit(server)

	t.Log("a single server becomes a host")
	r.hosts = hosts
	r.start(r.others(server)...)
	hosts[0].reports("the first start waits for all hosts", "host three: ")
	server.stop()
	server.start("-adopt")
	r.settle()

	changeStore := func(change func()) {
		var leader *machine
		r.inSync(func() {
			leader = r.leader()
			r.powerOff(r.hosts...)
		})
		change()
		r.start(r.hosts...)
		leader.reports("but this host has seen")
		leader.force()
		r.settle()
	}
	t.Log("from embedded to external etcd")
	changeStore(func() { r.useExternalEtcd(1) })
	t.Log("from external to embedded etcd")
	changeStore(func() {
		r.etcd = ""
		for _, m := range r.hosts {
			r.check(os.RemoveAll(m.memberData())) // as in a cluster that has never had members
		}
	})
	r.audit()
}
