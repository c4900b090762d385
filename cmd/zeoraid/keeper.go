package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"time"

	"github.com/zeoraid/raidstorage/cluster"
	"github.com/zeoraid/raidstorage/config"
	"github.com/zeoraid/raidstorage/internal/backoff"
)

// keeperWord is what a host's keeper is started with, instead of a verb. It is for nobody else.
const keeperWord = "keeper"

// will is what a keeper has to know when its server has died. It is in its standard input.
type will struct {
	Cluster *config.Cluster
	Host    string
	Since   time.Time // see cluster.Host
}

// freeTime bounds how long a keeper tries to free the seat: a service starts again when it has ended, too.
const freeTime = 3 * time.Second

// keeper is the process that ends a host which hangs. When the host has died, by it or otherwise, it
// frees the seat, so that nobody waits for the end of the lease.
func (e env) keeper(lease string) int {
	left := make(chan will, 1)
	go func() {
		var w will
		_ = json.NewDecoder(os.Stdin).Decode(&w) // without, there is nothing to do in the end
		left <- w
	}()
	patience, err := time.ParseDuration(lease)
	if err == nil {
		err = cluster.Keeper(patience)
	}
	hung, _ := errors.AsType[*cluster.HungError](err)
	if err == nil || hung != nil {
		err = errors.Join(err, (<-left).execute())
	}
	if err != nil {
		say(e.stderr, "zeoraid keeper: %v", err)
		return exitFindings
	}
	return exitClean
}

func (w will) execute() error {
	if w.Cluster == nil {
		return errors.New("cannot release the leader lock: the server sent no cluster configuration")
	}
	seat, err := w.Cluster.Seat()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), freeTime)
	defer cancel()
	if err := seat.Free(ctx, cluster.Host{Name: w.Host, Since: w.Since}); err != nil {
		return fmt.Errorf("cannot release the leader lock of the dead server; failover waits for its lease to expire: %w", err)
	}
	return nil
}

// keep has a keeper watch this process until ctx ends: it ends it if works does not return for as long
// as a lease, see cluster.Keep.
func (p program) keep(ctx context.Context, me cluster.Host, works func() (watched bool)) {
	p.keepOn(ctx, func() error {
		left, err := json.Marshal(will{p.cfg.Cluster, me.Name, me.Since})
		if err != nil {
			return err
		}
		patience := p.cfg.Cluster.Lease
		keeper := &exec.Cmd{Path: "/proc/self/exe", Args: []string{os.Args[0], keeperWord, patience.String()}, Stdin: bytes.NewReader(left), Stderr: p.stderr}
		return cluster.Keep(ctx, keeper, patience, works)
	})
}

// A keeper that has died is started again after keeperPause, and after twice as long each time that this
// fails, up to keeperPauseMost. One that was there for longer than that had nothing wrong with it.
const keeperPause, keeperPauseMost = time.Second, 10 * time.Minute

// keepOn calls keep again and again until ctx ends: a keeper dies when somebody kills it, or memory is short.
func (p program) keepOn(ctx context.Context, keep func() error) {
	const unwatched = "connected clients will not notice if this host hangs"
	retry := backoff.Backoff{Min: keeperPause, Max: keeperPauseMost}
	for {
		began := time.Now()
		err := keep()
		switch {
		case err == nil || ctx.Err() != nil:
			return
		case errors.Is(err, errors.ErrUnsupported):
			p.logger.Warn("watchdog process is not supported; "+unwatched, "err", err)
			return
		case time.Since(began) > keeperPauseMost:
			retry.Reset()
		}
		wait := retry.Next()
		p.logger.Warn("watchdog process is not running; "+unwatched, "err", err, "next_attempt_in", wait)
		if backoff.Sleep(ctx, wait) != nil {
			return
		}
	}
}
