package daemon

import (
	"context"
	"net"
	"sync"
)

// sharedListener lets several servers use one socket in turn, although each closes its listener when it stops.
type sharedListener struct {
	net.Listener
	accepted chan acceptResult // unbuffered
	closed   <-chan struct{}
	close    func() error
}

type acceptResult struct {
	conn net.Conn
	err  error
}

// shareListener returns a listener that accepts the connections of l, and closes it. Close may be called repeatedly.
func shareListener(l net.Listener) *sharedListener {
	ctx, stop := context.WithCancel(context.Background())
	s := &sharedListener{Listener: l, accepted: make(chan acceptResult), closed: ctx.Done()}
	var forwarding sync.WaitGroup
	forwarding.Go(s.forward)
	s.close = sync.OnceValue(func() error {
		stop()
		defer forwarding.Wait()
		return l.Close()
	})
	return s
}

// borrow returns a listener whose Close leaves the socket open.
func (s *sharedListener) borrow() net.Listener {
	ctx, stop := context.WithCancel(context.Background())
	return &sharedListener{Listener: s.Listener, accepted: s.accepted, closed: ctx.Done(), close: func() error {
		stop()
		return nil
	}}
}

// forward passes on errors too, because the server decides whether to retry.
func (s *sharedListener) forward() {
	for {
		conn, err := s.Listener.Accept()
		select {
		case s.accepted <- acceptResult{conn, err}:
		case <-s.closed:
			if err == nil {
				conn.Close() // it was never used
			}
			return
		}
	}
}

func (s *sharedListener) Accept() (net.Conn, error) {
	select {
	case r := <-s.accepted:
		return r.conn, r.err
	case <-s.closed:
		return nil, net.ErrClosed
	}
}

func (s *sharedListener) Close() error { return s.close() }
