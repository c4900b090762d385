//go:build interop

package interop_test

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"net"
	"strings"
	"sync"
	"testing"
	"time"
)

// suiteController starts and stops servers for testdata/suite.py, which uses one connection per request.
// All servers are stopped at the end of the test.
type suiteController struct {
	kind    kind
	msgpack bool   // announce MessagePack in all servers
	resolve bool   // let clients resolve conflicts
	standby bool   // put a gateway in front of each server
	proxied bool   // put a caching proxy in front of each server
	dir     string // for membership records of mirrors in memory

	ctx      context.Context // canceled at the end of the test; used for all requests
	listener net.Listener
	wg       sync.WaitGroup

	mu      sync.Mutex // guards the fields below
	last    int
	servers map[int]*server
	memory  memory
}

// request is one line from suite.py.
type request struct {
	Op     string     `json:"op"` // start, stop
	ID     int        `json:"id"`
	Server serverSpec `json:"server"`
}

// answer is the reply to a request.
type answer struct {
	ID      int    `json:"id"`
	Address string `json:"address,omitempty"`
	Error   string `json:"error,omitempty"`
}

// startSuiteController serves requests until the test ends.
func startSuiteController(t *testing.T, s suite) *suiteController {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(t.Context()))
	c := &suiteController{kind: s.kind, msgpack: s.msgpack, resolve: !s.serverMerges, standby: s.standby, proxied: s.proxied,
		dir: t.TempDir(), ctx: ctx, listener: l,
		servers: make(map[int]*server), memory: make(memory)}
	c.wg.Go(c.accept)
	t.Cleanup(func() {
		l.Close()
		cancel()
		c.wg.Wait()
		for id, s := range c.servers {
			if err := s.close(); err != nil {
				t.Errorf("server %d: %v", id, err)
			}
		}
	})
	return c
}

func (c *suiteController) port() int { return c.listener.Addr().(*net.TCPAddr).Port }

func (c *suiteController) accept() {
	for {
		conn, err := c.listener.Accept()
		if err != nil {
			return
		}
		c.wg.Go(func() {
			defer conn.Close()
			conn.SetDeadline(time.Now().Add(time.Minute))
			c.serve(conn)
		})
	}
}

func (c *suiteController) serve(conn net.Conn) {
	var r request
	line, err := bufio.NewReader(conn).ReadBytes('\n')
	if err == nil {
		err = json.Unmarshal(line, &r)
	}
	var a answer
	if err == nil {
		a, err = c.do(r)
	}
	if err != nil {
		a.Error = err.Error()
	}
	json.NewEncoder(conn).Encode(a) // the waiting Python test notices a failure
}

func (c *suiteController) do(r request) (answer, error) {
	switch r.Op {
	case "start":
		r.Server.standby, r.Server.proxied = c.standby, c.proxied && r.Server.TLS == nil
		r.Server.Msgpack = r.Server.Msgpack || c.msgpack
		// Only clients have the classes to resolve every conflict. ZEO's own server has them too,
		// and the tests rely on that. In-memory servers follow their configuration.
		r.Server.ClientConflictResolution = c.resolve && (r.Server.ClientConflictResolution || c.kind != inMemory)
		if address, ok := strings.CutSuffix(r.Server.Address, ":0"); ok && !r.Server.Unix {
			var err error
			if r.Server.Address, err = freeAddressOf(address); err != nil {
				return answer{}, err
			}
		}
		s, err := startServer(c.ctx, r.Server, c.open)
		if err != nil {
			return answer{}, err
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		c.last++
		c.servers[c.last] = s
		return answer{ID: c.last, Address: s.address}, nil
	case "stop":
		c.mu.Lock()
		s := c.servers[r.ID]
		delete(c.servers, r.ID)
		c.mu.Unlock()
		if s == nil {
			return answer{ID: r.ID}, nil // ZEO's tests stop some servers twice
		}
		return answer{ID: r.ID}, s.close()
	}
	return answer{}, errors.New("unknown request " + r.Op)
}
