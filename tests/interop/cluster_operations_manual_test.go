//go:build interop

package interop_test

import (
	"bufio"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/access/hostkey"
	"github.com/zeoraid/raidstorage/internal/testkit/manual"
)

// clusterBlock returns a block of a page, for a test that leaves the check of its output to another.
func clusterBlock(t *testing.T, page, words string) string {
	t.Helper()
	block, err := manual.Lookup(page, words)
	if err != nil {
		t.Fatal(err)
	}
	return block.Text
}

// showsState reports whether a block only displays a state, which an operator would poll.
func showsState(block string) bool {
	return regexp.MustCompile(`zeoraid (status|clients|backup status|restore -config \S+\n)`).MatchString(block)
}

// control runs a block on m up to its last systemctl, whose part the test plays. It returns the rest.
func (s packagedSite) control(m *machine, block string) (rest string) {
	s.t.Helper()
	for line := range strings.Lines(block) {
		words := strings.Fields(line)
		if words[0] != "systemctl" {
			rest += line
			continue
		}
		if out, status := s.paste(m, s.home(), rest+":"); status != 0 {
			s.t.Fatalf("%s%s", rest, out)
		}
		rest = ""
		if words[1] != "start" && words[1] != "enable" {
			m.stop()
		}
		if words[1] != "stop" && words[1] != "disable" {
			s.serve(m)
		}
	}
	return rest
}

// follow runs a step on m, and checks its output. Like an operator, it repeats a command that is refused, and
// a display until the expected state is reached.
func (s packagedSite) follow(m *machine, step *manual.Step) {
	s.t.Helper()
	block, out := s.control(m, step.Text), ""
	if block == "" {
		return
	}
	s.await(step.Text, func() error {
		var status int
		out, status = s.paste(m, s.home(), "export ZEORAID_CONFIG=/etc/zeoraid/zeoraid.conf\n"+block)
		if showsState(block) {
			return manual.Match(step.Output, out)
		} else if status != 0 {
			return fmt.Errorf("exit status %d: %s", status, out)
		}
		return nil
	})
	if step.Output != "" {
		step.Check(out)
	}
}

// switchOver is like [embeddedRig.switchOver], with the token.
func (s packagedSite) switchOver(m *machine) {
	s.t.Helper()
	s.operate(m, "zeoraid switchover "+m.name+" -config /etc/zeoraid/zeoraid.conf")
}

// configure installs a configuration with the addresses of the manual on all hosts.
func (s packagedSite) configure(text string) {
	s.t.Helper()
	for _, m := range s.hosts {
		s.writeConfiguration(m, m.dir, text)
	}
}

// connectPython keeps a Python client with a configuration of the manual connected to host two, until the result is called.
func (s packagedSite) connectPython(configuration string) (disconnect func()) {
	s.t.Helper()
	configuration = strings.NewReplacer("server 10.0.0.1:8100", "", "10.0.0.2:8100", s.hosts[1].ip+embeddedZEO, "/var/lib/app", s.home()).Replace(configuration)
	const script = "import sys, ZODB.config; s = ZODB.config.storageFromString(sys.argv[1]); print(len(s), flush=True); sys.stdin.read(); s.close()"
	p := startPython(s.ctx, s.t, "-c", script, configuration)
	if !bufio.NewScanner(p.stdout).Scan() {
		s.t.Fatalf("%s%s", configuration, p.output())
	}
	go io.Copy(io.Discard, p.stdout)
	return func() {
		s.check(p.stdin.Close())
		p.wait(s.ctx, s.t)
	}
}

// TestTheManualSetsUpAndChangesACluster follows docs/guide/cluster.md, and the planned procedures of docs/guide/cluster-operations.md.
func TestTheManualSetsUpAndChangesACluster(t *testing.T) {
	t.Parallel()
	s := newPackagedSite(t, "10.0.0.")
	one, two, three := s.hosts[0], s.hosts[1], s.hosts[2]
	s.follow(one, manual.Find(t, "guide/cluster.md", "zeoraid init"))
	text := s.launch()
	s.switchOver(one)
	s.follow(three, manual.Find(t, "guide/cluster.md", "zeoraid status"))
	s.store("first")
	disconnect := s.connectPython(clusterBlock(t, "guide/cluster.md", "<zeoclient>"))
	s.follow(three, manual.Find(t, "guide/cluster.md", "zeoraid clients"))
	disconnect()

	t.Log("a backup is added")
	s.follow(one, manual.Find(t, "guide/cluster.md", "zeoraid add backup"))
	for _, m := range s.others(one) {
		must(t, s.home(), "cp", one.path("backup.key"), ".")
		s.follow(m, manual.Find(t, "guide/cluster.md", "600 backup.key"))
		s.operate(m, "export ZEORAID_CONFIG=/etc/zeoraid/zeoraid.conf\n"+clusterBlock(t, "guide/cluster.md", "zeoraid add backup"))
	}
	const added = "<backup offsite>\nurl /mnt/backup/site\nkey-file /etc/zeoraid/backup.key\n</backup>\n"
	text = strings.Replace(text, "</raidstorage>", added+"</raidstorage>", 1)
	s.follow(two, manual.Find(t, "guide/cluster.md", "zeoraid reload"))
	s.follow(two, manual.Find(t, "guide/cluster.md", "zeoraid backup status"))
	// The listed protection depends on the addresses, so this file keeps the page's. The check opens no connection.
	unstarted := &machine{name: one.name, ip: one.ip, dir: s.home()}
	must(t, one.dir, "cp", "zeoraid.token", "zeoraid.secret", "backup.key", unstarted.dir)
	s.check(os.WriteFile(unstarted.path("zeoraid.conf"), []byte(s.paths(unstarted, text)), 0o600))
	s.follow(unstarted, manual.Find(t, "guide/security.md", "Secure the ports > zeoraid check"))

	t.Log("the configuration changes")
	s.follow(two, manual.Find(t, "guide/cluster-operations.md", "Check the cluster > zeoraid status"))
	s.follow(three, manual.Find(t, "guide/cluster-operations.md", "zeoraid switchover two"))
	text = strings.ReplaceAll(text, "#pack-", "pack-")
	s.configure(text)
	s.follow(one, manual.Find(t, "guide/cluster-operations.md", "zeoraid check"))
	s.follow(one, manual.Find(t, "guide/cluster-operations.md", "Change the configuration > zeoraid reload"))

	s.addMoveAndRemoveAHost(text)
	s.rotateTheSecret()
	s.wantHistory("first four moved round1 round2 round3")

	t.Log("clients need certificates")
	s.follow(one, manual.Find(t, "setups/certificates.md", "zeoraid.conf app"))
	s.configure(strings.Replace(text, "<zeo>", "<zeo>\nclient-certificates true", 1))
	for _, m := range s.hosts {
		s.follow(m, manual.Find(t, "guide/cluster-operations.md", "Restart the hosts > systemctl restart"))
		s.settle()
	}
	s.switchOver(one)
	two.refuses(embeddedZEO, "a client without a certificate", tls.Certificate{})
	defer s.connectPython(clusterBlock(t, "setups/certificates.md", "<clientstorage>"))()
	s.follow(one, manual.Find(t, "setups/certificates.md", "Require client certificates > zeoraid clients"))
}

func (s packagedSite) addMoveAndRemoveAHost(original string) {
	t, one, hosts := s.t, s.hosts[0], s.hosts
	t.Log("a host is added")
	four := s.newMachine("four")
	s.hosts = append(hosts[:3:3], four)
	text := strings.NewReplacer("</cluster>", clusterBlock(t, "guide/cluster-operations.md", "<host four>")+"</cluster>",
		"</raidstorage>", clusterBlock(t, "guide/cluster-operations.md", "<filestorage third>")+"</raidstorage>").Replace(original)
	s.configure(text)
	must(t, one.dir, "cp", "zeoraid.token", "zeoraid.secret", "backup.key", four.dir)
	s.serve(four)
	s.follow(one, manual.Find(t, "guide/cluster-operations.md", "Add a host > zeoraid reload"))
	s.follow(one, manual.Find(t, "guide/cluster-operations.md", "Add a host > zeoraid status"))
	s.settle()
	s.store("four")
	s.follow(one, manual.Find(t, "guide/cluster-operations.md", "zeoraid verify"))

	t.Log("the host gets another address")
	four.ip = s.subnet + "5"
	s.configure(strings.Replace(text, "10.0.0.4:", "10.0.0.5:", 1))
	s.follow(four, manual.Find(t, "setups/cluster-changes.md", "Change the address of one host > systemctl"))
	s.follow(one, manual.Find(t, "setups/cluster-changes.md", "Change the address of one host > zeoraid reload"))
	s.settle()
	s.store("moved")

	t.Log("the host is removed")
	s.switchOver(one)
	s.hosts = hosts
	s.configure(original)
	s.follow(one, manual.Find(t, "guide/cluster-operations.md", "Remove a host > zeoraid reload"))
	s.follow(four, manual.Find(t, "guide/cluster-operations.md", "Remove a host > systemctl"))
	s.settle()
}

func (s packagedSite) rotateTheSecret() {
	t := s.t
	t.Log("the secret is rotated")
	former, err := s.secrets.TLS(hostkey.Host)
	s.check(err)
	s.follow(s.hosts[0], manual.Find(t, "setups/certificates.md", "mkdir rotation"))
	for _, round := range []string{"round1", "round2", "round3"} {
		step := manual.Find(t, "setups/certificates.md", "600 rotation/round1")
		step.Text = strings.Replace(step.Text, "round1", round, 1)
		s.secrets = strings.Fields(string(read(t, filepath.Join(s.home(), "rotation", round))))
		for _, m := range s.hosts {
			s.follow(m, step)
			s.settle()
		}
		s.store(round)
	}
	for _, m := range s.hosts {
		m.refuses(embeddedCluster, "a host of the former secret", former.Certificates[0])
	}
}

// TestTheManualRepairsACluster follows the procedures of docs/guide/cluster-operations.md for damaged and lost hosts.
func TestTheManualRepairsACluster(t *testing.T) {
	t.Parallel()
	s := newPackagedSite(t, "10.0.0.")
	one, two, three := s.hosts[0], s.hosts[1], s.hosts[2]
	text := s.create()
	s.switchOver(one)
	s.store("first")
	replace := func(machines ...*machine) {
		t.Helper()
		for _, m := range machines {
			s.check(os.RemoveAll(m.dir))
			s.startHost(m, text)
		}
		s.follow(one, manual.Find(t, "guide/cluster-operations.md", "Replace a lost host > zeoraid status"))
		s.settle()
	}

	t.Log("the etcd data of a host is replaced")
	before := two.identity()
	s.follow(two, manual.Find(t, "guide/cluster-operations.md", "1-state/etcd"))
	s.store("damaged")
	s.settle()
	two.hasNewMember(before)

	t.Log("the only host that is in sync is lost")
	s.switchOver(two)
	one.stop()
	s.store("lost")
	s.powerOff(two)
	s.serve(one)
	s.await("the host to fail to lead", func() error {
		_, status := one.run("status")
		return containsAll(status, []string{"this host could not lead"})
	})
	s.follow(one, manual.Find(t, "guide/cluster-operations.md", "zeoraid switchover -force"))
	s.store("forced")
	replace(two)

	// The host may replace its etcd member at any time after this, so the next part needs no quorum.
	t.Log("a host is reverted")
	two.stop()
	must(t, s.dir, "cp", "-a", two.dir, "snapshot")
	s.serve(two)
	s.store("snapshot")
	s.settle()
	s.store("later") // with the host in sync
	two.stop()
	s.check(errors.Join(os.RemoveAll(two.dir), os.Rename(filepath.Join(s.dir, "snapshot"), two.dir)))
	s.serve(two)
	s.follow(one, manual.Find(t, "setups/snapshots.md", "If one host was reverted > zeoraid status"))
	s.follow(one, manual.Find(t, "setups/snapshots.md", "zeoraid recover"))
	s.operate(one, "zeoraid status") // exits with 0 only without a warning
	s.settle()

	t.Log("most hosts are lost")
	s.powerOff(two, three)
	s.follow(one, manual.Find(t, "guide/cluster-operations.md", "Preview the restore > zeoraid restore"))
	s.follow(one, manual.Find(t, "guide/cluster-operations.md", "zeoraid.conf -yes"))
	s.store("restored")
	replace(two, three)

	t.Log("the cluster becomes a single server")
	s.switchOver(one)
	for _, m := range s.others(one) {
		s.follow(m, manual.Find(t, "setups/cluster-changes.md", "Convert a cluster to a single server > systemctl disable"))
	}
	s.follow(one, manual.Find(t, "setups/cluster-changes.md", "Convert a cluster to a single server > systemctl stop"))
	text = regexp.MustCompile(`(?s)\n<cluster>.*</cluster>|<filestorage second>.*?</filestorage>|host one\n|create-dir true`).ReplaceAllString(text, "")
	s.hosts = s.hosts[:1]
	s.configure(strings.Replace(text, "<raidstorage 1>", "<raidstorage 1>\nstate-dir /var/lib/zeoraid/1-state", 1))
	s.follow(one, manual.Find(t, "setups/cluster-changes.md", "former-cluster"))
	s.store("single")
	if history := s.history(); !regexp.MustCompile(`^first damaged forced snapshot later .*restored single$`).MatchString(history) {
		t.Errorf("the database has the transactions %q", history)
	}
}
