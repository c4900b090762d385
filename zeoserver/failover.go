package zeoserver

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// Answers about the newest state, where another server may serve the same storages after this
// one: see Config.Fresh. They are the answer to register, lastTransaction, ping and
// getInvalidations. All else is about a state that the client names, or refused by the storage.
//
// A client that has registered and is dropped tries all its addresses again. One that has not
// is different: ZEO's ClientStorage gives up an address that accepts it and then closes, until
// all others have done so, too; and others that do not listen, since they stand by, never do. So
// such a client is kept waiting, without a greeting. Meanwhile it tries the other addresses;
// once it was greeted it would not, as it registers with one server at a time.

var errNotLeader = errors.New("this server may no longer be the leader")

// leaderPollInterval is the pause between two questions for a client that waits for its greeting.
const leaderPollInterval = 200 * time.Millisecond

// sendHandshake sends the greeting. From then on the client has its time to register.
func (c *conn) sendHandshake() error {
	if err := c.nc.SetReadDeadline(time.Now().Add(c.srv.cfg.HandshakeTimeout)); err != nil {
		return err
	}
	c.out.send(func(w *zeowire.Writer) error { return w.Raw(c.srv.announcement().Handshake()) })
	return nil
}

// handshakeWhenLeader greets as soon as the answer to a registration would be right.
func (c *conn) handshakeWhenLeader(handshake func() error) {
	for c.srv.cfg.Fresh(c.ctx) != nil {
		select {
		case <-time.After(leaderPollInterval):
		case <-c.ctx.Done():
			return
		}
	}
	if err := handshake(); err != nil {
		c.close(err)
	}
}

// confirmLeader tells whether this server still answers for the newest state. If not the connection ends.
// It may wait.
func (c *conn) confirmLeader() bool {
	if c.srv.cfg.Fresh == nil {
		return true
	}
	ctx, cancel := context.WithTimeout(c.ctx, c.srv.cfg.HandshakeTimeout)
	defer cancel()
	if err := c.srv.cfg.Fresh(ctx); err != nil {
		c.close(fmt.Errorf("%w: %w", errNotLeader, err))
		return false
	}
	return true
}

// mayHaveFailedOver tells whether a call has failed because another host serves the storage now. Such a call
// has no answer but the end of its connection, after which applications try again, as they do not after
// an error of the storage.
func (c *conn) mayHaveFailedOver(err error) bool {
	if isFenced(err) {
		return true
	}
	// A mirror loses its members to the next leader, and then has too few.
	_, unavailable := errors.AsType[*storage.UnavailableError](err)
	return unavailable && c.srv.cfg.Fresh != nil && c.srv.cfg.Fresh(c.srv.expiredCtx) != nil
}

func isFenced(err error) bool {
	_, fenced := errors.AsType[*storage.DeposedError](err)
	return fenced
}

// ifStillLeader calls stays if it turns out that this server is still the right one, although a call has failed with err. Else
// the connection's end is left to whoever closes this server, who is about to learn of it: the client
// would come back at once while it still listens, be dropped without a greeting, and not try this
// address again for as long as it waits for others.
func (c *conn) ifStillLeader(err error, since time.Time, then func()) {
	time.AfterFunc(leaderPollInterval, func() {
		switch {
		case c.ctx.Err() != nil:
		case !isFenced(err) && c.srv.cfg.Fresh(c.srv.expiredCtx) == nil:
			then()
		case time.Since(since) > c.srv.cfg.HandshakeTimeout:
			c.close(err)
		default:
			c.ifStillLeader(err, since, then)
		}
	})
}

// closeInDoubt ends the connection of a client whose transaction was to finish, and failed: it takes that for an
// outcome that it does not know.
func (c *conn) closeInDoubt(err error) {
	if c.srv.cfg.Fresh == nil || !isFenced(err) && c.srv.cfg.Fresh(c.srv.expiredCtx) == nil {
		c.close(err)
		return
	}
	c.ifStillLeader(err, time.Now(), func() { c.close(err) })
}

// replyAsLeader answers a question about the newest state. It is for the reader, which does not wait:
// as a rule nobody needs to be asked. What answer returns, if anything, takes long.
func (c *conn) replyAsLeader(k call, answer func() (rest func())) error {
	if f := c.srv.cfg.Fresh; f != nil && f(c.srv.expiredCtx) != nil {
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
