package door

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/zeoraid/raidstorage/internal/backoff"
)

const (
	// patience is how long a server may say nothing.
	patience = 3 * time.Second
	// between is the pause between two questions.
	between = 500 * time.Millisecond
	// again is the pause before a server that cannot be reached is tried again.
	again = 250 * time.Millisecond
)

var errSilent = errors.New("the server does not respond")

// watch looks for the server that leads, again and again, until ctx ends.
func (d *door) watch(ctx context.Context) {
	var last *leader // its clients may still be there
	for {
		server := d.find(ctx)
		if server == "" {
			return
		}
		if last != nil && last.server != server {
			last.lose(fmt.Errorf("%s is now the leader", server))
			last = nil
		}
		if last == nil {
			last = &leader{server: server}
			last.lost, last.lose = context.WithCancelCause(ctx)
		}
		d.lead(last)
		d.Logger.Info("leader found", "server", server)
		err := d.stay(ctx, server)
		d.lead(nil)
		if ctx.Err() != nil {
			last.lose(nil)
			return
		}
		if endedInOrder(err) {
			// It ends its clients' connections by itself, when their commits have ended.
			d.Logger.Info("server closed the connection", "server", server, "reason", err)
			backoff.Sleep(ctx, again)
			continue
		}
		d.Logger.Warn("leader lost; disconnecting its clients", "server", server, "reason", err)
		last.lose(err)
		last = nil
	}
}

// endedInOrder tells whether the other end's system has told of the end, so that all clients
// notice theirs, too.
func endedInOrder(err error) bool {
	for _, told := range []error{io.EOF, io.ErrUnexpectedEOF, syscall.ECONNRESET, syscall.ECONNREFUSED, syscall.EPIPE} {
		if errors.Is(err, told) {
			return true
		}
	}
	return false
}

// find returns the first server that greets: only who leads does. "" when ctx has ended.
func (d *door) find(ctx context.Context) string {
	ctx, cancel := context.WithCancel(ctx)
	found := make(chan string, len(d.Servers))
	reasons := make(chan [2]string)
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	for _, server := range d.Servers {
		running.Go(func() {
			for {
				l, err := d.greet(ctx, server, time.Now().Add(patience))
				if err == nil {
					l.close()
					found <- server
					return
				}
				select {
				case reasons <- [2]string{server, err.Error()}:
				case <-ctx.Done():
				}
				if backoff.Sleep(ctx, again) != nil {
					return
				}
			}
		})
	}
	why := make(map[string]string)
	soon := time.After(patience + between)
	for {
		select {
		case server := <-found:
			return server
		case reason := <-reasons:
			why[reason[0]] = reason[1]
		case <-soon:
			var all []string
			for _, server := range d.Servers {
				all = append(all, server+": "+why[server])
			}
			d.Logger.Warn("no leader; clients are waiting", "reasons", strings.Join(all, "; "))
		case <-ctx.Done():
			return ""
		}
	}
}

// stay returns when the server has ended the door's connection, or is silent.
func (d *door) stay(ctx context.Context, server string) error {
	l, err := d.register(ctx, server)
	if errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, errMute) {
		return errSilent
	}
	if err != nil {
		d.Logger.Debug("cannot register with the server; probing it with new connections", "server", server, "reason", err)
		return d.greetings(ctx, server)
	}
	answers, ended := make(chan struct{}, 1), make(chan error, 1)
	var reading sync.WaitGroup
	reading.Go(func() {
		for {
			if err := l.answer(); err != nil {
				ended <- err
				return
			}
			select {
			case answers <- struct{}{}:
			default:
			}
		}
	})
	defer reading.Wait()
	defer l.close()
	next := time.NewTicker(between)
	defer next.Stop()
	// Questions are counted, and not the time: a machine that was suspended must not take its own
	// sleep for the server's.
	for open := 0; ; {
		select {
		case <-answers:
			open = 0
		case err := <-ended:
			return err
		case <-next.C:
			if open == int(patience/between)-1 { // the last answer came before the first of these
				return errSilent
			}
			l.ping()
			open++
		}
	}
}

// greetings is stay for a server that does not let the door register, as it is full, or has a
// database of Python 2. A greeting proves as much as a ping.
func (d *door) greetings(ctx context.Context, server string) error {
	for backoff.Sleep(ctx, between) == nil {
		l, err := d.greet(ctx, server, time.Now().Add(patience))
		if err != nil {
			return err
		}
		l.close()
	}
	return ctx.Err()
}
