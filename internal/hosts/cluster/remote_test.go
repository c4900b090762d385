package cluster_test

import (
	"context"
	"errors"
	"net"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// The tests of package remote cover the behavior. This test checks that the public types forward to
// it.
func TestRemoteBackendAPI(t *testing.T) {
	t.Parallel()
	lender := cluster.NewLender(func(context.Context) (raidstorage.Storage, error) { return memstorage.New("a"), nil })
	port := cluster.NewPort(cluster.PortConfig{
		Lender: func(name string) *cluster.Lender { return map[string]*cluster.Lender{"main/a": lender}[name] },
		Server: zeoserver.Config{TempDir: t.TempDir()},
		Status: func() ([]byte, error) { return []byte("fine"), nil },
	})
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	served := make(chan error, 1)
	go func() { served <- port.Serve(l) }()
	defer func() {
		if err := errors.Join(port.Shutdown(t.Context()), <-served, lender.Close()); err != nil {
			t.Error(err)
		}
	}()

	if status, err := cluster.FetchStatus(t.Context(), l.Addr().String(), nil); string(status) != "fine" || err != nil {
		t.Errorf("the status is %q, %v", status, err)
	}
	o := cluster.BorrowOptions{
		Address: l.Addr().String(), Member: "main/a", Host: "other", Term: 7,
		Confirm: func(context.Context) error { return nil },
		Client:  zeoclient.Options{TempDir: t.TempDir()},
	}
	s, err := cluster.Borrow(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if _, err := mirrorfixture.Commit(s, 1, "remote"); err != nil {
		t.Fatal(err)
	}
	o.Member = "main/b"
	if _, err := cluster.Borrow(t.Context(), o); err == nil || !strings.Contains(err.Error(), "has no backend main/b") {
		t.Errorf("an unknown backend: %v", err)
	}
	_, err = lender.Lend(t.Context(), 7)
	if two, ok := errors.AsType[*cluster.TwoLeadersError](err); !ok || two.Term != 7 || !strings.Contains(err.Error(), "two leaders in term 7") {
		t.Errorf("a second leader of term 7: %v", err)
	}
	local, err := lender.Lend(t.Context(), 8)
	if err != nil {
		t.Fatal(err)
	}
	mirrorfixture.WantData(t, local, 1, "remote")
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

func TestMissingCallbacksCauseErrorsInsteadOfCrashes(t *testing.T) {
	t.Parallel()
	lender := cluster.NewLender(nil)
	defer lender.Close()
	if _, err := lender.Lend(t.Context(), 1); err == nil || !strings.Contains(err.Error(), "no open function") {
		t.Errorf("Lend returned %v", err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	port, served := cluster.NewPort(cluster.PortConfig{}), make(chan error, 1)
	go func() { served <- port.Serve(l) }()
	defer func() { port.Close(); <-served }()
	_, err = cluster.Borrow(t.Context(), cluster.BorrowOptions{
		Address: l.Addr().String(), Member: "main/a", Host: "leader", Term: 1, Confirm: func(context.Context) error { return nil },
	})
	if err == nil || !strings.Contains(err.Error(), "has no backend main/a") {
		t.Errorf("Borrow returned %v", err)
	}
}
