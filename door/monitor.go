package door

// A server can lose or suspend one storage and keep serving the others. The proxy does not know the storage of a
// relayed client, so it pings all of them, and one that answers suffices.

import (
	"context"
	"errors"
	"os"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
)

// pingResult is a reply from one storage, or the reason why it gives none.
type pingResult struct {
	storage string
	err     error
}

// monitor pings the server until it closes the connections or stops responding.
func (d *proxy) monitor(ctx context.Context, server string) error {
	names, err := d.storageNames(ctx, server)
	var answered bool
	if err == nil {
		answered, err = d.pingAll(ctx, server, names)
	}
	switch {
	case answered:
		return err
	case errors.Is(err, os.ErrDeadlineExceeded), errors.Is(err, errNoHandshake), errors.Is(err, errUnresponsive):
		return errUnresponsive
	}
	d.Logger.Debug("cannot register with the server; probing it with new connections", "server", server, "reason", err)
	return d.monitorByHandshake(ctx, server)
}

// pingAll returns when none of the storages answers, and reports whether one ever has.
func (d *proxy) pingAll(ctx context.Context, server string, names []string) (answered bool, _ error) {
	var pinging sync.WaitGroup
	defer pinging.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan pingResult)
	for _, name := range names {
		report := func(err error) {
			select {
			case results <- pingResult{name, err}:
			case <-ctx.Done():
			}
		}
		pinging.Go(func() {
			for pause := time.Duration(0); backoff.Sleep(ctx, pause) == nil; pause = responseTimeout / 2 {
				report(d.pingStorage(ctx, server, name, func() { report(nil) }))
			}
		})
	}
	next := time.NewTicker(pingInterval)
	defer next.Stop()
	failed := make(map[string]bool)
	// Count ticks rather than time, so that a machine that was suspended does not blame the server.
	for silent := time.Duration(0); silent < responseTimeout; {
		select {
		case r := <-results:
			if r.err == nil {
				answered, silent = true, 0
				delete(failed, r.storage)
				continue
			}
			failed[r.storage] = true
			if len(failed) == len(names) {
				return answered, r.err
			}
		case <-next.C:
			silent += pingInterval
		case <-ctx.Done():
			return answered, ctx.Err()
		}
	}
	return answered, errUnresponsive
}

// pingStorage registers for a storage, and calls answered for each reply until the connection ends.
func (d *proxy) pingStorage(ctx context.Context, server, name string, answered func()) error {
	l, err := d.register(ctx, server, name, asReader, time.Now().Add(registerTimeout))
	if err != nil {
		return err
	}
	defer background.Go(ctx, func(ctx context.Context) {
		for backoff.Sleep(ctx, pingInterval) == nil {
			l.ping()
		}
	})()
	defer l.close()
	for err == nil {
		answered()
		_, err = l.awaitReply()
	}
	return err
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
