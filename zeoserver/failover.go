package zeoserver

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// This file prevents stale reads after a failover; see Config.Fresh. Only register,
// lastTransaction, ping and getInvalidations report the latest state. Every other call concerns a
// state that the client names, or is fenced by the storage.
//
// A registered client that is disconnected tries all its addresses again. An unregistered one does
// not: ClientStorage gives up on an address that accepts and then closes the connection, until all
// other addresses have done the same, and standbys that do not listen never do. The server
// therefore keeps such a client waiting without a handshake. The client meanwhile tries its other
// addresses, which it would not do after a handshake, because it registers with one server at a
// time.

var errNotLeader = errors.New("this server may no longer be the leader")

// leaderPollInterval is the delay between leadership checks for a waiting client.
const leaderPollInterval = 200 * time.Millisecond

// sendHandshake announces the protocol and starts the timeout for registration.
func (c *conn) sendHandshake() error {
	if err := c.nc.SetReadDeadline(time.Now().Add(c.srv.cfg.HandshakeTimeout)); err != nil {
		return err
	}
	c.out.send(func(w *zeowire.Writer) error { return w.Raw(c.srv.announcement().Handshake()) })
	return nil
}

// handshakeWhenLeader calls handshake as soon as this server is confirmed as the leader.
func (c *conn) handshakeWhenLeader(handshake func() error) {
	for c.srv.cfg.Fresh(c.ctx) != nil {
		if backoff.Sleep(c.ctx, leaderPollInterval) != nil {
			return
		}
	}
	if err := handshake(); err != nil {
		c.close(err)
	}
}

// fresh is Config.Fresh, which must be set, for the storage that the client has requested.
func (c *conn) fresh(ctx context.Context) error {
	if st := c.requested; st != nil && st.gateway != nil {
		return st.gateway.Fresh(ctx)
	}
	return c.srv.cfg.Fresh(ctx)
}

// awaitConfirmedStorage precedes a registration, and reports whether the connection is still open. While the server is
// confirmed only for other storages, no other server can have this one, so the client waits for as long as it stays.
func (c *conn) awaitConfirmedStorage(name string) bool {
	for {
		st := c.srv.storageFor(name)
		if st == nil || st.gateway == nil {
			return c.confirmLeader() && c.awaitStorage(name)
		}
		ctx, cancel := context.WithTimeout(c.ctx, c.srv.cfg.HandshakeTimeout)
		err := st.gateway.Fresh(ctx)
		cancel()
		if err == nil && c.request(st) {
			return true
		}
		if !c.confirmLeader() || !c.staysFor(leaderPollInterval) {
			return false
		}
	}
}

// staysFor waits on the reader of an unregistered client, and closes the connection if the client leaves meanwhile.
func (c *conn) staysFor(d time.Duration) bool {
	err := c.nc.SetReadDeadline(time.Now().Add(d))
	for err == nil {
		_, err = c.r.in.Peek(c.r.in.Buffered() + 1)
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		err = c.nc.SetReadDeadline(time.Now().Add(c.srv.cfg.HandshakeTimeout))
	}
	if err != nil {
		c.close(err)
	}
	return c.ctx.Err() == nil
}

// confirmLeader reports whether this server is still the leader, and closes the connection if it is
// not. It may block.
func (c *conn) confirmLeader() bool {
	if c.srv.cfg.Fresh == nil {
		return true
	}
	ctx, cancel := context.WithTimeout(c.ctx, c.srv.cfg.HandshakeTimeout)
	defer cancel()
	if err := c.fresh(ctx); err != nil {
		c.close(fmt.Errorf("%w: %w", errNotLeader, err))
		return false
	}
	return true
}

// mayHaveFailedOver reports whether err may mean that another host now serves the storage. Such a
// call is answered by closing the connection: applications retry after a disconnect, but not after
// a storage error.
func (c *conn) mayHaveFailedOver(err error) bool {
	if errtype.Is[*storage.DeposedError](err) {
		return true
	}
	// A mirror becomes unavailable when the next leader takes its backends.
	return errtype.Is[*storage.UnavailableError](err) && c.srv.cfg.Fresh != nil && c.fresh(c.srv.expiredCtx) != nil
}

// ifStillLeader calls then once this server turns out to be the leader despite err. Otherwise it
// leaves the connection open, up to the handshake timeout, for the server's owner to close when it
// learns of the failover. A client that was disconnected earlier would reconnect while this server
// still listens, be dropped without a handshake, and then stop trying this address.
func (c *conn) ifStillLeader(err error, since time.Time, then func()) {
	time.AfterFunc(leaderPollInterval, func() {
		// A standby is never certain without a round trip, so the check must be allowed to block.
		ctx, cancel := context.WithDeadline(c.ctx, since.Add(c.srv.cfg.HandshakeTimeout))
		defer cancel()
		switch {
		case c.ctx.Err() != nil:
		case !errtype.Is[*storage.DeposedError](err) && c.fresh(ctx) == nil:
			then()
		case time.Since(since) > c.srv.cfg.HandshakeTimeout:
			c.close(err)
		default:
			c.ifStillLeader(err, since, then)
		}
	})
}

// closeInDoubt disconnects a client whose finish failed, so that it treats the outcome as unknown.
func (c *conn) closeInDoubt(err error) {
	if c.srv.cfg.Fresh == nil || !errtype.Is[*storage.DeposedError](err) && c.fresh(c.srv.expiredCtx) == nil {
		c.close(err)
		return
	}
	c.ifStillLeader(err, time.Now(), func() { c.close(err) })
}

// replyAsLeader runs answer, which reports the latest state, once leadership is confirmed. It does
// not block the reader: leadership is usually certain without a round trip, and otherwise the call
// moves to the slow lane. answer may return a slow remainder, which also runs there.
func (c *conn) replyAsLeader(k call, answer func() (rest func())) error {
	if c.srv.cfg.Fresh != nil && c.fresh(c.srv.expiredCtx) != nil {
		return c.slowLane.add(k.method, func() {
			if !c.confirmLeader() {
				return
			}
			if rest := answer(); rest != nil {
				rest()
			}
		})
	}
	if rest := answer(); rest != nil {
		return c.slowLane.add(k.method, rest)
	}
	return nil
}
