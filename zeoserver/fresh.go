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

var errNotFresh = errors.New("this server may no longer be the leader")

// greetAgain is the pause between two questions for a client that waits for its greeting.
const greetAgain = 200 * time.Millisecond

// greet sends the greeting. From then on the client has its time to register.
func (c *conn) greet() error {
	if err := c.nc.SetReadDeadline(time.Now().Add(c.srv.cfg.HandshakeTimeout)); err != nil {
		return err
	}
	c.out.send(func(w *zeowire.Writer) error { return w.Raw(c.srv.announcement().Handshake()) })
	return nil
}

// greetWhenFresh greets as soon as the answer to a registration would be right.
func (c *conn) greetWhenFresh(greet func() error) {
	for c.srv.cfg.Fresh(c.dead) != nil {
		select {
		case <-time.After(greetAgain):
		case <-c.dead.Done():
			return
		}
	}
	if err := greet(); err != nil {
		c.close(err)
	}
}

// fresh tells whether this server still answers for the newest state. If not the connection ends.
// It may wait.
func (c *conn) fresh() bool {
	if c.srv.cfg.Fresh == nil {
		return true
	}
	ctx, cancel := context.WithTimeout(c.dead, c.srv.cfg.HandshakeTimeout)
	defer cancel()
	if err := c.srv.cfg.Fresh(ctx); err != nil {
		c.close(fmt.Errorf("%w: %w", errNotFresh, err))
		return false
	}
	return true
}

// mayHaveMoved tells whether a call has failed because another host serves the storage now. Such a call
// has no answer but the end of its connection, after which applications try again, as they do not after
// an error of the storage.
func (c *conn) mayHaveMoved(err error) bool {
	if isDeposed(err) {
		return true
	}
	// A mirror loses its members to the next leader, and then has too few.
	_, few := errors.AsType[*storage.UnavailableError](err)
	return few && c.srv.cfg.Fresh != nil && c.srv.cfg.Fresh(c.srv.ended) != nil
}

func isDeposed(err error) bool {
	_, deposed := errors.AsType[*storage.DeposedError](err)
	return deposed
}

// unlessMoved calls stays if it turns out that this server is still the right one, although a call has failed with err. Else
// the connection's end is left to whoever closes this server, who is about to learn of it: the client
// would come back at once while it still listens, be dropped without a greeting, and not try this
// address again for as long as it waits for others.
func (c *conn) unlessMoved(err error, since time.Time, stays func()) {
	time.AfterFunc(greetAgain, func() {
		switch {
		case c.dead.Err() != nil:
		case !isDeposed(err) && c.srv.cfg.Fresh(c.srv.ended) == nil:
			stays()
		case time.Since(since) > c.srv.cfg.HandshakeTimeout:
			c.close(err)
		default:
			c.unlessMoved(err, since, stays)
		}
	})
}

// loseOutcome ends the connection of a client whose transaction was to finish, and failed: it takes that for an
// outcome that it does not know.
func (c *conn) loseOutcome(err error) {
	if c.srv.cfg.Fresh == nil || !isDeposed(err) && c.srv.cfg.Fresh(c.srv.ended) == nil {
		c.close(err)
		return
	}
	c.unlessMoved(err, time.Now(), func() { c.close(err) })
}

// newest answers a question about the newest state. It is for the reader, which does not wait:
// as a rule nobody needs to be asked. What answer returns, if anything, takes long.
func (c *conn) newest(k call, answer func() (rest func())) error {
	if f := c.srv.cfg.Fresh; f != nil && f(c.srv.ended) != nil {
		return c.slow.add(k.method, func() {
			if !c.fresh() {
				return
			}
			if rest := answer(); rest != nil {
				rest()
			}
		})
	}
	if rest := answer(); rest != nil {
		return c.slow.add(k.method, rest)
	}
	return nil
}
