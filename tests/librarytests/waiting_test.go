package librarytests

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
	"google.golang.org/grpc/test/bufconn"
)

type countedConn struct {
	net.Conn
	writes *atomic.Int64
}

func (c countedConn) Write(b []byte) (int, error) {
	c.writes.Add(1)
	return c.Conn.Write(b)
}

// clientInBubble returns the client of a server in the same synctest bubble, and counts its writes.
func clientInBubble(t *testing.T, writes *atomic.Int64) storage.Storage {
	server := must(zeoserver.New(zeoserver.Config{Storages: map[string]storage.Storage{"1": memstorage.New("db")}}))(t)
	t.Cleanup(func() { testutil.Must(t, server.Close()) })
	listener := bufconn.Listen(1 << 16)
	go server.Serve(listener)
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		conn, err := listener.DialContext(ctx)
		return countedConn{conn, writes}, err
	}
	return connect(t, zeoclient.Options{Addresses: []string{"127.0.0.1:1"}, Dial: dial})
}

func TestWaitingFeedLeavesTheServerAlone(t *testing.T) {
	for _, position := range []string{"a time", "the last transaction"} {
		synctest.Test(t, func(t *testing.T) {
			var writes atomic.Int64
			client := clientInBubble(t, &writes)
			after := storagetest.Commit(t, client, map[storage.OID]string{1: "before"})
			feed := storage.Follow(t.Context(), client, after)
			if position == "a time" {
				feed = storage.FollowSince(t.Context(), client, time.Now().Add(time.Second))
			}
			received := make(chan error)
			go func() {
				for _, err := range feed {
					received <- err
					break
				}
			}()
			writes.Store(0)
			time.Sleep(time.Minute + 2*time.Second) // simulated
			if n := writes.Load(); n > 40 {
				t.Errorf("a feed at %s sent %d requests in a quiet minute", position, n)
			}
			storagetest.Commit(t, client, map[storage.OID]string{1: "after"})
			committed := time.Now()
			if err := <-received; err != nil || time.Since(committed) > 200*time.Millisecond {
				t.Errorf("a feed at %s returned %v after %v", position, err, time.Since(committed))
			}
		})
	}
}
