//go:build interop && linux

package failovertests

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/zeoraid/raidstorage/internal/testkit/hosttest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// The clients' detection of a dead host counts towards a pause.
const (
	clientDialTimeout = 2 * time.Second
	clientTCPTimeout  = 5 * time.Second
)

// client knows the addresses of all hosts with a backend, and tries that of near first.
type client struct {
	*hosttest.Client
	near *host
	node node
}

// startClients puts a machine with one client per database next to each host with a backend.
func (s *site) startClients() {
	log, err := os.Create(filepath.Join(s.logs, "clients.log"))
	testutil.Must(s.t, err)
	s.t.Cleanup(func() { testutil.Must(s.t, log.Close()) })
	s.ledger = hosttest.NewLedger(s.t)
	var addresses []string
	for _, h := range s.replicas() {
		addresses = append(addresses, h.node.address(zeoPort))
	}
	for i, h := range s.replicas() {
		id := firstClientNode + node(i)
		dial := s.network.attach(id).dialer(clientDialer())
		for _, database := range databases() {
			logger := slog.New(slog.NewTextHandler(log, nil)).With("client", h.name+"/"+database)
			open := opener(zeoclient.Options{Addresses: slices.Concat(addresses[i:], addresses[:i]), TLS: s.clientTLS, Dial: dial, DialTimeout: clientDialTimeout, Logger: logger})
			c := s.ledger.Start(hosttest.ClientOptions{Name: h.name, Database: database, Open: open, Logger: logger})
			s.clients = append(s.clients, &client{c, h, id})
		}
	}
}

func opener(options zeoclient.Options) hosttest.Opener {
	return func(ctx context.Context, database string) (storage.Storage, error) {
		options := options
		options.Storage = database
		return zeoclient.Open(ctx, options)
	}
}

// clientDialer detects an unreachable host by TCP alone. With a heartbeat timeout, clients would also
// leave a reachable host that cannot commit, and hide that it fails to release them.
func clientDialer() net.Dialer {
	return net.Dialer{
		KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: time.Second, Interval: time.Second},
		Control: func(_, _ string, conn syscall.RawConn) (err error) {
			closed := conn.Control(func(fd uintptr) {
				err = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(clientTCPTimeout.Milliseconds()))
			})
			return errors.Join(closed, err)
		},
	}
}

// leaveVoted votes a transaction through a host.
func (s *site) leaveVoted(h *host, database string) storage.Txn {
	t, ctx := s.t, s.t.Context()
	db, err := zeoclient.Open(ctx, zeoclient.Options{Addresses: []string{h.node.address(zeoPort)}, Storage: database, Dial: s.operator.dialer(clientDialer())})
	testutil.Must(t, err)
	t.Cleanup(func() { _ = db.Close() }) // the connection may be lost
	oids, err := db.NewOIDs(ctx, 1)
	testutil.Must(t, err)
	txn, err := db.Begin(ctx, storage.Meta{})
	testutil.Must(t, err)
	testutil.Must(t, txn.Store(ctx, oids[0], 0, []byte(storagetest.Pickled("voted"))))
	_, err = txn.Vote(ctx)
	testutil.Must(t, err)
	s.step("vote through %s", h)
	return txn
}

// audit reads every acknowledged commit through the host.
func (h *host) audit() error {
	s := h.site
	open := opener(zeoclient.Options{Addresses: []string{h.node.address(zeoPort)}, ReadOnly: true, TLS: s.clientTLS, Dial: s.operator.dialer(net.Dialer{})})
	if err := s.ledger.Audit(s.t.Context(), open); err != nil {
		return fmt.Errorf("host %s: %w", h, err)
	}
	return nil
}
