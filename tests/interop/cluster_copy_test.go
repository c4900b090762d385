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
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// packagedSite is the three machines of docs/cluster.md. The directory of each stands for both directories of
// the Debian package.
type packagedSite struct {
	*embeddedRig
	network string // as the manual names it, such as "10.0.0."
}

func newPackagedSite(t *testing.T, network string) packagedSite {
	t.Helper()
	r := newEmbeddedRig(t, hostNames[:]...)
	r.hosts[2].witness = true
	return packagedSite{r, network}
}

// paste runs a block of the manual on m, in dir.
func (s packagedSite) paste(m *machine, dir, block string) (failure string, status int) {
	s.t.Helper()
	stubs := fmt.Sprintf("hostname() { echo %s%s; }; systemctl() { :; }; zeoraid() { %s \"$@\"; }\n", s.network, strings.TrimPrefix(m.ip, s.subnet), s.program)
	block = strings.NewReplacer("/etc/zeoraid", m.dir, "/var/lib/zeoraid", m.dir, "-o zeoraid ", "").Replace(block)
	_, failure, status = output(s.t, dir, "sh", "-c", stubs+block)
	return failure, status
}

// create runs a block that writes the three files, installs them and starts the hosts. It returns the
// configuration with the addresses of the manual.
func (s packagedSite) create(block string) string {
	t, one := s.t, s.hosts[0]
	t.Helper()
	dir := t.TempDir()
	if failure, status := s.paste(one, dir, block); status != 0 {
		t.Fatal(failure)
	}
	s.secrets = strings.Fields(string(read(t, filepath.Join(dir, "zeoraid.secret"))))
	first, second, _ := strings.Cut(string(read(t, filepath.Join(dir, "zeoraid.conf"))), "<filestorage second>")
	text := first + "<filestorage second>" + strings.ReplaceAll(second, one.dir, s.hosts[1].dir)
	for _, m := range s.hosts {
		own := strings.NewReplacer("0.0.0.0:8", m.ip+":9", s.network, s.subnet, ":8200", embeddedCluster, "<cluster>\n", "<cluster>\nlease 10s\nlisten "+m.ip+"\n")
		s.check(errors.Join(os.MkdirAll(m.dir, 0o700), os.WriteFile(filepath.Join(dir, "zeoraid.conf"), []byte(own.Replace(text)), 0o600)))
		if failure, status := s.paste(m, dir, blocksOf(t, "cluster.md", "sh")[1]); status != 0 {
			t.Fatal(failure)
		}
		m.process = start(t, exec.CommandContext(s.ctx, s.program, "serve", "-config", m.path("zeoraid.conf"), "-host", m.name))
		go io.Copy(io.Discard, m.stdout)
	}
	s.settle()
	return text
}

// withClient calls f with a client of host two, until it succeeds.
func (s packagedSite) withClient(f func(context.Context, *zeoclient.Storage) error) {
	s.t.Helper()
	s.await("a client of "+s.network, func() error {
		c, err := zeoclient.Open(s.ctx, zeoclient.Options{Addresses: []string{s.hosts[1].ip + embeddedZEO}, Storage: "1"})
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

func (s packagedSite) wantHistory(want string) {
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
	if !strings.HasSuffix(strings.Join(got, " "), want) {
		s.t.Errorf("the cluster in %s has the transactions %q, want %q", s.network, got, want)
	}
}

// TestTheManualCopiesACluster follows docs/cluster-copy.md, with snapshots from different moments.
func TestTheManualCopiesACluster(t *testing.T) {
	t.Parallel()
	blocks := blocksOf(t, "cluster-copy.md", "sh")
	if len(blocks) != 2 {
		t.Fatalf("the page has %d blocks of commands; this test knows 2", len(blocks))
	}
	setAside, configure := blocks[0], blocks[1]
	production, staging := newPackagedSite(t, "10.0.0."), newPackagedSite(t, "10.0.1.")
	text := production.create(blocksOf(t, "cluster.md", "sh")[0])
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
		if failure, status := staging.paste(m, m.dir, setAside); status != 0 {
			t.Fatal(failure)
		}
	}
	if text := staging.create(configure); strings.Contains(text, production.dir) || strings.Contains(text, production.network) {
		t.Fatalf("the new file names production:\n%s", text)
	}
	if _, status := staging.paste(staging.hosts[0], staging.dir, setAside); status == 0 {
		t.Fatal("a second paste removes the new identity")
	}

	staging.store("staging")
	production.store("production")
	staging.wantHistory("one two staging")
	production.wantHistory("one two three production")
	production.settle()
}
