// Package door is a relay for ZEO clients, on the host of an application. It passes bytes between
// them and whichever of several servers leads, and sees to it that they notice when that one is
// lost.
//
// ZEO's client does not notice by itself: it has no timeout for answers, so that a call to a
// server that hangs, or is cut off from the network, returns when the operating system gives up,
// after a quarter of an hour or never. So the door holds a connection of its own and asks the
// server something all the time. When there is no answer it closes the clients' connections;
// they come back at once, through the door, to the next server.
//
// While nobody leads, clients wait without a greeting. ZEO's client is patient then, and goes on
// as soon as it is greeted; an address that refuses it, or accepts it and closes, it would leave
// alone for a while.
package door

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage"
)

// Options says where the servers are. Zero fields stand for the defaults.
type Options struct {
	// Servers are the addresses of all that may lead, at least one: "host:port", or the path of a
	// Unix socket, which has a slash in it. Only one of them is expected to greet at a time.
	Servers []string
	// TLS is for the door's own connection, if the servers want TLS; nil: plain. What clients and
	// servers say to each other passes as it is.
	TLS *tls.Config
	// MaxClients is how many clients are connected at a time: 1000. Further ones wait.
	MaxClients int
	// Logger is told who leads, and when nobody does; nil: nobody.
	Logger *slog.Logger

	dial func(ctx context.Context, network, address string) (net.Conn, error)
}

const defaultMaxClients = 1000

// Validate returns all that is wrong with the options, as *raidstorage.InvalidErrors.
func (o Options) Validate() error {
	var errs []error
	wrong := func(reason string) {
		errs = append(errs, &raidstorage.InvalidError{Op: "proxy options", Reason: reason})
	}
	if len(o.Servers) == 0 {
		wrong("at least one server is required")
	}
	if slices.Contains(o.Servers, "") {
		wrong("a server address is empty")
	}
	if o.MaxClients < 0 {
		wrong("the client limit must not be negative")
	}
	return errors.Join(errs...)
}

// door is one that is open.
type door struct {
	Options

	mu      sync.Mutex
	leader  *leader       // nil while nobody is known to lead
	changed chan struct{} // closed when leader is another one
}

// leader is a server that leads, or did a moment ago.
type leader struct {
	server string
	lost   context.Context // ends when clients are to leave it, with the reason as its cause
	lose   context.CancelCauseFunc
}

// Serve lets clients in that come to l, until ctx ends. Then it closes l and all connections,
// waits for their end and returns nil. Other errors are those of l, and of the options.
func Serve(ctx context.Context, l net.Listener, o Options) error {
	if err := o.Validate(); err != nil {
		return errors.Join(err, l.Close())
	}
	if o.MaxClients == 0 {
		o.MaxClients = defaultMaxClients
	}
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	if o.dial == nil {
		o.dial = (&net.Dialer{}).DialContext
	}
	d := &door{Options: o, changed: make(chan struct{})}
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() { d.watch(ctx) })
	defer running.Wait()
	defer cancel()
	closing := context.AfterFunc(ctx, func() { l.Close() })
	defer func() {
		if closing() {
			l.Close()
		}
	}()
	return d.accept(ctx, l, &running)
}

// accept lets clients in. Above the limit they stay in the system's queue: a client that was let
// in and then dropped would take that for a server that refuses it.
func (d *door) accept(ctx context.Context, l net.Listener, running *sync.WaitGroup) error {
	places := make(chan struct{}, d.MaxClients)
	for {
		select {
		case places <- struct{}{}:
		default:
			d.Logger.Warn("client limit reached; new clients wait", "limit", d.MaxClients)
			select {
			case places <- struct{}{}:
			case <-ctx.Done():
				return nil
			}
		}
		client, err := l.Accept()
		if err == nil {
			running.Go(func() {
				defer func() { <-places }()
				d.serve(ctx, client)
			})
			continue
		}
		<-places
		if ctx.Err() != nil {
			return nil
		}
		var temporary interface{ Temporary() bool }
		if !errors.As(err, &temporary) || !temporary.Temporary() {
			return err
		}
		d.Logger.Warn("cannot accept a client", "err", err) // out of file descriptors, mostly
		if !pause(ctx, time.Second) {
			return nil
		}
	}
}

// pause waits; false means that ctx has ended.
func pause(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-ctx.Done():
		return false
	}
}

// network is that of an address.
func network(address string) string {
	if strings.Contains(address, "/") {
		return "unix"
	}
	return "tcp"
}

// leading returns the server that leads, or nil and what is closed when that changes.
func (d *door) leading() (*leader, <-chan struct{}) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.leader, d.changed
}

// lead makes l the one that new clients are brought to; nil: they wait.
func (d *door) lead(l *leader) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.leader = l
	close(d.changed)
	d.changed = make(chan struct{})
}
