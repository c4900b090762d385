package remote_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/storage"
)

// serveInBubble serves a cluster port that answers every question, in simulated time.
func serveInBubble(t *testing.T, exporter func(string) *remote.Exporter) pipeListener {
	port := remote.NewServer(remote.ServerConfig{
		Exporter: exporter,
		Answer:   func(context.Context, string) (string, func(net.Conn)) { return "yes", nil },
	})
	l := make(pipeListener, 4096) // the backlog
	var serving sync.WaitGroup
	serving.Go(func() { _ = port.Serve(l) })
	t.Cleanup(func() {
		_ = port.Close()
		close(l)
		serving.Wait()
	})
	return l
}

// isAnswered asks a question on a connection whose handshake takes the given time.
func isAnswered(t *testing.T, l pipeListener, handshake time.Duration) bool {
	nc, _ := l.dial(t.Context(), "", "")
	defer nc.Close()
	_, _ = io.WriteString(nc, "ask ") // returns when the port has accepted the connection
	time.Sleep(handshake)
	_, _ = io.WriteString(nc, "ready\n")
	reply, _ := bufio.NewReader(nc).ReadString('\n')
	return reply == "answer yes\n"
}

// openSilently opens n connections that send nothing, and returns the number of those that are still open.
func openSilently(t *testing.T, l pipeListener, n int) *atomic.Int32 {
	open := new(atomic.Int32)
	for range n {
		nc, _ := l.dial(t.Context(), "", "")
		open.Add(1)
		go func() {
			_, _ = io.Copy(io.Discard, nc)
			open.Add(-1)
		}()
	}
	return open
}

func TestBurstOfHandshakesIsNotRefused(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := serveInBubble(t, nil)
		openSilently(t, l, 3)
		time.Sleep(5 * time.Second)
		var refused atomic.Int32
		var burst sync.WaitGroup
		for range 500 {
			burst.Go(func() {
				if !isAnswered(t, l, 100*time.Millisecond) {
					refused.Add(1)
				}
			})
		}
		burst.Wait()
		if n := refused.Load(); n > 0 {
			t.Errorf("%d connections were refused", n)
		}
	})
}

// Silent connections are limited, and however many arrive, they lock leaders out only until their timeout.
func TestPendingHandshakesAreBounded(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := serveInBubble(t, nil)
		open := openSilently(t, l, 1000)
		time.Sleep(5 * time.Second)
		if n := open.Load(); n == 0 || n > 64 {
			t.Errorf("%d silent connections are open, want 1 to 64", n)
		}
		time.Sleep(6 * time.Second)
		if !isAnswered(t, l, 0) {
			t.Error("the port still refuses connections")
		}
	})
}

func TestBackendsThatOpenSlowlyLeaveThePortUsable(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		exporters := make(map[string]*remote.Exporter)
		for i := range 100 {
			exporters[fmt.Sprintf("site%d/a", i)] = newExporter(t, func(ctx context.Context) (storage.Storage, error) {
				<-ctx.Done()
				return nil, ctx.Err()
			})
		}
		l := serveInBubble(t, func(backend string) *remote.Exporter { return exporters[backend] })
		for backend := range exporters {
			nc, _ := l.dial(t.Context(), "", "")
			if _, err := fmt.Fprintf(nc, "term 1 one %s\n", backend); err != nil {
				t.Fatalf("request for %s: %v", backend, err)
			}
			go io.Copy(io.Discard, nc) // until the port closes
		}
		if !isAnswered(t, l, 0) {
			t.Error("the port refuses a question")
		}
	})
}
