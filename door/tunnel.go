package door

import (
	"errors"
	"io"
	"net"
	"sync"
	"time"
)

const (
	// halfCloseTimeout is how long one side may continue after the other has closed.
	halfCloseTimeout = 10 * time.Second
	// lingerTimeout is how long a disconnected client may take to close its side.
	lingerTimeout = time.Second
	// bufferBytes is the size of the buffer for each direction.
	bufferBytes = 16 << 10
)

// tunnel relays the bytes of one client unchanged. It tracks the client's commits, so that it can wait with
// a disconnect until no finish would fail.
type tunnel struct {
	client, server net.Conn
	cancel         func() // makes relay call hangUp

	mu         sync.Mutex
	commits    commitTracker
	delivering stake // while replies are being written to the client: its stake before those replies
	keep       stake // if not stakeNone, the tunnel takes no new vote, and closes when less is at stake
	closed     bool
}

// close disconnects the client, whatever is at stake.
func (t *tunnel) close() { t.closeBelow(stakeVoted + 1) }

// closeBelow disconnects the client if it now has less than keep at stake.
func (t *tunnel) closeBelow(keep stake) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.closeBelowLocked(keep)
}

func (t *tunnel) closeBelowLocked(keep stake) {
	if max(t.commits.stake(), t.delivering) < keep {
		t.closed = true
		t.cancel()
	}
}

// retire disconnects the client as soon as it has less than keep at stake.
func (t *tunnel) retire(keep stake) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.keep = max(t.keep, keep)
	t.closeBelowLocked(t.keep)
}

// hangUp ends both directions. Closing a socket with unread input would reset it, which can discard
// the reply to a finish, so the client gets to close first.
func (t *tunnel) hangUp() {
	if !closeWrite(t.client) || t.client.SetDeadline(time.Now().Add(lingerTimeout)) != nil {
		t.client.Close()
	}
	t.server.Close()
}

func closeWrite(nc net.Conn) bool {
	half, ok := nc.(interface{ CloseWrite() error })
	return ok && half.CloseWrite() == nil
}

// relayCalls relays from the client until its side ends.
func (t *tunnel) relayCalls(from *earlyInput) {
	buf := make([]byte, bufferBytes)
	data, err := from.stop()
	for relaying := true; ; {
		relaying = relaying && t.sendCalls(data, buf) // if not, replies may still be on their way
		if err != nil {
			t.ended(err, t.server)
			return
		}
		var n int
		n, err = t.client.Read(buf)
		data = buf[:n]
	}
}

// sendCalls relays data, and reports whether more may follow.
func (t *tunnel) sendCalls(data, buf []byte) bool {
	t.mu.Lock()
	if t.closed {
		t.mu.Unlock()
		return false
	}
	n, more := t.commits.fromClient(data, t.keep == stakeNone)
	rest := t.commits.calls.takeLongRest()
	t.closeBelowLocked(t.keep)
	t.mu.Unlock()
	if write(t.server, data[:n]) != nil || more && copyRest(t.server, t.client, rest, buf) != nil {
		_ = t.server.SetReadDeadline(time.Now().Add(halfCloseTimeout)) // fails only if reads fail too
		return false
	}
	return more
}

// relayReplies relays from the server until its side ends.
func (t *tunnel) relayReplies(from *earlyInput) {
	buf := make([]byte, bufferBytes)
	data, err := from.stop()
	for t.sendReplies(data, buf) {
		if err != nil {
			t.ended(err, t.client)
			return
		}
		var n int
		n, err = t.server.Read(buf)
		data = buf[:n]
	}
	t.close()
}

// sendReplies relays data, and reports whether more may follow. The client counts as voted from before
// the reply to its vote is written until after the reply to its finish is written.
func (t *tunnel) sendReplies(data, buf []byte) bool {
	t.mu.Lock()
	if t.closed {
		t.mu.Unlock()
		return false
	}
	t.delivering = t.commits.stake()
	t.commits.fromServer(data)
	rest := t.commits.replies.takeLongRest()
	t.mu.Unlock()
	err := write(t.client, data)
	t.mu.Lock()
	t.delivering = stakeNone
	t.closeBelowLocked(t.keep)
	t.mu.Unlock()
	return err == nil && copyRest(t.client, t.server, rest, buf) == nil
}

// ended passes the end of one side's input on to the other side.
func (t *tunnel) ended(err error, to net.Conn) {
	end := time.Now().Add(halfCloseTimeout)
	if !errors.Is(err, io.EOF) || !closeWrite(to) || errors.Join(t.client.SetDeadline(end), t.server.SetDeadline(end)) != nil {
		t.close()
	}
}

func write(to net.Conn, data []byte) (err error) {
	if len(data) > 0 {
		_, err = to.Write(data)
	}
	return err
}

// copyRest copies n bytes, or up to EOF. On Linux the kernel splices them.
func copyRest(to, from net.Conn, n int64, buf []byte) (err error) {
	if n > 0 {
		_, err = io.CopyBuffer(to, io.LimitReader(from, n), buf)
	}
	return err
}
