package door

import (
	"context"
	"errors"
	"io"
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
	// registerTimeout is how long a health check waits for a storage that is unavailable, before it connects again.
	registerTimeout = time.Minute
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
			d.runGateway(ctx, found)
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
			d.Logger.Info("returning to the cache", "server", server, "reason", err)
		case errors.Is(err, errWritableFound):
			d.Logger.Info("leaving the read-only server", "server", server, "reason", err)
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

// findLeader returns the first server that can take clients. It prefers a writable server, and a caching
// proxy prefers the leader to a standby. The result is zero when ctx is done.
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
				c, err := d.assess(ctx, server)
				if delay, drawback := c.drawback(); err == nil && time.Since(start) < delay {
					err = drawback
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
