package admin

import (
	"container/list"
	"context"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/fdlimit"
)

// connections limits the number of open connections. At the limit, it closes the connection that
// has waited longest for a complete request, so that a client with many idle or slow connections
// cannot lock others out.
type connections struct {
	limit int

	mu   sync.Mutex // guards the fields below
	all  map[net.Conn]*connection
	idle *list.List // of *connection without a complete request, oldest first
}

type connection struct {
	net.Conn
	element *list.Element // in idle; nil while a request is being handled
}

func newConnections(limit int) *connections {
	return &connections{limit: limit, all: make(map[net.Conn]*connection), idle: list.New()}
}

type connectionKey struct{}

// opened implements http.Server.ConnContext.
func (c *connections) opened(ctx context.Context, conn net.Conn) context.Context {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.all) >= min(c.limit, fdlimit.AdminConnections()) {
		if longest := c.idle.Front(); longest != nil {
			c.closeLocked(longest.Value.(*connection))
		} else {
			conn.Close() // all connections are active; the server notices at its next read
			return ctx
		}
	}
	v := &connection{Conn: conn}
	v.element = c.idle.PushBack(v)
	c.all[conn] = v
	return context.WithValue(ctx, connectionKey{}, v)
}

// state implements http.Server.ConnState.
func (c *connections) state(conn net.Conn, state http.ConnState) {
	if state != http.StateClosed && state != http.StateHijacked {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if v := c.all[conn]; v != nil {
		c.removeLocked(v)
	}
}

// markActive protects the connection of a fully received request from being closed, until done is
// called.
func (c *connections) markActive(ctx context.Context) (done func()) {
	v, ours := ctx.Value(connectionKey{}).(*connection)
	if !ours { // the request came through Server.Handler
		return func() {}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if v.element != nil {
		c.idle.Remove(v.element)
		v.element = nil
	}
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.all[v.Conn] == v {
			v.element = c.idle.PushBack(v)
		}
	}
}

// stopReading ends the wait for incomplete requests, so that a stalled client does not delay a shutdown.
// Closing their connections could cut off the end of the previous response.
func (c *connections) stopReading() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, v := range c.all {
		if v.element != nil {
			_ = v.SetReadDeadline(time.Now()) // it may have been closed
		}
	}
}

func (c *connections) closeLocked(v *connection) {
	c.removeLocked(v)
	v.Close() // it has no request to respond to
}

func (c *connections) removeLocked(v *connection) {
	delete(c.all, v.Conn)
	if v.element != nil {
		c.idle.Remove(v.element)
		v.element = nil
	}
}
