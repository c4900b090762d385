package admin

import (
	"container/list"
	"context"
	"net"
	"net/http"
	"sync"

	"github.com/zeoraid/raidstorage/internal/fdlimit"
)

// connections bounds how many there are. Who opens many, or sends half a request, keeps
// nobody out: where there are too many, the one that has waited longest for the rest of a
// request is closed, or for the next one.
type connections struct {
	limit int

	mu   sync.Mutex // guards the fields below
	all  map[net.Conn]*connection
	idle *list.List // of *connection: those without a whole request, the longest first
}

type connection struct {
	net.Conn
	element *list.Element // in waiting, nil while a request is answered
}

func newConnections(limit int) *connections {
	return &connections{limit: limit, all: make(map[net.Conn]*connection), idle: list.New()}
}

type connectionKey struct{}

// opened is for http.Server.ConnContext.
func (c *connections) opened(ctx context.Context, conn net.Conn) context.Context {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.all) >= min(c.limit, fdlimit.AdminConnections()) {
		if longest := c.idle.Front(); longest != nil {
			c.closeLocked(longest.Value.(*connection))
		} else {
			conn.Close() // all are being answered; what reads it next tells the server
			return ctx
		}
	}
	v := &connection{Conn: conn}
	v.element = c.idle.PushBack(v)
	c.all[conn] = v
	return context.WithValue(ctx, connectionKey{}, v)
}

// state is for http.Server.ConnState.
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

// markActive tells that the request of ctx has come whole and is being answered, until done
// is called.
func (c *connections) markActive(ctx context.Context) (done func()) {
	v, ours := ctx.Value(connectionKey{}).(*connection)
	if !ours { // a server of the caller's own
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

func (c *connections) closeLocked(v *connection) {
	c.removeLocked(v)
	v.Close() // nobody is to be told: it never asked for anything
}

func (c *connections) removeLocked(v *connection) {
	delete(c.all, v.Conn)
	if v.element != nil {
		c.idle.Remove(v.element)
		v.element = nil
	}
}
