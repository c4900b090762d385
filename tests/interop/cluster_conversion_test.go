//go:build interop

package interop_test

import (
	"fmt"
	"io"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/manual"
)

// TestTheManualConvertsAServerAndReturnsToZEO follows "Convert a single server to a cluster" with a server that has
// two backends, and then "Return to a single ZEO server".
func TestTheManualConvertsAServerAndReturnsToZEO(t *testing.T) {
	t.Parallel()
	s := newPackagedSite(t, "10.0.0.")
	hosts := s.hosts
	one, two := hosts[0], hosts[1]
	if out, status := s.paste(one, s.home(), clusterBlock(t, "guide/cluster.md", "zeoraid init")); status != 0 {
		t.Fatal(out)
	}
	s.secrets = strings.Fields(string(read(t, s.home()+"/zeoraid.secret")))
	must(t, s.home(), "mv", "zeoraid.token", "zeoraid.secret", s.dir)
	const second = "<filestorage second>\nhost one\npath /var/lib/zeoraid/disk2/Data.fs\nblob-dir /var/lib/zeoraid/disk2/blobs\n</filestorage>\n"
	text := strings.NewReplacer("<filestorage second>", second+"<filestorage third>",
		"<raidstorage 1>", "<raidstorage 1>\nstate-dir /var/lib/zeoraid/state").Replace(string(read(t, s.home()+"/zeoraid.conf")))

	s.hosts = hosts[:1]
	must(t, s.dir, "mkdir", "-p", one.path("db"), one.path("disk2"))
	alone := regexp.MustCompile(`(?s)\n<cluster>.*</cluster>|<filestorage third>.*?</filestorage>|host one\n|create-dir true`)
	s.startHost(one, alone.ReplaceAllString(text, ""))
	s.store("single")

	t.Log("the server becomes host one")
	s.hosts = hosts
	for _, m := range s.others(one) {
		s.startHost(m, text)
	}
	one.stop()
	s.writeConfiguration(one, one.dir, text)
	one.process = start(t, command(s.ctx, s.program, "serve", "-config", one.path("zeoraid.conf"), "-host", "one", "-adopt"))
	go io.Copy(io.Discard, one.stdout)
	for _, leader := range []*machine{one, two} {
		s.switchOver(leader)
		s.await("the status to name host one", func() error {
			code, status := leader.run("status")
			return containsAll(fmt.Sprint("exit ", code, ": ", status), []string{"exit 1: optimal", "has only 1 without host one"})
		})
	}
	s.configure(strings.Replace(text, second, "", 1))
	s.follow(one, manual.Find(t, "guide/cluster-operations.md", "Convert a single server to a cluster > zeoraid reload"))
	s.operate(two, "zeoraid status") // exits with 0 only without a warning
	s.powerOff(one)
	s.store("survived")
	s.serve(one)
	s.settle()

	t.Log("the site returns to runzeo")
	s.operate(one, "ZEORAID_CONFIG=/etc/zeoraid/zeoraid.conf "+quoted(t, "README.md", "zeoraid verify"))
	s.switchOver(one)
	for _, m := range append(s.others(one), one) {
		s.follow(m, manual.Find(t, "guide/moving.md", "systemctl disable --now zeoraid"))
	}
	old := &runzeo{conf: one.path("zeo.conf"), address: one.ip + embeddedZEO}
	const oldConfiguration = "<zeo>\naddress %s\n</zeo>\n<filestorage 1>\npath %s/Data.fs\nblob-dir %[2]s/blobs\n</filestorage>\n"
	s.check(os.WriteFile(old.conf, fmt.Appendf(nil, oldConfiguration, old.address, one.path("db")), 0o600))
	old.start(s.ctx, t)
	s.store("runzeo") // through host two, if that still served
	old.stop(s.ctx, t)

	t.Log("the cluster takes the site back")
	for _, m := range s.hosts {
		s.serve(m)
	}
	s.settle()
	s.wantHistory("single survived runzeo")
}
