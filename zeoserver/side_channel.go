package zeoserver

import (
	"crypto/rand"
	"crypto/subtle"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/internal/zeo/readahead"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
)

// A side channel is a further connection of a registered client that only loads. It presents the
// token of the client's main connection instead of registering, which proves that both reach the
// same process and storage. It gets no invalidations, and closes with the main connection.

// maxSideChannels limits the side channels of one client.
const maxSideChannels = 64

var errUnknownToken = errors.New("no open connection has this token")

type channelToken [16]byte

// clientState links a main connection and its side channels.
type clientState struct {
	main     *conn                        // set in a side channel, before its store
	token    atomic.Pointer[channelToken] // set by the first get_info
	channels atomic.Int32                 // open side channels

	predictor atomic.Pointer[readahead.Client] // created by the first call that needs it
}

// client returns the main connection of a side channel, and otherwise c.
func (c *conn) client() *conn {
	if c.ahead.main != nil {
		return c.ahead.main
	}
	return c
}

// readAheadOffer returns the entry of get_info that offers the extension.
func (c *conn) readAheadOffer() zeowire.Pair {
	token := new(channelToken)
	rand.Read(token[:])
	c.ahead.token.CompareAndSwap(nil, token)
	return zeowire.Entry(readahead.InfoKey, zeowire.Tuple(zeowire.Int(readahead.Version), zeowire.Bytes(c.ahead.token.Load()[:])))
}

// alive shows that the process responds. Unlike ping it does not wait for a leader, so a client can
// distinguish a failover from a hung server.
func (c *conn) alive(k call, _ *arguments) error {
	k.reply(zeowire.None())
	return nil
}

// attachLoads makes c a side channel.
func (c *conn) attachLoads(k call, args *arguments) error {
	token := args.bytes(0)
	if args.err != nil {
		return args.err
	}
	var main *conn
	err := c.rejection
	if err == nil {
		main, err = c.srv.reserveSideChannel(token)
	}
	if err != nil {
		c.logger().Debug("side channel refused", "reason", err.Error())
		k.send(k.exception(storageError(err)), c.out.send)
		c.closeAfterFlush(errFlush)
		return nil
	}
	c.ahead.main = main
	c.store, c.readOnly = main.store, true
	c.label.Store(main.label.Load())
	c.spawn(k.method, func() {
		defer main.ahead.channels.Add(-1)
		select {
		case <-main.ctx.Done():
			c.close(errFlush)
		case <-c.ctx.Done():
		}
	})
	k.reply(zeowire.Bool(true))
	return nil
}

// reserveSideChannel returns the connection that has the token, and counts a side channel for it.
// Clients work without side channels, so these leave a quarter of the connections to new clients.
func (s *Server) reserveSideChannel(token []byte) (*conn, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if limit := s.cfg.MaxConnections; len(s.conns) > limit-limit/4 {
		return nil, fmt.Errorf("%w: side channels may use three quarters of max-connections, which is %d", errTooManyConns, limit)
	}
	c := s.connWithTokenLocked(token)
	if c == nil {
		return nil, errUnknownToken
	}
	if c.ahead.channels.Load() >= maxSideChannels {
		return nil, fmt.Errorf("%w: a client may have %d side channels", errTooManyConns, maxSideChannels)
	}
	c.ahead.channels.Add(1)
	return c, nil
}

// connWithTokenLocked returns the open connection that has the token, or nil.
func (s *Server) connWithTokenLocked(token []byte) *conn {
	for c := range s.conns {
		if t := c.ahead.token.Load(); t != nil && subtle.ConstantTimeCompare(t[:], token) == 1 && c.ctx.Err() == nil {
			return c
		}
	}
	return nil
}
