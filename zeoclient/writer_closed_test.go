package zeoclient

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// closingLine is the connection to a server that closes it after the next reply, which is slow to be read.
type closingLine struct {
	net.Conn
	armed            atomic.Bool
	once             sync.Once
	replied, readsOn chan struct{}
}

func (l *closingLine) Read(b []byte) (int, error) {
	n, err := l.Conn.Read(b)
	if l.armed.Load() {
		l.once.Do(func() { close(l.replied) })
		<-l.readsOn
	}
	return n, err
}

func (l *closingLine) Write(b []byte) (int, error) {
	select {
	case <-l.replied:
		return 0, syscall.EPIPE
	default:
		return l.Conn.Write(b)
	}
}

func TestFailedWriteDoesNotDiscardTheReplyToAFinish(t *testing.T) {
	line := &closingLine{replied: make(chan struct{}), readsOn: make(chan struct{})}
	var dialed atomic.Bool
	s := connectTo(t, startFake(t), func(o *Options) {
		o.Dial = func(ctx context.Context, network, address string) (_ net.Conn, err error) {
			if dialed.Swap(true) {
				return nil, net.ErrClosed
			}
			line.Conn, err = new(net.Dialer).DialContext(ctx, network, address)
			return line, err
		}
	})
	txn, _, err := restoring(t, s, 1<<60)
	if err != nil {
		t.Fatal(err)
	}
	line.armed.Store(true)
	wait, err := txn.SendFinish(bounded(t))
	if err != nil {
		t.Fatal(err)
	}
	<-line.replied
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if s.Check(ctx) == nil {
		t.Error("a check has succeeded on a closed connection")
	}
	close(line.readsOn)
	if err := wait(bounded(t)); err != nil {
		t.Errorf("the server has confirmed the finish, but it fails: %v", err)
	}
}
