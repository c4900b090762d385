//go:build long

package main

import (
	"context"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"

	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
)

const onStandalone, onCluster, onBoth = "standalone", "cluster", "standalone cluster"

// blogIncidents are faults of the blog, and operations on it. Each leaves the blog optimal.
var blogIncidents = []struct {
	name            string
	layouts, sample string // without RAIDSTORAGE_NEIGHBORS=all, only the sample runs
	apply           func(*neighbors)
}{
	{"emptied files", onBoth, onCluster, func(n *neighbors) {
		n.loseBlog(emptyFile)
		n.wantBlogDown()
		n.restoreBlog()
	}},
	{"deleted files", onBoth, "", func(n *neighbors) {
		n.loseBlog(os.Remove)
		n.wantBlogDown()
		n.restoreBlog()
	}},
	// The heartbeat of a stopped standby outlasts it, so that for a while it looks like a host behind a broken link.
	{"emptied files and a restart of the standby", onCluster, "", func(n *neighbors) {
		n.loseBlog(emptyFile)
		n.excuseRelay()
		n.excused.Store(n.standby, true)
		n.hosts[n.standby].stop()
		n.awaitEvent("blog mirror-failed")
		n.startHost(n.standby)
		n.await("a serving standby", func() bool { return n.commits(n.standby, "shop") })
		n.wantBlogDown()
		n.restoreBlog()
	}},
	{"one emptied file", onBoth, "", func(n *neighbors) {
		testutil.Must(n.t, os.Truncate(n.blogFile(n.leader), 0))
		n.dial("cache", "blog").set(n.t, 0, "post")
	}},
	{"one emptied file without etcd", onCluster, onCluster, func(n *neighbors) {
		direct, forwarded := n.dial(n.leader, "blog"), n.dial(n.standby, "blog")
		n.etcdDown.Store(true)
		testutil.Must(n.t, os.Truncate(n.blogFile(n.standby), 0))
		defer background.Go(n.t.Context(), func(ctx context.Context) { _ = direct.order(ctx) })()
		n.await("the standby gives up the blog", forwarded.wasDisconnected)
		n.wantReports("failed")
		n.awaitEvent("blog mirror-failed")
		n.wantNewShopClients()
		n.run("verify", "-mirror", "shop") // a pack needs etcd
		n.etcdDown.Store(false)
	}},
	{"disabled backend", onBoth, "", func(n *neighbors) {
		backend := n.leader
		n.run("disable", "-mirror", "blog", backend)
		n.awaitEvent("blog member-disabled")
		n.wantReports("degraded")
		n.wantShopMaintained()
		n.switchOver()
		n.run("recover", "-mirror", "blog", backend)
	}},
	{"stuck client", onBoth, "", func(n *neighbors) {
		txn := n.voteInBlog("cache")
		n.wantShopMaintained()
		testutil.Must(n.t, txn.Abort(n.t.Context()))
	}},
	{"maintenance", onBoth, onStandalone, func(n *neighbors) {
		n.run("rewind", "-mirror", "blog", "-to", n.saved.String(), "-yes")
		n.run("pack", "-mirror", "blog", "-days", "0", "-yes")
		n.run("verify", "-mirror", "blog")
		addKey(n.t, n.confOf(n.leader), "<raidstorage blog>", "read-timeout 20s")
		n.run("reload")
	}},
	{"restore", onBoth, onStandalone, func(n *neighbors) { n.restoreBlog("-at", n.saved.String()) }},
	{"restore with a stuck client of the relay", onBoth, onStandalone, func(n *neighbors) { n.restoreStuckBlog("relay") }},
	{"restore with a stuck client of the cache", onBoth, "", func(n *neighbors) { n.restoreStuckBlog("cache") }},
	{"failed restore", onStandalone, "", func(n *neighbors) {
		marks := n.stateDir(n.leader) + "-blog/marks.json"
		testutil.Must(n.t, os.WriteFile(marks, []byte("damaged"), 0o600))
		runExpecting(n.t, exitUnknown, "the restore is begun", "restore", "-config", n.confOf(n.leader), "-mirror", "blog", "-at", n.saved.String(), "-yes")
		n.wantBlogDown()
		testutil.Must(n.t, os.Remove(marks))
		runExpecting(n.t, exitClean, "restored;", "restore", "-config", n.confOf(n.leader), "-yes")
		n.awaitEvent("blog mirror-works")
	}},
}

// Without rule H28: One site loses its files, the leader hands over to a host that cannot start that mirror, and
// all sites are down.
func TestIncidentOfOneSiteSparesTheOther(t *testing.T) {
	t.Parallel()
	var group sync.WaitGroup // the rows mostly wait, so -parallel must not limit them
	defer group.Wait()
	slots := make(chan struct{}, 6)
	for i, row := range blogIncidents {
		if os.Getenv("RAIDSTORAGE_NEIGHBORS") != "all" {
			row.layouts = row.sample
		}
		for j, layout := range strings.Fields(row.layouts) {
			slots <- struct{}{}
			group.Go(func() {
				defer func() { <-slots }()
				t.Run(row.name+","+layout, func(t *testing.T) {
					n := newNeighbors(t, 97+2*i+j, layout == onCluster)
					for route := range n.routes {
						defer n.keepOrdering(route)()
					}
					row.apply(n)
					n.wantReports("optimal")
					n.wantShopMaintained()
					for route := range n.routes {
						n.await("both sites commit through "+route, func() bool { return n.commits(route, "blog") && n.commits(route, "shop") })
					}
					wantNone(t, n.events(), `shop (mirror|verification)-.*|shop warning check-back.*|.* no-leader`)
					for _, h := range n.hosts {
						wantNone(t, h.log.String(), "unknown storage.*")
					}
				})
			})
		}
	}
}

func emptyFile(path string) error { return os.Truncate(path, 0) }

// loseBlog destroys both files of the blog. A switchover must be refused even before a client has noticed.
func (n *neighbors) loseBlog(destroy func(path string) error) {
	blog := n.dial(n.leader, "blog")
	testutil.Must(n.t, destroy(n.blogFile("one")), destroy(n.blogFile("two")))
	if n.clustered {
		status, out, errs := runCommand(n.t, "switchover", "-admin", n.ports[n.leader+" admin"])
		if out += errs; status == exitClean || !strings.Contains(out, "mirror blog would") || strings.Contains(out, "force") {
			n.t.Fatalf("switchover: status %d: %s", status, out)
		}
	}
	n.await("a commit to the blog fails", func() bool { return blog.order(n.t.Context()) != nil })
}

func (n *neighbors) commits(route, mirror string) bool {
	c, err := zeoclient.Open(n.t.Context(), zeoclient.Options{Addresses: []string{n.routes[route]}, Storage: mirror})
	if err != nil {
		return false
	}
	defer c.Close()
	return (&watchedClient{pairClient: pairClient{c}}).order(n.t.Context()) == nil
}

func (n *neighbors) switchOver() {
	if n.clustered {
		n.excuseRelay()
		n.run("switchover")
		n.leader, n.standby = n.standby, n.leader
	}
}

func (n *neighbors) voteInBlog(route string) storage.Txn {
	txn, err := n.dial(route, "blog").pairClient[0].Begin(n.t.Context(), storage.Meta{})
	testutil.Must(n.t, err)
	_, err = txn.Vote(n.t.Context())
	testutil.Must(n.t, err)
	return txn
}

func (n *neighbors) restoreStuckBlog(route string) {
	n.voteInBlog(route)
	if n.clustered { // rule W17 needs a leader that has drained
		for route := range n.routes {
			n.excused.Store(route, true)
		}
	}
	n.restoreBlog("-at", n.saved.String())
}

// wantBlogDown waits for the event, which comes later than an automatic handover would.
func (n *neighbors) wantBlogDown() {
	n.awaitEvent("blog mirror-failed")
	n.wantReports("failed")
	n.wantShopMaintained()
	n.wantNewShopClients()
}

// wantReports checks that the status, the metrics and the probes agree on the condition of both sites.
func (n *neighbors) wantReports(blog string) {
	n.t.Helper()
	n.awaitBlog(blog)
	_, metrics := n.get(n.leader, "/metrics")
	for mirror, condition := range map[string]string{"blog": blog, "shop": "optimal"} {
		if want := fmt.Sprintf("zeoraid_mirror_condition{condition=%q,mirror=%q} 1", condition, mirror); !strings.Contains(metrics, want) {
			n.t.Errorf("the metrics lack %s", want)
		}
	}
	if ready, why := n.get(n.leader, "/readyz"); ready == (blog == "failed") || !ready && !strings.Contains(why, "mirror blog") {
		n.t.Errorf("the blog is %s, but /readyz says: %s", blog, why)
	}
	for _, host := range []string{"one", "two"} {
		if n.routes[host] == "" {
			continue
		}
		if serving, why := n.get(host, "/servingz"); !serving {
			n.t.Errorf("/servingz of %s: %s", host, why)
		}
	}
}

func (n *neighbors) wantShopMaintained() {
	n.t.Helper()
	n.run("pack", "-mirror", "shop", "-days", "0", "-yes")
	n.run("verify", "-mirror", "shop")
}

// wantNewShopClients connects through every route, and through proxies that start only now.
func (n *neighbors) wantNewShopClients() {
	n.routes["new relay"], n.routes["new cache"] = n.proxy("0", n.routes[n.leader]), n.proxy("1MB", n.routes[n.leader])
	for route := range n.routes {
		testutil.Must(n.t, n.dial(route, "shop").order(n.t.Context()))
	}
}

func TestClusterWithoutALeaderSendsAnEvent(t *testing.T) {
	t.Parallel()
	n := newNeighbors(t, 183, true)
	n.hosts[n.standby].stop()
	n.dial(n.leader, "blog").set(t, 0, "missed by the standby")
	n.hosts[n.leader].stop()
	n.startHost(n.standby)
	n.awaitEvent("blog warning no-leader")
	n.awaitEvent("shop warning no-leader")
}
