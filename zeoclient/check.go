package zeoclient

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/pausetimer"
	"github.com/zeoraid/raidstorage/storage"
)

// Check implements [storage.Checker] by sending a request to the server. It
// also returns an error if a connection has been lost since [Open], even after
// a successful reconnect, because the server's database may have been replaced
// in the meantime.
func (s *Storage) Check(ctx context.Context) error {
	if err := s.begin(ctx); err != nil {
		return err
	}
	defer s.calls.Done()
	s.checked.Store(true)
	s.mu.Lock()
	c, lost, lastErr := s.conn, s.lost, s.lastErr
	s.mu.Unlock()
	switch {
	case lost != nil:
		return lost
	case c == nil:
		return &DisconnectedError{Server: s.opts.Name, Err: lastErr}
	}
	received := c.received.Load()
	timeout := s.opts.heartbeatTimeout
	if deadline, ok := ctx.Deadline(); ok { // who asks must get an answer
		timeout = min(timeout, time.Until(deadline)*4/5)
	}
	within, cancel := pausetimer.WithTimeout(ctx, timeout)
	defer cancel()
	_, err := s.lastTID(within, c)
	switch {
	case within.Err() == nil || ctx.Err() != nil:
		return err
	case c.received.Load() != received || c.busyFor() > 0:
		return nil
	}
	return &TimeoutError{Server: c.server, Call: "heartbeat", After: timeout}
}

// recordLossLocked keeps why the first connection ended. The caller holds mu.
func (s *Storage) recordLossLocked(c *conn) {
	if s.lost == nil {
		s.lost = &DisconnectedError{Server: c.server,
			Err: fmt.Errorf("connection lost at %s; the server's state may have changed since: %w", time.Now().UTC().Format("2006-01-02 15:04:05 UTC"), c.failure())}
	}
}

// Server implements [storage.Remote]. It returns the configured addresses.
func (s *Storage) Server() string { return strings.Join(s.opts.Addresses, ",") }

// Heard implements [storage.Remote]. It returns the time of the last
// contact with the server, or the zero time while disconnected.
func (s *Storage) Heard() time.Time {
	s.mu.Lock()
	c := s.conn
	s.mu.Unlock()
	switch {
	case c == nil:
		return time.Time{}
	case c.busyFor() > 0:
		return time.Now()
	}
	return time.Unix(0, c.lastContact.Load())
}

var _ storage.Remote = (*Storage)(nil)
