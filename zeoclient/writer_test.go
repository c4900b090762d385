package zeoclient

import (
	"errors"
	"net"
	"path/filepath"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/internal/zeo/netio"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
)

// writingTo returns a write-only connection and its peer.
func writingTo(t *testing.T, timeout time.Duration) (*conn, net.Conn) {
	t.Helper()
	l, err := net.Listen("unix", filepath.Join(testutil.ShortDir(t), "s"))
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	nc, err := net.Dial("unix", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	peer, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	c := &conn{
		server: "peer", nc: nc, raw: nc, timeout: timeout, calls: map[int64]*call{},
		output: output{out: &zeowire.Writer{}, spare: &zeowire.Writer{}, direct: netio.New(nc)},
		wake:   make(chan struct{}, 1), done: make(chan struct{}),
	}
	t.Cleanup(func() {
		_ = peer.Close()
		c.close(errors.New("over"))
	})
	return c, peer
}

// Non-blocking senders never wait. Others wait until there is space, or until the deadline closes
// the connection.
func TestNonReadingPeerBlocksSendersOnlyUntilTheDeadline(t *testing.T) {
	t.Parallel()
	c, _ := writingTo(t, 100*time.Millisecond)
	body := make([]byte, 1<<20)
	for range 8 { // never blocks, regardless of the backlog
		if err := c.post(func(w *zeowire.Writer) error { return w.Raw(body) }); err != nil {
			t.Fatal(err)
		}
	}
	c.wg.Go(c.write) // only now, so that its deadline cannot expire during the posts
	err := c.send(bounded(t), func(w *zeowire.Writer) error { return w.Raw(body) })
	if _, lost := errors.AsType[*DisconnectedError](err); !lost {
		t.Errorf("send ended with %v", err)
	}
}
