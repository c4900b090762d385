//go:build interop

package interop_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/manual"
)

// productionSite is the machines of docs/setups/plone-catalog.md.
type productionSite struct {
	*productionNetwork
	venv          string // has Plone
	one, two, app *productionMachine
	hosts         []*productionMachine
	key           string // the copy in the password manager
}

// TestTheManualTakesPloneToProduction follows docs/setups/plone-catalog.md, with the guide's drill and rehearsal.
// Plone runs as root. Shared directories hold the backups and the mail. Package systemtests has the steps that need apt,
// systemd, NFS or a mail server.
func TestTheManualTakesPloneToProduction(t *testing.T) {
	t.Parallel()
	python := os.Getenv("RAIDSTORAGE_PLONE")
	if python == "" {
		t.Fatal("set RAIDSTORAGE_PLONE to a Python with .ci/requirements-plone-pinned.txt installed")
	}
	if !isolate(t) {
		return
	}
	s := &productionSite{productionNetwork: newProductionNetwork(t), venv: filepath.Dir(filepath.Dir(python))}
	for i, name := range []string{"one", "two", "three"} {
		s.hosts = append(s.hosts, s.boot(name, "rw").connect(fmt.Sprint("10.0.0.", i+1)))
		s.installPackage(s.hosts[i])
	}
	s.one, s.two, s.app = s.hosts[0], s.hosts[1], s.boot("app", "ro").connect("10.0.0.4")
	s.createArchives()
	s.startCluster()
	s.connectPlone()
	s.two.repeat(manual.Find(t, "setups/plone-catalog.md", "zeoraid backup status"), 0)
	s.runDrill()
	s.checkPacks()
	s.rehearseRestore()
}

func (s *productionSite) installPackage(m *productionMachine) {
	m.follow(manual.Find(s.t, "guide/backup.md", "addgroup --system"))
	m.run("sh '" + s.source + "/packaging/debian/postinst' configure")
}

func (s *productionSite) createArchives() {
	t := s.t
	s.boot("files", "rw").run(manual.Find(t, "guide/backup.md", "install -d -o 850").Text)
	s.one.follow(manual.Find(t, "setups/plone-catalog.md", "zeoraid backup init"))
	s.key = s.one.run("cat backup.key")
}

// startHost starts the server in a process group of its own, whose id is in /run/pid.
func (m *productionMachine) startHost() {
	m.run(`cd /; ZEORAID_MAILTO=oncall@example.org setsid setpriv --reuid zeoraid --regid zeoraid --init-groups --no-new-privs \
		zeoraid serve -config /etc/zeoraid/zeoraid.conf </dev/null >>/run/log 2>&1 &
		echo $! >/run/pid`)
}

func (s *productionSite) startCluster() {
	t := s.t
	s.one.follow(manual.Find(t, "setups/plone-catalog.md", "zeoraid init"))
	// The only change to the page: a busy machine must not cause a failover.
	configuration := manual.Find(t, "setups/plone-catalog.md", "<cluster>").Text
	s.one.write("zeoraid.conf", strings.Replace(configuration, "<cluster>\n", "<cluster>\nlease 10s\n", 1))
	for _, m := range s.hosts {
		for _, name := range []string{"zeoraid.conf", "zeoraid.token", "zeoraid.secret", "backup.key"} {
			m.write(name, string(read(t, s.one.path(name))))
		}
		m.follow(manual.Find(t, "setups/plone-catalog.md", "zeoraid check"))
	}
	for _, m := range s.hosts {
		m.run("rm zeoraid.token zeoraid.secret backup.key")
		m.startHost()
	}
	status := manual.Find(t, "setups/plone-catalog.md", "Start the hosts > zeoraid status")
	for _, m := range s.hosts {
		m.repeat(status, 0)
	}
}

func (s *productionSite) createInstance(m *productionMachine) {
	m.run("mkdir -p /srv/plone && ln -s '" + s.venv + "' /srv/plone/venv")
	m.dir = "/srv/plone"
	m.run(manual.Find(s.t, "setups/plone-catalog.md", "mkwsgiinstance").Text, "admin\n", productionPassword, productionPassword)
}

func (s *productionSite) connectPlone() {
	t, app := s.t, s.app
	s.createInstance(app)
	app.write("instance/etc/zope.conf", manual.Find(t, "setups/plone-catalog.md", "Create an instance > <zodb_db").Text)
	app.write("create_site.py", manual.Find(t, "setups/plone-catalog.md", "import transaction").Text)
	app.follow(manual.Find(t, "setups/plone-catalog.md", "zconsole run"))
	app.serve(manual.Find(t, "setups/plone-catalog.md", "Start Plone and store a file > runwsgi"))
	before := s.lastTransactions()
	s.upload(manual.Find(t, "setups/plone-catalog.md", "Stored before"), "")
	for i, tid := range s.lastTransactions() {
		if tid == before[i] {
			t.Errorf("the upload has not changed both databases: one still ends at %s", tid)
		}
	}
}

// upload runs a step that stores a file. With a name, it stores that file instead of the page's.
func (s *productionSite) upload(step *manual.Step, name string) {
	s.t.Helper()
	text := step.Text
	if name != "" {
		text = strings.NewReplacer("before.txt", name, "the drill", "the restore").Replace(text)
	}
	out := s.app.run(text, productionPassword)
	step.Check(out)
	if !strings.HasSuffix(out, step.Output) { // Check accepts any number
		s.t.Fatalf("the upload has failed: %s", out)
	}
}

// lastTransactions returns the last tids of main and catalog.
func (s *productionSite) lastTransactions() (tids [2]string) {
	s.t.Helper()
	for i, mirror := range []string{"main", "catalog"} {
		s.await(func() error {
			out, err := s.two.try("zeoraid details -mirror " + mirror)
			found := regexp.MustCompile(`last transaction +(\w{16})`).FindStringSubmatch(out)
			if found == nil {
				return errors.Join(err, errors.New(out))
			}
			tids[i] = found[1]
			return nil
		})
	}
	return tids
}

func (s *productionSite) runDrill() {
	t := s.t
	s.two.follow(manual.Find(t, "guide/cluster-operations.md", "Switch off the leader > zeoraid switchover"))
	s.two.repeat(manual.Find(t, "setups/plone-catalog.md", "Start the hosts > zeoraid status"), 0)
	s.one.run("ip link set eth0 down && kill -KILL -$(cat /run/pid)") // no peer sees a connection close
	s.upload(manual.Find(t, "setups/plone-catalog.md", "Stored during"), "")
	s.two.repeat(manual.Find(t, "guide/cluster-operations.md", "Check the survivors > zeoraid status"), 2)
	s.awaitMail(manual.Find(t, "guide/cluster-operations.md", "member-failed").Text)
	s.one.run("ip link set eth0 up")
	s.one.startHost()
	s.two.repeat(manual.Find(t, "guide/cluster-operations.md", "Bring the host back > zeoraid status"), 0)
	s.two.repeat(manual.Find(t, "setups/plone-catalog.md", "zeoraid backup status"), 0)
}

func (s *productionSite) checkPacks() {
	t := s.t
	pack := manual.Find(t, "setups/plone-catalog.md", "zeoraid pack")
	references := "venv/bin/python '" + s.source + "/tests/interop/testdata/production/references.py' "
	s.app.run(references + "create")
	out := s.two.run(pack.Text)
	pack.Check(out)
	if strings.Count(out, "pack: packed to") != 2 {
		t.Errorf("not both databases were packed:\n%s", out)
	}
	s.two.run(strings.Replace(pack.Text, "-days 7", "-days 0", 1)) // as if a week had passed
	s.app.run(references + "follow")
}

func (s *productionSite) rehearseRestore() {
	t := s.t
	m := s.boot("rehearsal", "ro")
	s.installPackage(m)
	s.createInstance(m)
	m.dir = m.home
	m.write("backup.key", s.key)

	m.write("rehearsal.conf", manual.Find(t, "guide/backup.md", "<filestorage copy>").Text)
	preview := manual.Find(t, "guide/backup.md", "Restore the databases > install -d")
	var out string
	awaitPreview := func(texts ...string) {
		s.await(func() error { out = m.run(preview.Text); return containsAll(out, texts) })
	}
	// The archive of the catalog misses the last upload, which a consistent restore must omit in main too.
	upload := manual.Find(t, "setups/plone-catalog.md", "Stored before")
	s.upload(upload, "archived.txt")
	point := s.lastTransactions()
	awaitPreview("up to "+point[0], "up to "+point[1])
	s.two.run("chmod -R a-w /mnt/backup/catalog")
	s.upload(upload, "split.txt")
	awaitPreview("ends at "+s.lastTransactions()[0], "ends at "+point[1])
	preview.Check(out)
	m.follow(manual.Find(t, "guide/backup.md", "rehearsal.conf -yes"))
	m.serve(manual.Find(t, "guide/backup.md", "zeoraid serve"))

	m.dir = "/srv/plone"
	local := strings.NewReplacer("10.0.0.1:8100", "127.0.0.1:8100", "server 10.0.0.2:8100", "")
	m.write("instance/etc/zope.conf", local.Replace(manual.Find(t, "setups/plone-catalog.md", "<zodb_db").Text))
	m.serve(manual.Find(t, "setups/plone-catalog.md", "runwsgi"))
	m.follow(manual.Find(t, "setups/plone-catalog.md", "@search"))
	for name, want := range map[string]string{"archived.txt": "200", "split.txt": "404"} {
		if got := m.run("curl -sS -o /dev/null -w '%{http_code}' http://127.0.0.1:8080/Plone/++api++/" + name); got != want {
			t.Errorf("the restored site answers %s for %s, want %s", got, name, want)
		}
	}
	s.upload(upload, "afterwards.txt") // production still commits
}
