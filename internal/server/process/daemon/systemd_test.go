package daemon

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// A deadlocked server sends no heartbeat, so that systemd restarts it.
func TestNoHeartbeatFromAServerThatHangs(t *testing.T) {
	path := filepath.Join(testutil.ShortDir(t), "notify")
	manager, err := net.ListenPacket("unixgram", path)
	if err != nil {
		t.Fatal(err)
	}
	defer manager.Close()
	receive := func(timeout time.Duration) (string, error) {
		if err := manager.SetReadDeadline(time.Now().Add(timeout)); err != nil {
			t.Fatal(err)
		}
		buffer := make([]byte, 4096)
		n, _, err := manager.ReadFrom(buffer)
		return string(buffer[:max(n, 0)]), err
	}
	t.Setenv("NOTIFY_SOCKET", path)
	t.Setenv("WATCHDOG_USEC", "30000")
	ctx, cancel := context.WithCancel(t.Context())
	hangs, resume := make(chan struct{}), make(chan struct{})
	checks := 0
	var feeding sync.WaitGroup
	feeding.Go(func() {
		newSystemd(slog.New(slog.DiscardHandler)).feedWatchdog(ctx, func() {
			if checks++; checks == 2 {
				close(hangs)
				<-resume
			}
		})
	})
	if message, err := receive(time.Minute); message != "WATCHDOG=1" {
		t.Errorf("while it works: %q, %v", message, err)
	}
	<-hangs
	if message, err := receive(300 * time.Millisecond); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("while it hangs: %q, %v", message, err)
	}
	close(resume)
	if message, err := receive(time.Minute); message != "WATCHDOG=1" {
		t.Errorf("after it has resumed: %q, %v", message, err)
	}
	cancel()
	feeding.Wait()
}
