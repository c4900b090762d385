package zeoclient

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/pausetimer"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	firstBackoff = 100 * time.Millisecond
	lastBackoff  = 10 * time.Second
	// failFast is how long after a failed connection attempt calls fail without waiting for
	// another.
	failFast = 100 * time.Millisecond
)

// supervise keeps the storage connected until Close cancels ctx.
func (s *Storage) supervise(ctx context.Context) {
	defer func() {
		if c := s.current(); c != nil { // Close may have missed it
			c.close(storage.ErrClosed)
		}
	}()
	retry := backoff.Backoff{Min: firstBackoff, Max: lastBackoff}
	for {
		if c := s.current(); c != nil {
			since := time.Now()
			s.watch(ctx, c)
			switch {
			case ctx.Err() != nil:
				return
			case s.current() != nil:
				continue // watch switched to a writable server
			case time.Since(since) >= lastBackoff:
				retry.Reset()
			default: // back off, because the next connection may be as short-lived
				s.pause(ctx, retry.Next())
			}
		}
		if ctx.Err() != nil {
			return
		}
		c, err := s.connectAny(ctx, false)
		if err == nil {
			s.publish(c)
			continue
		}
		s.attemptFailed(err)
		s.pause(ctx, retry.Next())
	}
}

// pause waits for d, or until a caller needs a connection.
func (s *Storage) pause(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	case <-s.reconnectNow:
	}
}

// watch returns when c has closed or has been replaced by a writable connection.
func (s *Storage) watch(ctx context.Context, c *conn) {
	var again <-chan time.Time
	if c.readOnly && !s.opts.ReadOnly {
		ticker := time.NewTicker(s.opts.writableRetry)
		defer ticker.Stop()
		again = ticker.C
	}
	for {
		select {
		case <-ctx.Done():
		case <-c.done:
			s.opts.Logger.Warn("connection to ZEO server lost", "server", c.server, "err", c.failure())
			s.mu.Lock()
			s.conn = nil
			s.recordLossLocked(c)
			s.mu.Unlock()
			c.wg.Wait()
		case <-again:
			better, err := s.connectAny(ctx, true)
			if err != nil {
				continue
			}
			s.publish(better)
			c.drain(ctx.Done(), better.done)
			c.close(errors.New("replaced by a connection to a writable server"))
		}
		return
	}
}

func (s *Storage) current() *conn {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.conn
}

// capabilities returns the server's info from the most recent connection.
func (s *Storage) capabilities() serverInfo {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.lastInfo
}

// publish makes c the current connection.
func (s *Storage) publish(c *conn) {
	s.opts.Logger.Info("connected to ZEO server", "server", c.server, "read-only", c.readOnly, "encoding", c.encoding.String())
	s.mu.Lock()
	defer s.mu.Unlock()
	s.breaks.Add(1)
	s.conn, s.lastInfo, s.lastErr = c, c.info, nil
	close(s.attempt)
	s.attempt = make(chan struct{})
}

func (s *Storage) attemptFailed(err error) {
	s.opts.Logger.Debug("cannot connect to ZEO server", "server", s.opts.Name, "err", err)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lastErr, s.lastTried = err, time.Now()
	close(s.attempt)
	s.attempt = make(chan struct{})
}

// connection returns the current connection. If there is none, it waits for one attempt.
func (s *Storage) connection(ctx context.Context) (*conn, error) {
	for waited := false; ; waited = true {
		s.mu.Lock()
		c := s.conn
		attempt := s.attempt
		lastErr := s.lastErr
		tried := s.lastTried
		s.mu.Unlock()
		if c != nil && c.failure() == nil {
			return c, nil
		}
		if waited || lastErr != nil && time.Since(tried) < failFast {
			if lastErr == nil {
				lastErr = errors.New("connection lost immediately after connecting")
			}
			return nil, &DisconnectedError{Server: s.opts.Name, Err: lastErr}
		}
		select {
		case s.reconnectNow <- struct{}{}:
		default:
		}
		select {
		case <-attempt:
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-s.closed:
			return nil, storage.ErrClosed
		}
	}
}

// connectAny tries the addresses in order. With ReadOnlyFallback it first tries all of them for
// writing, and falls back only at those that refused as read-only. After any other error, a server
// that has just become ready would be used read-only although it is writable.
func (s *Storage) connectAny(ctx context.Context, writableOnly bool) (*conn, error) {
	modes := []bool{s.opts.ReadOnly}
	if s.opts.ReadOnlyFallback && !writableOnly {
		modes = []bool{false, true}
	}
	var errs []error
	addresses := s.opts.Addresses
	for _, readOnly := range modes {
		var refused []string
		for _, address := range addresses {
			c, err := s.opts.connect(ctx, address, readOnly, s, s.adopt)
			if err == nil {
				if err = s.checkLastTID(ctx, c); err == nil {
					return c, nil
				}
				c.close(err)
			}
			if ctx.Err() != nil {
				return nil, ctx.Err()
			}
			if _, ok := errors.AsType[*storage.ReadOnlyError](err); ok {
				refused = append(refused, address)
			}
			errs = append(errs, err)
		}
		addresses = refused
	}
	if len(errs) == 1 {
		return nil, errs[0]
	}
	return nil, connectErrors(errs)
}

// adopt rejects a server whose last tid is older than one that a caller may have seen, and
// otherwise brings the cache and the notifier up to date. The reader calls it before any
// invalidation.
func (s *Storage) adopt(c *conn, last storage.TID) error {
	s.mu.Lock()
	known, seen := s.known, s.seen
	floor := max(seen, storage.TID(s.observed.Load()))
	c.reportedLast, c.priorLast = last, floor
	if !known || last >= floor {
		s.known, s.seen = true, last
	}
	s.mu.Unlock()
	if known && last < floor {
		s.breaks.Add(1)
		return &BehindError{Server: c.server, Last: last, Seen: floor}
	}
	c.cacheEpoch = s.cache.reconnect(last, known && last == seen)
	if !known {
		s.notifier.start(last)
	} else if last > seen {
		s.notifier.push(notification{tid: last, fromLog: true})
	}
	return nil
}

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
	if deadline, ok := ctx.Deadline(); ok { // leave time to report the result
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

// recordLossLocked remembers why the first connection was lost.
func (s *Storage) recordLossLocked(c *conn) {
	if s.lost == nil {
		s.lost = &DisconnectedError{Server: c.server,
			Err: fmt.Errorf("connection lost at %s; the server's state may have changed since: %w",
				time.Now().UTC().Format("2006-01-02 15:04:05 UTC"), c.failure())}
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
