//go:build interop && linux

package recoverytests

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func (s *site) replaceInConfig(pairs ...string) {
	for _, h := range s.hosts {
		path := filepath.Join(h.dir, "zeoraid.conf")
		text, err := os.ReadFile(path)
		testutil.Must(s.t, err)
		testutil.Must(s.t, os.WriteFile(path, []byte(strings.NewReplacer(pairs...).Replace(string(text))), 0o600))
	}
}

func TestRenamedDatabaseKeepsItsDataAndBackup(t *testing.T) {
	t.Parallel()
	for name, hosts := range map[string]layout{"server": standalone, "cluster": withWitness} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t, hosts, "shop")
			local := strings.NewReplacer("/etc/zeoraid/", "", "/var/lib/zeoraid/", "data/")
			shop := s.application("shop")
			s.replaceInConfig("</admin>\n", "</admin>\n<site all>\ndatabase main main\ndatabase catalog catalog\ndatabase shop shop\n</site>\n")
			s.awaitHealthy().run("zeoraid reload -config zeoraid.conf")
			shop.awaitBackup()
			s.pause()
			leader := s.awaitHealthy()
			stop(filter(s.hosts, func(h *host) bool { return h != leader })...)
			stop(leader)

			s.replaceInConfig("<raidstorage shop>", "<raidstorage store>", "database shop shop", "database shop store")
			if s.isCluster() {
				leader.refuse("zeoraid check -config zeoraid.conf", "Rename a database")
				for _, h := range s.hosts {
					h.run(local.Replace(manual.Find(t, "setups/sites.md", "shop/server.json").Text))
				}
				leader.run(local.Replace(manual.Find(t, "setups/sites.md", "store/offsite").Text))
			}
			s.startAll()
			leader = s.awaitHealthy()
			leader.awaitStatus("if you have renamed it", true)
			for _, db := range databases() {
				leader.run(strings.Replace(local.Replace(manual.Find(t, "setups/sites.md", "-mirror main shop").Text), "main", db, 1))
			}
			leader.awaitStatus("referrer-missing", false)

			store := s.application("store")
			store.pause()
			store.awaitArchived("shop", latest(store.commits))
			store.commits = shop.commits
			store.compare("the commits from before the renaming", store.read(), shop.current)
			s.expectUnchanged()
		})
	}
}
