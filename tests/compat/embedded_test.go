//go:build interop

package compat

import (
	"archive/zip"
	"bytes"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/access/hostkey"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storagetest"
)

// TestEmbeddedEtcd starts a cluster from the directories, including the data of the embedded etcd, that a
// release left when all its hosts were killed. Its client has a certificate that the release issued.
func TestEmbeddedEtcd(t *testing.T) {
	t.Parallel()
	if dir := recording(); dir != "" {
		t.Run("record", func(t *testing.T) { makeEmbedded(t, filepath.Join(dir, "embedded")) })
	}
	for _, fixture := range released(t, "embedded") {
		t.Run(filepath.Base(filepath.Dir(fixture)), func(t *testing.T) {
			c := newEmbeddedCluster(t, "20s")
			hosts, err := zip.OpenReader(filepath.Join(fixture, "hosts.zip"))
			testutil.Must(t, err)
			defer hosts.Close()
			testutil.Must(t, os.CopyFS(c.dir, hosts))
			var before map[string]etcdValue
			readJSON(t, filepath.Join(fixture, "etcd.json"), &before)
			members := c.members()
			c.clientTLS = loadTLS(t, fixture, "app")

			c.start()
			c.awaitStatus(`^degraded: mirror main: 2 of 3 backends in sync, c disabled.*standing by: \w+ \w+`)
			s := c.connect()
			same(t, "the cluster", contents(t, s), listing(t, filepath.Join(fixture, "contents.txt")))
			c.checkContinues(s, before)
			c.must("recover", "c", "-wait")
			c.awaitStatus(`^optimal: mirror main: 3 of 3 backends in sync; `)
			for _, host := range hostNames {
				c.awaitSynced(host)
			}
			if now := c.members(); !slices.Equal(now, members) {
				t.Errorf("the members %q were replaced by %q", members, now)
			}

			// The members elect another leader without the first one.
			storagetest.Commit(t, s, map[raidstorage.OID]string{101: storagetest.Pickled("last")})
			all, first := contents(t, s), slices.Index(hostNames, c.leader())
			survivor := hostNames[(first+1)%len(hostNames)]
			testutil.Must(t, c.hosts[first].Process.Signal(syscall.SIGTERM))
			_ = c.hosts[first].Wait() // other tests check how a host stops
			eventually(t, "another leader", func() bool {
				_, line := program(t, c.path)("status", "-admin", c.address["admin "+survivor])
				return strings.HasPrefix(line, "degraded: ") && !strings.Contains(line, "led by "+hostNames[first])
			})
			same(t, "the next leader", contents(t, c.connectTo(survivor)), all)
		})
	}
}

// makeEmbedded saves the state of a killed cluster. The directories are compressed, because etcd
// preallocates megabytes.
func makeEmbedded(t *testing.T, to string) {
	t.Helper()
	testutil.Must(t, os.RemoveAll(to))
	c := newEmbeddedCluster(t, "3s") // every start from this state waits until the lease expires
	c.start()
	c.awaitStatus(`^optimal: .*standing by: \w+ \w+`)
	mustRun(t, "certificate", "-config", filepath.Join(c.confDir, "one"), filepath.Join(c.confDir, "app"))
	c.clientTLS = loadTLS(t, c.confDir, "app")
	lines := c.fill()
	keys, err := json.MarshalIndent(c.keys(), "", "  ")
	testutil.Must(t, err)
	c.freeze()
	relocateNotes(t, c.dir, c.dir)

	var hosts bytes.Buffer
	w := zip.NewWriter(&hosts)
	testutil.Must(t, w.AddFS(os.DirFS(c.dir)))
	testutil.Must(t, w.Close())
	writeListing(t, filepath.Join(to, "contents.txt"), lines)
	writeListing(t, filepath.Join(to, "etcd.json"), []string{string(keys)})
	testutil.Must(t, os.WriteFile(filepath.Join(to, "hosts.zip"), hosts.Bytes(), 0o644))
	saveCertificate(t, c.confDir, "app", to)
}

// newEmbeddedCluster returns a cluster whose hosts run etcd. Their addresses are part of etcd's data, and
// therefore fixed. Test processes that run concurrently take turns by listening on one more port.
func newEmbeddedCluster(t *testing.T, lease string) *testCluster {
	t.Helper()
	const ip = "127.99.4.1"
	testutil.Eventually(t, 5*time.Minute, 50*time.Millisecond, "other tests to release "+ip, func() bool {
		l, err := net.Listen("tcp", ip+":19000")
		if err == nil {
			t.Cleanup(func() { l.Close() })
		}
		return err == nil
	})
	c := &testCluster{t: t, path: build(t), dir: t.TempDir(), confDir: t.TempDir(), address: make(map[string]string)}
	for i, host := range hostNames {
		for purpose, port := range map[string]int{"port ": 0, "etcd ": 2, "zeo ": 3, "admin ": 4} {
			c.address[purpose+host] = fmt.Sprintf("%s:%d", ip, 19010+10*i+port)
		}
	}
	c.address["etcd"] = c.address["etcd one"]
	t.Cleanup(c.awaitMembersExit) // after the hosts have been killed
	var err error
	c.etcdTLS, err = writeSecret(t, c.confDir).TLS(hostkey.Host)
	testutil.Must(t, err)
	c.zeoKeys = "client-certificates true"
	c.clusterKeys = "secret-file $CONFIG_DIR/secret\nlease " + lease
	return c
}

// awaitMembersExit waits until the etcd members have followed their hosts, and released their ports.
func (c *testCluster) awaitMembersExit() {
	for _, host := range hostNames {
		eventually(c.t, "the member of host "+host+" to exit", func() bool {
			l, err := net.Listen("tcp", c.address["etcd "+host])
			return err == nil && l.Close() == nil
		})
	}
}

// awaitSynced waits for the probe of rolling updates.
func (c *testCluster) awaitSynced(host string) {
	c.t.Helper()
	eventually(c.t, "host "+host+" to be in sync", func() bool {
		status, _ := c.request("GET", c.address["admin "+host], "/servingz?synced", "")
		return status == http.StatusOK
	})
}

// members returns the etcd store and member of each host's data.
func (c *testCluster) members() (all []string) {
	for _, host := range hostNames {
		var identity struct {
			Store   struct{ ID string }
			Member  uint64
			Retired bool
		}
		readJSON(c.t, filepath.Join(c.dir, host, "state/etcd/identity.json"), &identity)
		all = append(all, fmt.Sprintf("%+v", identity))
	}
	return all
}
