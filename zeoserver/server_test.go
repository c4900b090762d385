package zeoserver_test

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// alsoServe serves on another listener until the server ends.
func (s *server) alsoServe(t testing.TB, l net.Listener) {
	t.Helper()
	served := make(chan error, 1)
	go func() { served <- s.Serve(l) }()
	t.Cleanup(func() {
		s.Close()
		if err := <-served; err != nil {
			t.Error(err)
		}
	})
}

func certificate(t *testing.T) tls.Certificate {
	t.Helper()
	return testutil.NewCertificate(t, x509.Certificate{DNSNames: []string{"localhost"}}, nil).TLS()
}

func TestUnixSocketsAndTLS(t *testing.T) {
	t.Parallel()
	srv := serve(t, zeoserver.Config{})
	unix, err := net.Listen("unix", filepath.Join(testutil.ShortDir(t), "zeo.sock"))
	if err != nil {
		t.Fatal(err)
	}
	srv.alsoServe(t, unix)
	cert := certificate(t)
	tcp, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	srv.alsoServe(t, tls.NewListener(tcp, &tls.Config{Certificates: []tls.Certificate{cert}}))

	roots := x509.NewCertPool()
	leaf, err := x509.ParseCertificate(cert.Certificate[0])
	if err != nil {
		t.Fatal(err)
	}
	roots.AddCert(leaf)
	unixConn, err := net.Dial("unix", unix.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	tlsConn, err := tls.Dial("tcp", tcp.Addr().String(), &tls.Config{RootCAs: roots, ServerName: "localhost"})
	if err != nil {
		t.Fatal(err)
	}
	for i, nc := range []net.Conn{unixConn, tlsConn} {
		c := shakeHands(t, nc, zeowire.Msgpack)
		c.must("register", text("1"), zeowire.Bool(false))
		c.commit(write{uint64(i + 1), 0, "x"})
		if got, _, _ := c.load(uint64(i+1), storage.MaxTID); got != "x" {
			t.Errorf("loaded %q", got)
		}
	}
}

func TestASilentClientOfATLSListenerIsDropped(t *testing.T) {
	t.Parallel()
	srv := serve(t, zeoserver.Config{HandshakeTimeout: 100 * time.Millisecond})
	tcp, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	srv.alsoServe(t, tls.NewListener(tcp, &tls.Config{Certificates: []tls.Certificate{certificate(t)}}))
	silent, err := net.Dial("tcp", tcp.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	silent.SetDeadline(time.Now().Add(eventTimeout))
	if _, err := silent.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("the client was not dropped: %v", err)
	}
}

// lateNotifier is a storage that reports transactions only when the test calls notify.
type lateNotifier struct {
	*memstorage.Storage
	notify func(storage.Invalidation)
}

func (l *lateNotifier) Subscribe(notify func(storage.Invalidation)) (cancel func()) {
	l.notify = notify
	return func() {}
}

func TestLateNotificationForcesCacheVerification(t *testing.T) {
	t.Parallel()
	s := &lateNotifier{Storage: memstorage.New("mem")}
	srv := serve(t, serving(s))
	c := srv.connect(t)
	last := c.commit(write{1, 0, "x"})
	s.notify(storage.Invalidation{TID: last - 5, OIDs: []storage.OID{9}})
	c.closed()
	if !strings.Contains(srv.log.String(), "late invalidation") {
		t.Errorf("log: %s", srv.log)
	}
	c = srv.connect(t)
	if v := c.must("getInvalidations", tid(last-6)); !v.IsNone() {
		t.Errorf("the queue answers %v", v)
	}
	if v := c.must("getInvalidations", tid(last-5)); !v.IsNone() {
		t.Errorf("the queue answers %v", v)
	}
	next := last + 1000
	s.notify(storage.Invalidation{TID: next, OIDs: []storage.OID{9, 9, 3}})
	got, oids := c.invalidated()
	if got != next || len(oids) != 2 {
		t.Errorf("invalidated %v %v", got, oids)
	}
}

func TestAllConfigurationErrorsAreReportedTogether(t *testing.T) {
	t.Parallel()
	_, err := zeoserver.New(zeoserver.Config{Storages: map[string]storage.Storage{"1": nil}, MaxConnections: -1, WriteTimeout: -1})
	if err == nil {
		t.Fatal("no error")
	}
	for _, word := range []string{"is nil", "MaxConnections", "WriteTimeout"} {
		if !strings.Contains(err.Error(), word) {
			t.Errorf("%q is not in %q", word, err)
		}
	}
}

// Shutdown delivers the reply to a finish before it closes the connection, even if the write blocks
// briefly, as it always does with TLS.
func TestShutdownDeliversTheReplyToAFinish(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := memstorage.New("mem")
		defer s.Close()
		srv, err := zeoserver.New(zeoserver.Config{
			Storages: map[string]storage.Storage{"1": s}, TempDir: t.TempDir(), Logger: slog.New(slog.DiscardHandler),
		})
		if err != nil {
			t.Fatal(err)
		}
		l := &pipes{conns: make(chan net.Conn), closed: make(chan struct{})}
		served := make(chan error, 1)
		go func() { served <- srv.Serve(l) }()
		ours, theirs := net.Pipe()
		l.conns <- theirs
		c := shakeHands(t, ours, zeowire.Pickle)
		c.must("register", zeowire.Text("1"), zeowire.Bool(false))
		c.stage(1, write{1, 0, "x"})
		c.must("vote", number(1))
		id := c.begin("tpc_finish", number(1))
		synctest.Wait() // the server has committed, and is about to reply
		done := make(chan error, 1)
		go func() { done <- srv.Shutdown(t.Context()) }()
		synctest.Wait()
		if _, exception := c.wait(id); exception != nil {
			t.Errorf("tpc_finish: %v", exception)
		}
		c.closed()
		if err := errors.Join(<-done, <-served); err != nil {
			t.Error(err)
		}
	})
}
