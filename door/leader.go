package door

import (
	"context"
	"errors"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
)

const (
	// responseTimeout is how long a server may stay silent.
	responseTimeout = 3 * time.Second
	// pingInterval is the delay between health checks.
	pingInterval = 500 * time.Millisecond
	// retryInterval is the delay before an unreachable server is tried again.
	retryInterval = 250 * time.Millisecond
)

var errUnresponsive = errors.New("the server does not respond")

// trackLeader finds and monitors one leader after another until ctx is done.
func (d *proxy) trackLeader(ctx context.Context) {
	var watching sync.WaitGroup
	defer watching.Wait()
	var last *clientSet     // of the previous leader
	var stopWatching func() // ends watchRemaining for last
	for {
		found := d.findLeader(ctx)
		server := found.server
		if server == "" {
			return
		}
		if last != nil && (last.server != server || found.settings != nil) {
			last.replace()
			last = nil
		}
		if found.settings != nil {
			d.runGateway(ctx, *found.settings)
			continue
		}
		if last == nil {
			last = &clientSet{server: server, tunnels: make(map[*tunnel]struct{})}
		} else {
			stopWatching()
		}
		err := d.relayTo(ctx, found, last)
		if ctx.Err() != nil {
			return
		}
		var silent, delay time.Duration
		switch {
		case errors.Is(err, errLeaderFound):
			d.Logger.Info("leaving the standby", "server", server, "reason", err)
		case closedByPeer(err):
			// The server closes its clients' connections itself, once their commits have ended.
			d.Logger.Info("server closed the connection", "server", server, "reason", err)
			delay = retryInterval
		default:
			d.Logger.Warn("leader lost; disconnecting its clients", "server", server, "reason", err)
			last.dropUnvoted()
			silent = responseTimeout
		}
		watch, cancel := context.WithCancel(ctx)
		remaining := last
		stopWatching = cancel
		watching.Go(func() {
			defer cancel()
			d.watchRemaining(watch, remaining, silent)
		})
		_ = backoff.Sleep(ctx, delay)
	}
}

// relayTo directs new clients to a server for as long as it is suitable, and returns why it no longer is.
func (d *proxy) relayTo(ctx context.Context, c candidate, clients *clientSet) error {
	lost, cancel := context.WithCancel(ctx)
	defer cancel()
	d.setLeader(&leader{clients: clients, lost: lost})
	defer d.setLeader(nil)
	d.Logger.Info("leader found", "server", c.server)
	return d.monitorCandidate(ctx, c)
}

// closedByPeer reports whether err came from the server's kernel, in which case the clients notice
// the loss without the proxy's help.
func closedByPeer(err error) bool {
	causes := []error{io.EOF, io.ErrUnexpectedEOF, syscall.ECONNRESET, syscall.ECONNREFUSED, syscall.EPIPE, syscall.ENOENT}
	return slices.ContainsFunc(causes, func(cause error) bool { return errors.Is(err, cause) })
}

// findLeader returns the first server that can take clients. A caching proxy prefers the leader to a
// standby. The result is zero when ctx is done.
func (d *proxy) findLeader(ctx context.Context) candidate {
	start := time.Now()
	ctx, cancel := context.WithCancel(ctx)
	found := make(chan candidate, len(d.Servers))
	reasons := make(chan [2]string)
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	for _, server := range d.Servers {
		running.Go(func() {
			for {
				c, err := d.examine(ctx, server)
				if errors.Is(c.refusal, errStandby) && time.Since(start) < standbyDelay {
					err = c.refusal
				}
				if err == nil {
					found <- c
					return
				}
				select {
				case reasons <- [2]string{server, err.Error()}:
				case <-ctx.Done():
				}
				if backoff.Sleep(ctx, retryInterval) != nil {
					return
				}
			}
		})
	}
	lastErrs := make(map[string]string)
	warn := time.After(responseTimeout + pingInterval)
	for {
		select {
		case c := <-found:
			return c
		case reason := <-reasons:
			lastErrs[reason[0]] = reason[1]
		case <-warn:
			var all []string
			for _, server := range d.Servers {
				all = append(all, server+": "+lastErrs[server])
			}
			d.Logger.Warn("no leader; clients are waiting", "reasons", strings.Join(all, "; "))
		case <-ctx.Done():
			return candidate{}
		}
	}
}

// monitor pings the server until it closes the connection or stops responding.
func (d *proxy) monitor(ctx context.Context, server string) error {
	l, err := d.register(ctx, server, "")
	if errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, errNoHandshake) {
		return errUnresponsive
	}
	if err != nil {
		d.Logger.Debug("cannot register with the server; probing it with new connections", "server", server, "reason", err)
		return d.monitorByHandshake(ctx, server)
	}
	replies, ended := make(chan struct{}, 1), make(chan error, 1)
	var reading sync.WaitGroup
	reading.Go(func() {
		for {
			if _, err := l.awaitReply(); err != nil {
				ended <- err
				return
			}
			select {
			case replies <- struct{}{}:
			default:
			}
		}
	})
	defer reading.Wait()
	defer l.close()
	next := time.NewTicker(pingInterval)
	defer next.Stop()
	// Count pings rather than time, so that a machine that was suspended does not blame the server.
	for open := 0; ; {
		select {
		case <-replies:
			open = 0
		case err := <-ended:
			return err
		case <-next.C:
			if open == int(responseTimeout/pingInterval)-1 { // the last reply came up to one interval before the first of these
				return errUnresponsive
			}
			l.ping()
			open++
		}
	}
}

// monitorByHandshake is like monitor, for a server that does not let the proxy register because it
// is full or serves a Python 2 database. A handshake proves as much as a ping.
func (d *proxy) monitorByHandshake(ctx context.Context, server string) error {
	for backoff.Sleep(ctx, pingInterval) == nil {
		l, err := d.connect(ctx, server, time.Now().Add(responseTimeout))
		if err != nil {
			return err
		}
		l.close()
	}
	return ctx.Err()
}
