package remote_test

import (
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
)

// mutedListener is a listener whose connections can go silent without closing, as in a network
// partition.
type mutedListener struct {
	net.Listener
	mute atomic.Bool
}

type mutedConn struct {
	net.Conn
	l *mutedListener
}

func (l *mutedListener) wrap(inner net.Listener) net.Listener {
	l.Listener = inner
	return l
}

// Accept implements net.Listener.
func (l *mutedListener) Accept() (net.Conn, error) {
	nc, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return mutedConn{nc, l}, nil
}

// Write implements net.Conn.
func (c mutedConn) Write(p []byte) (int, error) {
	if c.l.mute.Load() {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

// unwrapped returns the innermost error.
func unwrapped(err error) error {
	for {
		inner, ok := err.(interface{ Unwrap() error })
		if !ok || inner.Unwrap() == nil {
			return err
		}
		err = inner.Unwrap()
	}
}

// pipeListener is a listener in simulated time.
type pipeListener chan net.Conn

// dial connects to the listener, like net.Dialer.DialContext.
func (p pipeListener) dial(ctx context.Context, _, _ string) (net.Conn, error) {
	near, far := net.Pipe()
	select {
	case p <- far:
		return near, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// Accept implements net.Listener.
func (p pipeListener) Accept() (net.Conn, error) {
	if nc, ok := <-p; ok {
		return nc, nil
	}
	return nil, net.ErrClosed
}

// Close implements net.Listener.
func (p pipeListener) Close() error { return nil }

// Addr implements net.Listener.
func (p pipeListener) Addr() net.Addr { return &net.UnixAddr{Name: "pipe", Net: "unix"} }

// The handshake times out even if the peer keeps sending a few bytes.
func TestHandshakeTimesOut(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := remote.NewServer(remote.ServerConfig{})
		l := make(pipeListener)
		served := make(chan error, 1)
		go func() { served <- p.Serve(l) }()
		peer, host := net.Pipe()
		l <- host
		began := time.Now()
		for {
			if _, err := peer.Write([]byte("t")); err != nil {
				break
			}
			time.Sleep(time.Second)
		}
		if took := time.Since(began); took > 11*time.Second {
			t.Errorf("the server kept an incomplete handshake open for %v", took)
		}
		if err := p.Close(); err != nil {
			t.Error(err)
		}
		close(l)
		if err := <-served; err != nil {
			t.Error(err)
		}
	})
}

// Both sides present a certificate.
func TestHostsWithCertificates(t *testing.T) {
	t.Parallel()
	cert, pool := testutil.LoopbackCertificate(t)
	exporters := map[string]*remote.Exporter{"main/a": newExporter(t, inMemory(memstorage.New("a")))}
	address := serve(t, func(l net.Listener) net.Listener {
		return tls.NewListener(l, &tls.Config{Certificates: []tls.Certificate{cert}, ClientCAs: pool, ClientAuth: tls.RequireAndVerifyClientCert})
	}, exporters)
	o := dialOptions(t, address, 1)
	for name, config := range map[string]*tls.Config{"plain": nil, "without a certificate": {RootCAs: pool}} {
		o.TLS = config
		if _, err := remote.Dial(t.Context(), o); err == nil {
			t.Errorf("a leader that is %s gets the member", name)
		}
	}
	o.TLS = &tls.Config{RootCAs: pool, Certificates: []tls.Certificate{cert}}
	o.TLS.VerifyConnection = func(state tls.ConnectionState) error {
		if state.CurveID != tls.X25519MLKEM768 {
			t.Errorf("the hosts use the key exchange %v, want a post-quantum one", state.CurveID)
		}
		return nil
	}
	s := dial(t, o)
	if _, err := mirrorfixture.Commit(s, 1, "a"); err != nil {
		t.Error(err)
	}
	next := export(t, exporters["main/a"], 2)
	mirrorfixture.WantData(t, next, 1, "a")
}

// logLines sends log output to a channel.
type logLines chan string

// Write implements io.Writer.
func (l logLines) Write(line []byte) (int, error) {
	l <- string(line)
	return len(line), nil
}

// A session granted to a canceled request would displace the session that is in use by then.
func TestAbandonedRequestGetsNoSession(t *testing.T) {
	t.Parallel()
	opened, open := make(chan struct{}, 10), make(chan struct{})
	l := newExporter(t, func(context.Context) (raidstorage.Storage, error) {
		opened <- struct{}{}
		<-open
		return memstorage.New("a"), nil
	})
	log := make(logLines, 1000)
	address := serveWithLogger(t, nil, map[string]*remote.Exporter{"main/a": l}, slog.New(slog.NewTextHandler(log, nil)))
	ctx, cancel := context.WithCancel(t.Context())
	gone := make(chan error, 1)
	go func() {
		_, err := remote.Dial(ctx, dialOptions(t, address, 1))
		gone <- err
	}()
	<-opened
	cancel()
	if err := <-gone; err != context.Canceled {
		t.Errorf("the canceled request got %v, want context.Canceled", err)
	}
	if line := <-log; !strings.Contains(line, "backend request failed") {
		t.Errorf("the port logged %q, want a failed backend request", line)
	}
	close(open)
	dial(t, dialOptions(t, address, 1))
	if len(opened) != 0 {
		t.Error("the backend was reopened, although the abandoned request never had a session")
	}
}
