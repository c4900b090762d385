//go:build long

package door_test

import (
	"context"
	"os"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// Another caching proxy refuses a gateway, as a standby does.
func TestACachingProxyRelaysToAStandbyUntilItReachesTheLeader(t *testing.T) {
	o := newOrigin(t, zeoserver.Config{})
	o.proxy("standby", "server")
	o.proxy("proxy", "standby", "leader")
	c := o.client("proxy", zeoclient.Options{Label: "application"})
	storagetest.Commit(t, c, map[storage.OID]string{0: "relayed"})
	o.check(os.Symlink(o.path("server"), o.path("leader")))
	o.await("the leader lists the client at the proxy", func() bool {
		for _, client := range o.server.Clients() {
			if client.Label == "application" && client.Host == "proxy" {
				return true
			}
		}
		return false
	})
}

func TestAStoppingServerFailsAVoteThatWouldHaveNoTimeToFinish(t *testing.T) {
	o := newOrigin(t, zeoserver.Config{})
	slow := o.voted("server", "1")
	queued, err := o.client("server", zeoclient.Options{}).Begin(t.Context(), storage.Meta{})
	o.check(err)
	o.check(queued.Store(t.Context(), 1, 0, []byte("data")))
	voted, stopped := make(chan error, 1), make(chan error, 1)
	go func() { _, err := queued.Vote(t.Context()); voted <- err }()
	o.await("the vote waits", func() bool { return o.server.Status()["1"].Waiting == 1 })
	grace, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	go func() { stopped <- o.server.Shutdown(grace) }()
	if <-voted == nil {
		t.Fatal("the vote has succeeded")
	}
	o.finish(slow)
	o.check(<-stopped)
}
