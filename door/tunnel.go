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

	mu                 sync.Mutex
	commits            commitTracker
	stakeBeforeReplies stake // while replies are being written to the client: its stake before those replies
	closeThreshold     stake // if not stakeNone, the tunnel takes no new vote, and closes when less is at stake
	closed             bool
}

// aboveAllStakes is the threshold at which a tunnel always closes.
const aboveAllStakes = stakeVoted + 1

// close disconnects the client, whatever is at stake.
func (t *tunnel) close() { t.closeBelow(aboveAllStakes) }

// closeBelow disconnects the client if it now has less than threshold at stake.
func (t *tunnel) closeBelow(threshold stake) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.closeBelowLocked(threshold)
}

func (t *tunnel) closeBelowLocked(threshold stake) {
	if max(t.commits.stake(), t.stakeBeforeReplies) < threshold {
		t.closed = true
		t.cancel()
	}
}

// retire disconnects the client as soon as it has less than threshold at stake.
func (t *tunnel) retire(threshold stake) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.closeThreshold = max(t.closeThreshold, threshold)
	t.closeBelowLocked(t.closeThreshold)
}

// hangUp ends both directions. Closing a socket with unread input would reset it, which can discard
// the reply to a finish, so the client gets to close first.
func (t *tunnel) hangUp() {
	lingers := closeWrite(t.client)
	if lingers {
		lingers = t.client.SetDeadline(time.Now().Add(lingerTimeout)) == nil
	}
	if !lingers {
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
	relaying := true
	for {
		if relaying { // otherwise keep reading and discard the input, because replies may still be on their way
			relaying = t.sendCalls(data, buf)
		}
		if err != nil {
			t.propagateEOF(err, t.server)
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
	mayVote := t.closeThreshold == stakeNone
	n, more := t.commits.fromClient(data, mayVote)
	rest := t.commits.calls.takeLongRest()
	t.closeBelowLocked(t.closeThreshold)
	t.mu.Unlock()
	err := write(t.server, data[:n])
	if err == nil && more {
		err = copyRest(t.server, t.client, rest, buf)
	}
	if err != nil {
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
			t.propagateEOF(err, t.client)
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
	t.stakeBeforeReplies = t.commits.stake()
	t.commits.fromServer(data)
	rest := t.commits.replies.takeLongRest()
	t.mu.Unlock()
	err := write(t.client, data)
	t.mu.Lock()
	t.stakeBeforeReplies = stakeNone
	t.closeBelowLocked(t.closeThreshold)
	t.mu.Unlock()
	if err == nil {
		err = copyRest(t.client, t.server, rest, buf)
	}
	return err == nil
}

// propagateEOF passes the end of one side's input on to the other side. It disconnects the client if err is not
// io.EOF, or if the half-close fails.
func (t *tunnel) propagateEOF(err error, to net.Conn) {
	end := time.Now().Add(halfCloseTimeout)
	if !errors.Is(err, io.EOF) {
		t.close()
		return
	}
	if !closeWrite(to) {
		t.close()
		return
	}
	clientErr := t.client.SetDeadline(end)
	serverErr := t.server.SetDeadline(end)
	if clientErr != nil || serverErr != nil {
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
