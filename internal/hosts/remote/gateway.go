package remote

// A standby's gateway reaches the leader's ZEO server through the cluster port, so that the
// connection is authorized like any other between hosts:
//
//	standby  gateway
//	leader   ok          the ZEO protocol follows
//	other    standby
//
// A host that does not support the request answers "failed TEXT".

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/storage"
)

const gatewayRequest = "gateway"

// acceptGateway answers a gatewayRequest. It returns a *handoff on success.
func (s *Server) acceptGateway(nc net.Conn) error {
	serve, reply := s.cfg.Gateway(), "ok"
	if serve == nil {
		reply = "standby"
	}
	return handOff(nc, reply, serve)
}

// DialGateway returns a connection to the ZEO server of the leader whose [Server] is at address. A
// nil secure means plain TCP. ctx applies until it returns.
func DialGateway(ctx context.Context, address string, secure *tls.Config) (net.Conn, error) {
	reply, nc, err := exchange(ctx, address, secure, gatewayRequest)
	if err != nil || reply == "ok" {
		return nc, err
	}
	_ = closeNow(nc)
	if reply == "standby" {
		return nil, errors.New("the host is not the leader")
	}
	return nil, errors.New("the host does not serve standbys; it may run an older version")
}

// rewrites counts the changes of a backend other than appends: truncations, packs and closes.
type rewrites struct {
	begun, ended atomic.Uint64
	appended     atomic.Uint64 // the tid of the latest finish that a session has begun
}

// begin must precede such a change, and end must follow it.
func (r *rewrites) begin() (end func()) {
	r.begun.Add(1)
	return func() { r.ended.Add(1) }
}

// Hold returns the open backend for reads outside any session, or nil if it is not open or is being
// rewritten. valid turns false before anything but an append takes effect (rule W3).
func (e *Exporter) Hold() (backend storage.Storage, valid func() bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	ended := e.rewrites.ended.Load()
	begun := e.rewrites.begun.Load()
	if e.closed || e.backend == nil || !isClosed(e.backend.done) || begun != ended {
		return nil, nil
	}
	return e.backend.storage, func() bool { return e.rewrites.begun.Load() == begun }
}

// Appended returns the latest transaction that a leader has begun to finish on the backend, or 0.
func (e *Exporter) Appended() storage.TID { return storage.TID(e.rewrites.appended.Load()) }
