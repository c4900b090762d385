package config_test

import (
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/setup/readiness"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// No machine has an address of the documentation range 203.0.113.0/24.
const watchedConfig = `<zeo>
address 127.0.0.1:8100
<ssl>
certificate $CONFIG_DIR/server.pem
authenticate $CONFIG_DIR/ca.pem
</ssl>
</zeo>
<cluster>
secret-file $CONFIG_DIR/secret
<host one>
address 203.0.113.1:8200
</host>
<host two>
address 127.0.0.1:8200
</host>
</cluster>
<raidstorage main>
state-dir $CONFIG_DIR/state
<filestorage a>
host two
path $CONFIG_DIR/disk/Data.fs
</filestorage>
<backup b>
url $CONFIG_DIR/archive
</backup>
</raidstorage>
`

// watchedHost is the directory of a healthy host two.
type watchedHost struct {
	t   *testing.T
	dir string
}

func (h watchedHost) path(name string) string { return filepath.Join(h.dir, name) }

func (h watchedHost) write(name, text string) {
	if err := errors.Join(os.MkdirAll(filepath.Dir(h.path(name)), 0o700), os.WriteFile(h.path(name), []byte(text), 0o600)); err != nil {
		h.t.Fatal(err)
	}
}

func (h watchedHost) remove(name string) {
	if err := os.RemoveAll(h.path(name)); err != nil {
		h.t.Fatal(err)
	}
}

func (h watchedHost) edit(old, text string) {
	h.write("conf", strings.Replace(watchedConfig, old, text, 1))
}

func (h watchedHost) issue(names ...string) {
	c := testutil.NewCertificate(h.t, x509.Certificate{}, nil)
	for _, name := range names {
		c.Write(h.t, h.path(name), h.path(name))
	}
}

func TestServerAndCommandFindTheSameProblems(t *testing.T) {
	t.Parallel()
	secret := strings.Repeat("s", 30)
	for name, c := range map[string]struct {
		change     func(watchedHost)
		kind, want string
		serverOnly bool // the files are valid, but differ from what runs
	}{
		"typo":            {func(h watchedHost) { h.edit("state-dir", "stat-dir") }, "config", "unknown key", false},
		"no file":         {func(h watchedHost) { h.remove("conf") }, "config", "no such file", false},
		"no program":      {func(h watchedHost) { h.edit("<backup", "on-event $CONFIG_DIR/none/mail\n<backup") }, "config", "on-event", false},
		"foreign address": {func(h watchedHost) { h.edit("127.0.0.1:8100", "203.0.113.1:8100") }, "address", "cannot take over", false},
		"lost address":    {func(h watchedHost) { h.edit("127.0.0.1:8200", "203.0.113.2:8200") }, "address", "cluster port", true},
		"expiry":          {func(watchedHost) { time.Sleep(2 * time.Hour) }, "certificate", "expired on", false},
		"other CA":        {func(h watchedHost) { h.issue("ca.pem") }, "certificate", "no longer has the issuer", true},
		"new secret":      {func(h watchedHost) { h.write("secret", secret+"2") }, "secret", "previous contents", true},
		"no state":        {func(h watchedHost) { h.remove("state") }, "state", "was removed", true},
		"damaged state":   {func(h watchedHost) { h.write("state/seen.json", "{") }, "state", "seen.json", false},
		"no disk":         {func(h watchedHost) { h.remove("disk") }, "backend", "mount its disk", false},
		"no archive":      {func(h watchedHost) { h.remove("archive") }, "backup", "holds no archive", false},
	} {
		run := func(t *testing.T) {
			h, watch := watchedHost{t, t.TempDir()}, readiness.NewWatch()
			for name, text := range map[string]string{"conf": watchedConfig, "secret": secret, "state/lock": "", "disk/Data.fs": ""} {
				h.write(name, text)
			}
			h.issue("server.pem", "ca.pem")
			if _, err := archive.Init(t.Context(), archive.Dir(h.path("archive")), archive.Options{}); err != nil {
				t.Fatal(err)
			}
			watch.Server = readiness.Server{Loaded: map[string]string{"secret-file": readiness.Digest(secret)}, StateFiles: []string{h.path("state/lock")}}
			round := func() []readiness.Finding {
				if _, err := config.Check(h.path("conf"), config.Options{Host: "two", Watch: watch}); err != nil {
					t.Fatal(err)
				}
				return watch.Result.Findings
			}
			if found := round(); found != nil {
				t.Fatalf("a healthy host: %v", found)
			}
			c.change(h)
			if found := round(); len(found) != 1 || found[0].Kind != c.kind || !strings.Contains(found[0].Text, c.want) {
				t.Errorf("the server finds %v; want %s: %s", found, c.kind, c.want)
			}
			if got := fmt.Sprint(config.Check(h.path("conf"), config.Options{Host: "two"})); !c.serverOnly && !strings.Contains(got, c.want) {
				t.Errorf("the command finds %s", got)
			}
		}
		t.Run(name, func(t *testing.T) { synctest.Test(t, run) })
	}
}
