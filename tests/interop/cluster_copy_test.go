//go:build interop

package interop_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// packagedSite is the three machines of docs/guide/cluster.md. The directory of each stands for both directories of
// the Debian package.
type packagedSite struct {
	*embeddedRig
	network string // as the manual names it, such as "10.0.0."
}

func newPackagedSite(t *testing.T, network string) packagedSite {
	t.Helper()
	r := newEmbeddedRig(t, hostNames[:]...)
	r.hosts[2].witness = true
	s := packagedSite{r, network}
	s.check(os.Mkdir(s.home(), 0o700))
	return s
}

// home stands for /root on all machines, so files need not be copied between them.
func (s packagedSite) home() string { return filepath.Join(s.dir, "root") }

// paths adapts the paths of the manual to m.
func (s packagedSite) paths(m *machine, text string) string {
	return strings.NewReplacer("/etc/zeoraid", m.dir, "/var/lib/zeoraid", m.dir, "/mnt/backup", s.dir+"/backup", "/root/zeoraid.", s.home()+"/zeoraid.").Replace(text)
}

// paste runs a block of the manual on m, in dir. Its commands go to the admin address of m.
func (s packagedSite) paste(m *machine, dir, block string) (out string, status int) {
	s.t.Helper()
	const stubs = `export TZ=UTC HOST=%s ZEORAID_ADMIN=%s; hostname() { echo %s; }; zeoraid() { %s "$@"; }
		systemctl() { :; }; chown() { :; }; sleep() { :; }; runuser() { shift 3; "$@"; }
		`
	block = fmt.Sprintf(stubs, m.name, m.ip+embeddedAdmin, s.network+strings.TrimPrefix(m.ip, s.subnet), s.program) +
		s.paths(m, strings.ReplaceAll(block, "-o zeoraid ", ""))
	if showsState(block) {
		block = onWideTerminal(block)
	}
	out, _, status = output(s.t, dir, "sh", "-c", "exec 2>&1\n"+block)
	return out, status
}

// writeConfiguration adapts a configuration with the addresses of the manual to m, and writes it to dir.
func (s packagedSite) writeConfiguration(m *machine, dir, text string) {
	s.t.Helper()
	for _, h := range s.hosts {
		text = regexp.MustCompile(`(?s)host `+h.name+`\n.*?</filestorage>`).ReplaceAllStringFunc(text, func(backend string) string {
			return s.paths(h, strings.ReplaceAll(backend, s.hosts[0].dir, h.dir))
		})
	}
	own := strings.NewReplacer("0.0.0.0:8", m.ip+":9", s.network, s.subnet, ":8200", embeddedCluster, "<cluster>\n", "<cluster>\nlease 10s\nlisten "+m.ip+"\n")
	s.check(errors.Join(os.MkdirAll(m.dir, 0o700), os.WriteFile(filepath.Join(dir, "zeoraid.conf"), []byte(own.Replace(s.paths(m, text))), 0o600)))
}

// serve starts the service of m. Like systemctl, it returns once the server answers.
func (s packagedSite) serve(m *machine) {
	s.t.Helper()
	cmd := exec.CommandContext(s.ctx, s.program, "serve", "-config", m.path("zeoraid.conf"))
	cmd.Env = append(os.Environ(), "TZ=UTC", "HOST="+m.name)
	m.process = start(s.t, cmd)
	go io.Copy(io.Discard, m.stdout)
	testutil.Must(s.t, m.AwaitListener(s.ctx, m.ip+embeddedAdmin))
}

// startHost installs a configuration, and the token and the secret that launch has kept, and starts the service.
func (s packagedSite) startHost(m *machine, text string) {
	s.t.Helper()
	must(s.t, s.dir, "cp", "zeoraid.token", "zeoraid.secret", s.home())
	s.writeConfiguration(m, s.home(), text)
	s.control(m, clusterBlock(s.t, "guide/cluster.md", "systemctl enable"))
	must(s.t, s.home(), "sh", "-c", "test ! -e zeoraid.token && test ! -e zeoraid.secret")
}

// launch starts all hosts with the three files in the home directory. It returns the configuration with the
// addresses of the manual.
func (s packagedSite) launch() string {
	s.t.Helper()
	s.secrets = strings.Fields(string(read(s.t, filepath.Join(s.home(), "zeoraid.secret"))))
	text := string(read(s.t, filepath.Join(s.home(), "zeoraid.conf")))
	must(s.t, s.home(), "mv", "zeoraid.token", "zeoraid.secret", s.dir)
	for _, m := range s.hosts {
		s.startHost(m, text)
	}
	s.settle()
	return text
}

// create follows "Create the cluster", and returns the result of launch.
func (s packagedSite) create() string {
	s.t.Helper()
	if out, status := s.paste(s.hosts[0], s.home(), clusterBlock(s.t, "guide/cluster.md", "zeoraid init")); status != 0 {
		s.t.Fatal(out)
	}
	return s.launch()
}

// operate pastes a block on m until it succeeds.
func (s packagedSite) operate(m *machine, block string) {
	s.t.Helper()
	s.await(block, func() error {
		if out, status := s.paste(m, m.dir, block); status != 0 {
			return fmt.Errorf("exit status %d: %s", status, out)
		}
		return nil
	})
}

// withClient calls f with a client of host two, or of host one while two is down, until it succeeds.
func (s packagedSite) withClient(f func(context.Context, *zeoclient.Storage) error) {
	s.t.Helper()
	m := s.hosts[0]
	if len(s.hosts) > 1 && s.hosts[1].process != nil {
		m = s.hosts[1]
	}
	s.await("a client of "+s.network, func() error {
		c, err := zeoclient.Open(s.ctx, zeoclient.Options{Addresses: []string{m.ip + embeddedZEO}, Storage: "1"})
		if err != nil {
			return err
		}
		defer c.Close()
		return f(s.ctx, c)
	})
}

func (s packagedSite) store(label string) {
	s.t.Helper()
	s.withClient(func(ctx context.Context, c *zeoclient.Storage) error {
		oids, err := c.NewOIDs(ctx, 1)
		if err != nil {
			return err
		}
		_, err = storage.Update(ctx, c, storage.Meta{Description: []byte(label)}, func(txn storage.Txn) error {
			return txn.Store(ctx, oids[0], 0, []byte(storagetest.Pickled(label)))
		})
		return err
	})
}

// history returns the labels of all transactions.
func (s packagedSite) history() string {
	s.t.Helper()
	var got []string
	s.withClient(func(ctx context.Context, c *zeoclient.Storage) error {
		got = nil
		for txn, err := range c.Iterate(ctx, 0, storage.MaxTID) {
			if err != nil {
				return err
			}
			got = append(got, string(txn.Description))
		}
		return nil
	})
	return strings.Join(got, " ")
}

func (s packagedSite) wantHistory(want string) {
	s.t.Helper()
	if got := s.history(); !strings.HasSuffix(got, want) {
		s.t.Errorf("the cluster in %s has the transactions %q, want %q", s.network, got, want)
	}
}

// TestTheManualCopiesACluster follows "Copy a cluster" of docs/setups/staging.md, with snapshots from different moments.
func TestTheManualCopiesACluster(t *testing.T) {
	t.Parallel()
	step := manual.Find(t, "setups/staging.md", "systemctl stop")
	setAside := step.Text
	production, staging := newPackagedSite(t, "10.0.0."), newPackagedSite(t, "10.0.1.")
	text := production.create()
	text = strings.NewReplacer(production.dir, staging.dir, "</raidstorage>", "  <backup main>\n    url "+production.dir+"/archive\n  </backup>\n</raidstorage>").Replace(text)
	for i, m := range production.hosts {
		production.store(m.name)
		production.await("a snapshot", func() error { // files come and go meanwhile
			if _, failure, status := output(t, m.dir, "cp", "-aT", m.dir, staging.hosts[i].dir); status != 0 {
				return errors.New(failure)
			}
			return os.WriteFile(staging.hosts[i].path("zeoraid.conf"), []byte(text), 0o600)
		})
	}

	one := production.hosts[0]
	if _, status := production.paste(one, one.dir, setAside); status == 0 {
		t.Fatal("the block runs in production")
	}
	for _, m := range staging.hosts {
		out, _ := staging.paste(m, m.dir, setAside)
		step.Check(out)
	}
	staging.follow(staging.hosts[0], manual.Find(t, "setups/staging.md", "sed -e"))
	staging.follow(staging.hosts[0], manual.Find(t, "setups/staging.md", "grep -E"))
	if text := staging.launch(); strings.Contains(text, production.dir) || strings.Contains(text, production.network) {
		t.Fatalf("the new file names production:\n%s", text)
	}
	if _, status := staging.paste(staging.hosts[0], staging.dir, setAside); status == 0 {
		t.Fatal("a second paste removes the new identity")
	}
	staging.follow(staging.hosts[2], manual.Find(t, "setups/staging.md", "zeoraid status"))
	cleanUp := manual.Find(t, "setups/staging.md", "rm -rf /var/lib")
	if _, status := production.paste(one, one.dir, cleanUp.Text); status == 0 {
		t.Fatal("the backup's key is deleted in production")
	}
	for _, m := range staging.hosts {
		staging.follow(m, cleanUp)
	}

	staging.store("staging")
	production.store("production")
	staging.wantHistory("one two staging")
	production.wantHistory("one two three production")
	production.settle()
}
