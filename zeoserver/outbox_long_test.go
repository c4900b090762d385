//go:build long

package zeoserver_test

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// Unread replies apply backpressure to their client, which is not disconnected for them.
func TestUnreadRepliesApplyBackpressure(t *testing.T) {
	t.Parallel()
	srv := serve(t, zeoserver.Config{SendBufferBytes: 4 << 10})
	c := srv.connectUnix(t)
	const pings = 50_000
	sent := make(chan error, 1)
	go func() {
		w := zeowire.Writer{Encoding: c.enc}
		for i := range pings {
			if err := w.Message(zeowire.Call(zeowire.IntID(int64(i)), "server_status")); err != nil {
				sent <- err
				return
			}
		}
		_, err := c.nc.Write(w.Bytes())
		sent <- err
	}()
	for i := range pings {
		if m := c.message(); m.ID != zeowire.IntID(int64(i)) {
			t.Fatalf("answer %d is %v", i, m)
		}
	}
	if err := <-sent; err != nil {
		t.Error(err)
	}
}
