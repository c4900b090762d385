//go:build long

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/process/daemon"
	"github.com/zeoraid/raidstorage/internal/testkit/clustertest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// neighbors serves the unrelated sites blog and shop, each with the backends one and two. It is either
// the standalone server one, or a cluster of the hosts one and two.
type neighbors struct {
	*site
	clustered       bool
	leader, standby string
	hosts           map[string]*runningHost
	etcdDown        atomic.Bool
	excused         sync.Map          // the routes whose clients may be disconnected by a change of the term
	routes          map[string]string // the addresses for clients
	saved           storage.TID       // an archived transaction of the blog
}

func newNeighbors(t *testing.T, number int, clustered bool) *neighbors {
	n := &neighbors{site: newSite(t, number), clustered: clustered, leader: "one", standby: "two", hosts: make(map[string]*runningHost)}
	program := "#!/bin/sh\necho $ZEORAID_MIRROR $ZEORAID_EVENT $ZEORAID_WARNING >>'" + n.dir + "/events'\n"
	testutil.Shell(t, "cat >'"+n.dir+"/event.sh' <<'END'\n"+program+"END\nchmod +x '"+n.dir+"/event.sh'") // a fork must not inherit it open
	expectOutput(t, exitClean, "created", "backup", "init", n.dir+"/archive")
	servers := []string{n.ports["one zeo"]}
	n.routes = map[string]string{"one": servers[0]}
	if clustered {
		n.startHost("one")
		n.startHost("two")
		n.awaitStatus("one", "standing by")
		if n.status().Cluster.Leader == "two" {
			n.leader, n.standby = "two", "one"
		}
		n.routes["two"], servers = n.ports["two zeo"], append(servers, n.ports["two zeo"])
		awaitCondition(t, "a serving standby", func() bool { ok, _ := n.get(n.standby, "/servingz?synced"); return ok })
	} else {
		s, _ := startServer(t, "serve", "-config", n.configure("one"))
		t.Cleanup(func() {
			if t.Failed() {
				t.Log(s.log)
			}
		})
	}
	n.awaitBlog("optimal")
	n.routes["relay"], n.routes["cache"] = n.proxy("0", servers...), n.proxy("1MB", servers...)
	n.dial(n.leader, "shop").set(t, 0, "root")
	blog := n.dial(n.leader, "blog")
	n.saved = blog.set(t, 0, "post")[0]
	last := blog.set(t, 0, "spam")[0]
	a, err := archive.Open(t.Context(), archive.Dir(n.dir+"/archive"), archive.Options{})
	testutil.Must(t, err)
	awaitCondition(t, "the backup", func() bool {
		p, err := a.Resolve(t.Context(), archive.Target{})
		return err == nil && p.TID >= last
	})
	return n
}

func (n *neighbors) proxy(cacheSize string, servers ...string) string {
	return startProxy(n.t, append([]string{"-cache-size", cacheSize, "127.0.0.1:0"}, servers...)...)
}

func (n *neighbors) confOf(host string) string { return n.dir + "/" + host + ".conf" }

// configure writes the file of a host, and returns its path.
func (n *neighbors) configure(host string) string {
	text := fmt.Sprintf("<zeo>\naddress %s\n</zeo>\n<admin>\naddress %s\n</admin>\n", n.ports[host+" zeo"], n.ports[host+" admin"])
	if n.clustered {
		text += fmt.Sprintf("<cluster>\netcd http://%s\nstandbys-serve true\n<host one>\naddress %s\n</host>\n<host two>\naddress %s\n</host>\n</cluster>\n",
			n.absentEtcd(), n.ports["one members"], n.ports["two members"])
	}
	for _, name := range []string{"blog", "shop"} {
		text += fmt.Sprintf("<site %s>\ndatabase main %[1]s\n</site>\n<raidstorage %[1]s>\nstate-dir %[2]s-%[1]s\non-event %[3]s/event.sh\n", name, n.stateDir(host), n.dir)
		for _, backend := range []string{"one", "two"} {
			testutil.Must(n.t, os.MkdirAll(n.dir+"/"+backend+"/"+name, 0o700))
			text += fmt.Sprintf("<filestorage %s>\npath %s/%[1]s/%[3]s/Data.fs\n", backend, n.dir, name)
			if n.clustered {
				text += "host " + backend + "\n"
			}
			text += "</filestorage>\n"
		}
		if name == "blog" {
			text += "<backup main>\nurl " + n.dir + "/archive\ninterval 200ms\n</backup>\n"
		}
		text += "</raidstorage>\n"
	}
	testutil.Must(n.t, os.WriteFile(n.confOf(host), []byte(text), 0o600))
	return n.confOf(host)
}

// absentEtcd returns an address that closes every connection. The hosts use the fake election instead.
func (n *neighbors) absentEtcd() string {
	if n.ports["etcd"] == "" {
		n.ports["etcd"] = testutil.NewProxy(n.t, func(context.Context) (net.Conn, error) { return nil, net.ErrClosed }, nil).Address()
	}
	return n.ports["etcd"]
}

func (n *neighbors) startHost(name string) {
	n.conf = n.configure(name)
	own, election := *n.site, n.election.Another()
	hadOutage := false
	election.On(func(call string) clustertest.Fault {
		down := n.etcdDown.Load()
		hadOutage = hadOutage || down
		return clustertest.Fault{Fails: down || hadOutage && call == "Take"} // the fake lacks rule H21
	})
	n.hosts[name] = own.start(name, func(o *daemon.Options) {
		o.Grace = 5 * time.Second
		o.Election = func(*config.Cluster) (cluster.Election, error) { return election, nil }
	})
}

// run runs a command on the leader.
func (n *neighbors) run(args ...string) {
	n.t.Helper()
	runExpecting(n.t, exitClean, "", append(args, "-admin", n.ports[n.leader+" admin"])...)
}

// excuseRelay precedes a switchover. On a busy machine, its pause can exceed the three seconds that a relay waits.
func (n *neighbors) excuseRelay() { n.excused.Store("relay", true) }

func (n *neighbors) restoreBlog(flags ...string) {
	if n.clustered {
		n.excuseRelay()
		flags = append(flags, "-host", n.leader)
	}
	runExpecting(n.t, exitClean, "", append([]string{"restore", "-config", n.confOf(n.leader), "-mirror", "blog", "-yes"}, flags...)...)
}

func (n *neighbors) blogFile(backend string) string { return n.dir + "/" + backend + "/blog/Data.fs" }

func (n *neighbors) get(host, path string) (ok bool, body string) {
	request, err := http.NewRequestWithContext(n.t.Context(), http.MethodGet, "http://"+n.ports[host+" admin"]+path, nil)
	testutil.Must(n.t, err)
	request.Close = true
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return false, err.Error()
	}
	defer response.Body.Close()
	text, _ := io.ReadAll(response.Body)
	return response.StatusCode == http.StatusOK, string(text)
}

// status returns the zero value if the leader does not answer.
func (n *neighbors) status() (st admin.Status) {
	_, body := n.get(n.leader, "/status")
	_ = json.Unmarshal([]byte(body), &st)
	return st
}

func (n *neighbors) await(what string, done func() bool) {
	n.t.Helper()
	testutil.Eventually(n.t, time.Minute, 200*time.Millisecond, what, done)
}

// awaitBlog waits until the status shows the blog in a condition, and the shop as optimal.
func (n *neighbors) awaitBlog(condition string) {
	n.t.Helper()
	n.await("the blog is "+condition+", and the shop is optimal", func() bool {
		all := n.status().Mirrors
		return len(all) == 2 && all[0].Condition == condition && all[1].Condition == "optimal"
	})
}

func (n *neighbors) events() string {
	text, _ := os.ReadFile(n.dir + "/events")
	return string(text)
}

func (n *neighbors) awaitEvent(event string) {
	n.t.Helper()
	const timeout = 2 * time.Minute // two events of one subject are a minute apart
	testutil.Eventually(n.t, timeout, 200*time.Millisecond, "the event "+event, func() bool { return strings.Contains(n.events(), event) })
}

// watchedClient is a client that counts its connections.
type watchedClient struct {
	pairClient
	dials atomic.Int32
}

func (c *watchedClient) wasDisconnected() bool { return c.dials.Load() > 1 }

func (n *neighbors) dial(route, mirror string) *watchedClient {
	n.t.Helper()
	c := new(watchedClient)
	ctx, cancel := context.WithTimeout(n.t.Context(), 30*time.Second)
	defer cancel()
	s, err := zeoclient.Open(ctx, zeoclient.Options{Addresses: []string{n.routes[route]}, Storage: mirror, DialTimeout: time.Minute,
		Dial: func(ctx context.Context, _, address string) (net.Conn, error) {
			c.dials.Add(1)
			return testutil.Dial(ctx, address)
		}})
	if err != nil {
		n.t.Fatalf("a new client of the %s through %s: %v", mirror, route, err)
	}
	n.t.Cleanup(func() { s.Close() })
	c.pairClient = pairClient{s}
	c.dials.Store(1)
	return c
}

// order syncs, and commits a new object.
func (c *watchedClient) order(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	if _, err := c.pairClient[0].LastTID(ctx); err != nil {
		return err
	}
	_, err := c.commit(ctx, storage.OID(rand.Uint32())+1, "order")
	return err
}

// keepOrdering commits to the shop through a route, and once more when stop is called. Any error or disconnect
// fails the test, unless the route is excused.
func (n *neighbors) keepOrdering(route string) (stop func()) {
	c := n.dial(route, "shop")
	return background.Go(n.t.Context(), func(ctx context.Context) {
		for last := false; !last; {
			last = backoff.Sleep(ctx, 500*time.Millisecond) != nil
			err := c.order(n.t.Context())
			if _, excused := n.excused.Load(route); !excused && (err != nil || c.wasDisconnected()) {
				n.t.Errorf("the shop's client through %s: disconnected: %v, error: %v", route, c.wasDisconnected(), err)
				return
			}
		}
	})
}
