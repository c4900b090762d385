package fileproc

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
)

// Command is the only argument with which a program starts itself as its file process. It must then call [Serve].
const Command = "file-process"

const (
	// exitWait is how long [Process.Close] waits.
	exitWait = time.Second
	// startRetry is the time between attempts to start a file process that cannot be started.
	startRetry = 10 * time.Minute
)

// ErrExited is the error of a call whose file process has exited. The call may have taken effect. The error
// wraps no cause, because an unexpected EOF would pass for a damaged file.
var ErrExited = errors.New("the server's file process has exited")

// Process starts a file process on demand, and again after that has exited. A nil Process makes its calls in
// the calling process. It is safe for concurrent use.
//
// Calls block for as long as their disk does. The caller bounds their number and its wait, as for package os.
type Process struct {
	ctx     context.Context // done after Close
	kill    context.CancelFunc
	warn    func(error)
	current atomic.Pointer[child]

	starting sync.Mutex // guards retryAt
	retryAt  time.Time
}

// New returns a Process, and starts nothing. If the file process cannot be started, warn gets the reason, and
// the calling process makes the calls: a backup matters more than the protection from its disk.
func New(warn func(error)) *Process {
	ctx, kill := context.WithCancel(context.Background())
	return &Process{ctx: ctx, kill: kill, warn: warn}
}

// Start waits until the file process responds or has failed.
func (p *Process) Start() { p.call(request{Op: opPing}) }

// Close kills the file process. It waits only briefly, because that cannot exit while a disk hangs.
func (p *Process) Close() {
	if p == nil {
		return
	}
	p.kill()
	if c := p.current.Load(); c != nil {
		late := time.NewTimer(exitWait)
		defer late.Stop()
		select {
		case <-c.reaped:
		case <-late.C:
		}
	}
}

func (p *Process) call(q request) reply { return p.running().call(q) }

// running returns the child for the next call, or nil if this process has to make it.
func (p *Process) running() *child {
	if p == nil {
		return nil
	}
	p.starting.Lock()
	defer p.starting.Unlock()
	if c := p.current.Load(); c != nil && !c.exited() {
		return c
	}
	if p.ctx.Err() == nil && time.Now().Before(p.retryAt) {
		return nil
	}
	c, err := start(p.ctx)
	switch {
	case err == nil:
		p.current.Store(c)
	case p.ctx.Err() != nil:
		return new(child) // an abandoned operation must not continue after Close
	default:
		p.retryAt = time.Now().Add(startRetry)
		p.warn(fmt.Errorf("start the file process: %w", err))
	}
	return c
}

// child is one file process. The zero value has exited.
type child struct {
	stream *stream
	reaped chan struct{}

	mu      sync.Mutex // guards the fields below
	lastID  uint64
	pending map[uint64]pendingCall // nil once the process has exited
}

type pendingCall struct {
	request
	done chan reply
}

func start(ctx context.Context) (_ *child, err error) {
	program := "/proc/self/exe" // the same version, even after an upgrade
	if runtime.GOOS != "linux" {
		if program, err = os.Executable(); err != nil {
			return nil, err
		}
	}
	// It does not inherit standard error, because a supervisor may wait for the end of that.
	cmd := exec.CommandContext(ctx, program, Command)
	cmd.Args[0] = os.Args[0]
	requests, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	replies, err := cmd.StdoutPipe()
	if err != nil {
		return nil, errors.Join(err, requests.Close())
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	c := &child{stream: newStream(replies, requests), reaped: make(chan struct{}), pending: make(map[uint64]pendingCall)}
	go func() {
		defer close(c.reaped)
		for c.receive() == nil {
		}
		_ = cmd.Process.Kill() // it has usually exited
		c.failPending()
		_ = cmd.Wait() // the calls report the exit
	}()
	return c, nil
}

func (c *child) exited() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.pending == nil
}

// call executes q in c, or in this process if c is nil.
func (c *child) call(q request) reply {
	if c == nil {
		return q.execute()
	}
	done := make(chan reply, 1)
	c.mu.Lock()
	if c.pending == nil {
		c.mu.Unlock()
		return reply{err: ErrExited}
	}
	c.lastID++
	q.ID = c.lastID
	c.pending[q.ID] = pendingCall{q, done}
	c.mu.Unlock()
	c.stream.send(q, q.payload())
	return <-done
}

// receive passes the next reply to its caller.
func (c *child) receive() error {
	var r reply
	if err := c.stream.decoder.Decode(&r); err != nil {
		return err
	}
	c.mu.Lock()
	call, ok := c.pending[r.ID]
	c.mu.Unlock()
	if !ok || r.Size > call.Size {
		return errors.New("unexpected reply")
	}
	if _, err := io.ReadFull(c.stream.in, r.payload(call.request)); err != nil {
		return err
	}
	if r.Failure != nil {
		r.err = r.Failure
	}
	c.mu.Lock()
	delete(c.pending, r.ID)
	c.mu.Unlock()
	call.done <- r
	return nil
}

func (c *child) failPending() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, call := range c.pending {
		call.done <- reply{err: ErrExited}
	}
	c.pending = nil
}
