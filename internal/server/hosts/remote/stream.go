package remote

import (
	"cmp"
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/pausetimer"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/storage"
)

// A stream is a read-only RPC whose host sends bytes before the result (rule N3):
//
//	leader  {"say":"read log","with":{"From":5,"Through":9},"credit":65536}
//	host    {"say":"data","size":65536}      followed by that many bytes
//	leader  {"say":"more","credit":229376}   the host may send that many further bytes
//	host    {"say":"done"}                   the end, or an error
//
// The leader grants credit as it consumes the bytes, which bounds its memory however slow it is.
// The window starts small and grows, so that a caller that stops early wastes little of the host's
// disk. That caller sends "stop", and the next call on the connection may follow at once.
//
// This file has the leader's side, and stream_host.go the host's.

const (
	// The window is the number of bytes that are granted but not consumed. The largest one fills a
	// link of 200 MB/s with a round trip of 20 ms.
	firstWindow  = 64 << 10
	maxWindow    = 8 << 20
	windowGrowth = 4

	// maxStreams bounds the open streams of a client.
	maxStreams = 12

	// defaultCallTimeout is the default of zeoclient.Options.CallTimeout.
	defaultCallTimeout = 30 * time.Second
)

// acquireStream waits for a place in c.streams. Its timeout is no fault of the backend.
func (c *client) acquireStream(ctx context.Context) error {
	timer := pausetimer.NewTimer(defaultSilence)
	defer timer.Stop()
	select {
	case c.streams <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-timer.C:
		return &storage.UnavailableError{Err: errors.New("too many concurrent reads from another host")}
	}
}

// stream is the leader's end of a stream. Only its receiver runs concurrently with the caller.
type stream struct {
	client *client
	conn   *keptConn
	ctx    context.Context
	// wishes, if not nil, returns the arguments that accompany a grant of credit.
	wishes func() any

	chunk      []byte // the unread part of the current chunk
	window     int
	unconsumed int   // the granted bytes that have not been taken from the queue
	err        error // ends the stream; io.EOF after a result without an error

	wake chan struct{} // signals any change of the fields below, and the host's progress

	mu      sync.Mutex // guards the fields below
	queue   [][]byte
	credit  int // the granted bytes that have not arrived
	result  message
	ended   error // like err, but the queue comes first
	stopped bool  // the caller has closed the stream
}

// openStream calls op with a first window of the given size, which is 0 if op sends no bytes. It waits
// for the first bytes or the result. The caller must close the stream.
//
// Unless the read needs a stream, it returns nil if the host does not answer, or if too many
// are open. The caller then uses the ZEO client, which reconnects, or reports why the host is unavailable.
func (c *client) openStream(ctx context.Context, op string, args any, window int) (s *stream, _ error) {
	if c.needsStream(ctx) {
		return c.requireStream(ctx, op, args, window)
	}
	select {
	case c.streams <- struct{}{}:
		s, _ = c.tryStream(ctx, capReadLog, op, args, window)
	default:
	}
	return s, nil
}

// requireStream is openStream for a call that the ZEO client cannot replace. It waits while too many streams are
// open, and tries twice, because a kept connection may be dead.
func (c *client) requireStream(ctx context.Context, op string, args any, window int) (*stream, error) {
	for retried := false; ; retried = true {
		if err := c.acquireStream(ctx); err != nil {
			return nil, err
		}
		s, err := c.tryStream(ctx, capSums, op, args, window)
		if err == nil || retried {
			return s, err
		}
		c.discardIdle()
		if c.reverse == nil {
			if _, err := c.LastTID(ctx); err != nil { // it reconnects
				return nil, err
			}
		}
	}
}

// tryStream makes one attempt to open a stream. It takes over the caller's place in c.streams.
func (c *client) tryStream(ctx context.Context, capability, op string, args any, window int) (*stream, error) {
	s := &stream{client: c, ctx: ctx, window: window, unconsumed: window, credit: window, wake: make(chan struct{}, 1)}
	m, err := newMessage(op, args)
	if err == nil {
		m.Credit, m.Source = window, c.source
		c.setMode(ctx, &m)
		err = s.start(capability, m)
	}
	if err == nil {
		err = s.fill()
	}
	if errtype.Is[*noResponseError](err) || err != nil && s.conn == nil {
		s.close()
		return nil, err
	}
	return s, nil
}

// start sends the request m and starts the receiver.
func (s *stream) start(capability string, m message) error {
	c := s.client
	if err := c.beginCall(s.ctx); err != nil {
		return err
	}
	conn, err := c.streamConn(s.ctx, capability)
	if err != nil {
		c.calls.Done()
		return err
	}
	previous, received := conn.received, make(chan struct{})
	s.conn, conn.received = conn, received
	s.send(m)
	go func() {
		defer c.calls.Done()
		defer close(received)
		if previous != nil {
			<-previous
		}
		s.receive()
	}()
	return nil
}

// streamConn returns an idle connection to the current session, or a new one.
func (c *client) streamConn(ctx context.Context, capability string) (*keptConn, error) {
	if conn := c.takeIdle(); conn != nil {
		return conn, nil
	}
	return withCall(ctx, c, func(ctx context.Context) (*keptConn, error) { return c.dialKept(ctx, capability) })
}

// send sends m. The receiver reports a failure, after the data that has already arrived.
func (s *stream) send(m message) {
	if s.conn.send(m) != nil {
		s.conn.abort()
	}
}

// receive queues the host's messages until the result. It never waits for the caller, so that the
// host's writes do not block and its silence is noticed.
func (s *stream) receive() {
	for ended := error(nil); ended == nil; {
		m, err := s.conn.receive()
		s.mu.Lock()
		if s.credit -= len(m.payload); err == nil && s.credit < 0 && m.Op != msgResult {
			err = errors.New("the host has exceeded its credit")
		}
		switch {
		case err != nil:
			ended = &noResponseError{errors.New(err.Error())} // neither a refusal nor io.EOF
		case m.Op == msgResult:
			s.result, ended = m, cmp.Or(m.err(), io.EOF)
		case len(m.payload) > 0 && !s.stopped:
			s.queue = append(s.queue, m.payload)
		}
		s.ended = ended
		s.mu.Unlock()
		if err != nil {
			s.conn.abort()
		}
		if ended != nil || m.Op == msgData {
			signal(s.wake)
		}
	}
}

// fill waits until s.chunk is not empty, or returns s.err.
func (s *stream) fill() error {
	for len(s.chunk) == 0 && s.err == nil {
		s.mu.Lock()
		if len(s.queue) > 0 {
			s.chunk, s.queue[0], s.queue = s.queue[0], nil, s.queue[1:]
		} else {
			s.err = s.ended
		}
		s.mu.Unlock()
		s.unconsumed -= len(s.chunk)
		if len(s.chunk) == 0 && s.err == nil {
			s.grant()
			s.err = s.await()
		}
	}
	if len(s.chunk) > 0 {
		return nil
	}
	if s.err != io.EOF && s.client.ctx.Err() != nil {
		s.err = storage.ErrClosed
	}
	return s.err
}

// await waits for the host. Its heartbeats do not count: they continue while its disk hangs.
func (s *stream) await() error {
	timeout := cmp.Or(s.client.opts.Client.CallTimeout, defaultCallTimeout)
	timer := pausetimer.NewTimer(timeout)
	defer timer.Stop()
	select {
	case <-s.wake:
		deadline.Report(s.ctx)
		return nil
	case <-s.ctx.Done():
		return s.ctx.Err()
	case <-timer.C:
		return &storage.LateError{After: timeout, Hint: "the backend's host responds, but makes no progress"}
	}
}

// grant enlarges the window and renews the host's credit, once half of it is consumed.
func (s *stream) grant() {
	if s.unconsumed > s.window/2 || s.window == 0 {
		return
	}
	s.window = min(s.window*windowGrowth, maxWindow)
	more := s.window - s.unconsumed
	s.unconsumed = s.window
	s.mu.Lock()
	s.credit += more
	ended := s.ended != nil
	s.mu.Unlock()
	if ended {
		return
	}
	var wishes any
	if s.wishes != nil {
		wishes = s.wishes()
	}
	m, _ := newMessage(msgCredit, wishes) // a plain struct
	m.Credit = more
	s.send(m)
}

// Read implements io.Reader. It returns io.EOF only if the host has reported success.
func (s *stream) Read(p []byte) (int, error) {
	if err := s.next(); err != nil {
		return 0, err
	}
	n := copy(p, s.chunk)
	s.chunk = s.chunk[n:]
	return n, nil
}

// ReadByte implements io.ByteReader.
func (s *stream) ReadByte() (byte, error) {
	if err := s.next(); err != nil {
		return 0, err
	}
	b := s.chunk[0]
	s.chunk = s.chunk[1:]
	return b, nil
}

// next is fill for a caller that has consumed everything before s.chunk.
func (s *stream) next() error {
	if len(s.chunk) > 0 {
		return nil
	}
	if s.err == nil {
		s.grant()
	}
	return s.fill()
}

// check returns an error if the caller's context is done or the client is closed, although bytes
// may be left.
func (s *stream) check() error {
	if s.client.ctx.Err() != nil {
		return storage.ErrClosed
	}
	return s.ctx.Err()
}

// close stops the host if necessary, and keeps the connection unless it has failed or may be stuck.
func (s *stream) close() {
	defer func() { <-s.client.streams }()
	if s.conn == nil {
		return
	}
	s.mu.Lock()
	ended := s.ended
	s.stopped, s.queue = true, nil
	s.mu.Unlock()
	switch {
	case ended == io.EOF:
		s.conn.received = nil
	case ended == nil && s.err == nil:
		s.send(message{Op: msgCancel})
	default:
		s.conn.discard()
		return
	}
	s.client.keepIdle(s.conn)
}
