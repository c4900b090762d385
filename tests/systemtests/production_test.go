//go:build interop && linux

package systemtests

import (
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

const (
	configFile = "/etc/zeoraid/zeoraid.conf"

	// Dropped packets make NFS hang, as a server without power does. Mail keeps working.
	silenceNFS = "ip -netns files rule add sport 2049 blackhole"
	resumeNFS  = "ip -netns files rule delete sport 2049 blackhole"

	// promptly runs a command that must not wait for the share. systemd allows a mount 90 s, and a stop longer.
	promptly = "timeout 60 "

	// With testSettings, no automatic restart hides a crash. The file /run/slow-stop makes the service stop as
	// slowly as a large database does, so that it loses any race with the unmount.
	testSettings = "[Service]\nRestartSec=1h\nExecStop=sh -c '! test -e /run/slow-stop || sleep 10'\n"
)

// site is host one of the production page, and what its clients have stored.
type site struct {
	*guest
	key       string // the copy in the password manager
	documents []Document
}

// TestProductionSetupSurvivesOutagesAndReboots is one sequence, because each boot takes minutes.
func TestProductionSetupSurvivesOutagesAndReboots(t *testing.T) {
	filesDisk := filepath.Join(t.TempDir(), "files")
	testutil.Shell(t, "/sbin/mke2fs -q -t ext4 "+quote(filesDisk)+" 2G")
	s := &site{guest: newGuest(t, "one", "10.0.0.1", filesDisk)}
	s.boot(nfsUp)
	s.installPackage()
	s.createArchives()
	s.setUpAlerts()
	s.startServer()
	s.checkBackups()
	s.causeAlert()
	s.powerOffBeforeUpload() // the operator has mounted the share
	s.bootBeforeFileServer()
	s.loseFileServerDuringUpload()
	s.upgradePackage()
	s.powerOffBeforeUpload() // systemd has mounted it
	s.rehearseRestore()
}

func (g *guest) installPackage() {
	g.follow(manual.Find(g.t, "guide/backup.md", "addgroup --system"))
	g.run("cp /fixture/*.deb . && echo y | " + manual.Find(g.t, "setups/plone-catalog.md", "apt install").Text)
	g.run("! systemctl is-active zeoraid")
}

func (g *guest) mountShare() {
	t := g.t
	g.run("echo >>/etc/fstab " + quote(manual.Find(t, "guide/backup.md", "10.0.0.5:/srv/backup").Text))
	g.write("/etc/systemd/system/mnt-backup.mount.d/retry.conf", manual.Find(t, "guide/backup.md", "[Unit]").Text)
	if out := g.run(manual.Find(t, "guide/backup.md", "findmnt").Text); !strings.Contains(out, "10.0.0.5:/srv/backup") {
		t.Fatalf("the share is not mounted:\n%s", out)
	}
}

func (s *site) createArchives() {
	t := s.t
	s.run(onFiles(manual.Find(t, "guide/backup.md", "install -d -o 850").Text))
	s.run(onFiles("echo >>/etc/exports " + quote(manual.Find(t, "guide/backup.md", "(rw,sync)").Text) + " && exportfs -ra"))
	s.mountShare()
	s.follow(manual.Find(t, "setups/plone-catalog.md", "zeoraid backup init"))
	s.key = s.run("cat backup.key")
}

func (s *site) setUpAlerts() {
	t := s.t
	withoutTLS := strings.NewReplacer("tls on", "tls off", "auth on", "auth plain") // msmtpd has none
	s.write("/etc/msmtprc", withoutTLS.Replace(manual.Find(t, "guide/monitoring.md", "account default").Text))
	s.write("/etc/systemd/system/zeoraid.service.d/mail.conf", manual.Find(t, "guide/monitoring.md", "[Service]").Text)
	if out := s.run(manual.Find(t, "guide/monitoring.md", "ZEORAID_TEXT=test").Text); out != "" {
		t.Errorf("the test mail prints %q", out)
	}
	s.awaitMail("test", "on one")
}

// awaitMail waits until the page's recipient has a mail with the subject and a text that matches the pattern.
func (s *site) awaitMail(subject, pattern string) {
	s.t.Helper()
	mails := fmt.Sprintf(`sed -n '/^Subject: zeoraid: %s/,/^delivered to/p' /srv/mail`, subject)
	s.await(onFiles(mails + " | grep -z " + quote(pattern+".*delivered to oncall@example.org")))
}

// singleServer moves the backends of the page's cluster into the two directories that the package creates.
func singleServer(config string) string {
	config = regexp.MustCompile(`(?s)<cluster>.*</cluster>`).ReplaceAllString(config, "")
	backend := regexp.MustCompile(`<filestorage (\w+)>[^<]*/(\w+)/Data.fs[^<]*`)
	return backend.ReplaceAllString(config, "<filestorage $1>\npath /var/lib/zeoraid/$1/$2.fs\nblob-dir /var/lib/zeoraid/$1/$2-blobs\n")
}

func (s *site) startServer() {
	t := s.t
	s.follow(manual.Find(t, "setups/plone-catalog.md", "zeoraid init"))
	s.write("zeoraid.conf", singleServer(manual.Find(t, "setups/plone-catalog.md", "<cluster>").Text))
	s.follow(manual.Find(t, "setups/plone-catalog.md", "zeoraid check"))
	s.write("/etc/systemd/system/zeoraid.service.d/test.conf", testSettings)
	s.run(manual.Find(t, "setups/plone-catalog.md", "systemctl enable").Text)
	s.await("zeoraid status")
}

// commit stores a document in each database.
func (s *site) commit(name string, size int64) {
	s.t.Helper()
	for _, mirror := range []string{"main", "catalog"} {
		var stored Document
		s.must("Commit", Document{Mirror: mirror, Name: name, Size: size}, &stored)
		s.documents = append(s.documents, stored)
	}
}

// archived returns a script that succeeds if the file server's own disk has the last commit of each database.
func (s *site) archived() string {
	var checks []string
	for _, d := range s.documents[len(s.documents)-2:] {
		checks = append(checks, fmt.Sprintf("zeoraid log /srv/backup/%s -key-file /etc/zeoraid/keys/backup.key | grep %016x", d.Mirror, uint64(d.TID)))
	}
	return onFiles(strings.Join(checks, " && "))
}

func (g *guest) checkDocuments(documents []Document) {
	g.t.Helper()
	for _, d := range documents {
		var equal bool
		if g.must("Compare", d, &equal); !equal {
			g.t.Errorf("on %s, %v has other contents", g.name, d)
		}
	}
}

func (s *site) checkBackups() {
	s.commit("first", 1000)
	s.await(s.archived())
	status := manual.Find(s.t, "setups/plone-catalog.md", "zeoraid backup status")
	s.await("zeoraid backup status | grep -cE '(consistent point|verified restore) +[0-9]' | grep -x 4")
	s.follow(status)
}

func (s *site) causeAlert() {
	s.run("zeoraid disable second -mirror main -config " + configFile)
	s.awaitMail("member-disabled main second", "degraded")
	s.run("zeoraid recover -wait second -mirror main -config " + configFile)
}

// powerOffBeforeUpload leaves commits that only the final upload can archive.
func (s *site) powerOffBeforeUpload() {
	// The reboot undoes these changes.
	s.run(fmt.Sprintf(`touch /run/slow-stop && sed '/<backup /a interval 1h' %[1]s >/run/rare.conf &&
		mount --bind /run/rare.conf %[1]s && systemctl reload zeoraid`, configFile))
	s.commit("begins the interval", 1000)
	s.await(s.archived())
	s.commit("before the shutdown", 1000)
	s.run("! " + s.archived())
	s.powerOff()
}

func (s *site) bootBeforeFileServer() {
	s.boot(nfsDown)
	s.run(promptly + "sh -c 'until systemctl is-active zeoraid; do sleep 2; done'")
	s.run(s.archived()) // by the final upload, because the share has been down since
	s.await("systemctl is-active mnt-backup.mount | grep -x activating")
	s.run(promptly + "systemctl restart zeoraid")
	s.commit("without a file server", 1000)
	s.awaitMail("warning main", "backup")

	// The file server refuses many mounts before it exports the directory.
	s.run(onFiles("exportfs -ua") + " && " + resumeNFS)
	s.run("for attempt in $(seq 12); do ! ls /mnt/backup/main || exit; done")
	s.run(onFiles("exportfs -ra"))
	s.await(s.archived())
}

func (s *site) loseFileServerDuringUpload() {
	s.run("systemctl restart zeoraid") // a running server delays an alert that it has sent before
	s.await("zeoraid backup status")
	s.run(onFiles(": >/srv/mail"))

	// On a slow link, the upload lasts for minutes.
	s.run("tc qdisc add dev eth0 root tbf rate 400kbit burst 100k latency 2s")
	s.commit("large", 3<<20)
	s.await(`tc -statistics qdisc show dev eth0 | awk '$1 == "Sent" { exit $2 < 400000 }'`)
	s.run(silenceNFS + " && tc qdisc delete dev eth0 root")
	s.run("! " + s.archived())

	s.commit("during the outage", 1000)
	s.awaitMail("warning main", "backup")
	s.run(promptly + "systemctl restart zeoraid")
	s.commit("after the restart", 1000)
	s.checkDocuments(s.documents)
	s.run(resumeNFS)
	s.await(s.archived())
}

// upgradePackage installs the package over itself, which runs the same scripts as an upgrade.
func (s *site) upgradePackage() {
	const upgrade = "dpkg --install zeoraid_*.deb"
	const invocation = "systemctl show --property InvocationID zeoraid"
	before := s.run(invocation)
	s.run(upgrade + " && systemctl is-active zeoraid")
	if s.run(invocation) == before {
		s.t.Error("the upgrade has not restarted the service")
	}

	s.run("systemctl stop zeoraid && " + upgrade + " && systemctl is-active zeoraid | grep -x inactive")

	// An upgrade also starts a service that is waiting for its automatic restart.
	s.run("systemctl start zeoraid && systemctl kill --signal KILL --kill-who main zeoraid")
	s.await("systemctl is-active zeoraid | grep -x activating")
	s.run(upgrade + " && systemctl is-active zeoraid")
	s.commit("after the upgrades", 1000)
	s.await(s.archived())
}

func (s *site) rehearseRestore() {
	t := s.t
	g := newGuest(t, "rehearsal", "10.0.0.6", s.filesDisk)
	g.boot(nfsUp)
	g.installPackage()
	g.mountShare()
	g.write("backup.key", s.key)
	probe := manual.Find(t, "guide/backup.md", "touch /mnt/backup/probe")
	probe.Check(g.run("! " + probe.Text))

	g.write("rehearsal.conf", manual.Find(t, "guide/backup.md", "<filestorage copy>").Text)
	g.follow(manual.Find(t, "guide/backup.md", "Restore the databases > install -d"))
	g.follow(manual.Find(t, "guide/backup.md", "rehearsal.conf -yes"))
	serve := manual.Find(t, "guide/backup.md", "zeoraid serve")
	g.run("(" + serve.Text + ") >served 2>&1 &")
	serve.Check(g.await("cat served && grep -q 'ready: ' served"))
	g.checkDocuments(s.documents)
}
