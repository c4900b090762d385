package daemon

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/logwriter"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
)

// WatchdogCommand is the hidden subcommand with which a host starts its own executable as its
// watchdog process. The program must pass the one argument that follows to [RunWatchdog].
const WatchdogCommand = "keeper"

const (
	// releaseTimeout bounds the watchdog's attempt to release the leader lock, because a service
	// manager may restart the server only after the watchdog has exited too.
	releaseTimeout = 3 * time.Second

	// The backoff between restarts of the watchdog doubles from minRestartDelay to maxRestartDelay.
	// It is reset by a watchdog that has run for longer than that.
	minRestartDelay = time.Second
	maxRestartDelay = 10 * time.Minute
)

// lockHolder identifies a host to its watchdog, which reads it from standard input.
type lockHolder struct {
	Cluster *config.Cluster
	Host    string
	Since   time.Time // see cluster.Host
}

// RunWatchdog is the watchdog process. It kills its host if that hangs for the duration lease. When
// the host has died for any reason, it releases the leader lock, so that a failover need not wait
// for the lease to expire.
func RunWatchdog(lease string) error {
	received := make(chan lockHolder, 1)
	go func() {
		var holder lockHolder
		_ = json.NewDecoder(os.Stdin).Decode(&holder) // release reports a missing value
		received <- holder
	}()
	timeout, err := time.ParseDuration(lease)
	if err == nil {
		err = cluster.RunWatchdog(timeout)
	}
	if _, killed := errors.AsType[*cluster.HungError](err); err == nil || killed {
		err = errors.Join(err, (<-received).release())
	}
	return err
}

func (h lockHolder) release() error {
	if h.Cluster == nil {
		return errors.New("cannot release the leader lock: the server sent no cluster configuration")
	}
	election, err := config.Election(h.Cluster)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), releaseTimeout)
	defer cancel()
	if err := election.Free(ctx, cluster.Host{Name: h.Host, Since: h.Since}); err != nil {
		return fmt.Errorf("cannot release the leader lock of the dead server; failover waits for its lease to expire: %w", err)
	}
	return nil
}

// superviseWatchdog keeps a watchdog process running until ctx is done. The watchdog kills this
// process if check blocks for a lease period. See [cluster.StartWatchdog].
func (d *daemon) superviseWatchdog(ctx context.Context, me cluster.Host, check func() (armed bool)) {
	d.restartWatchdog(ctx, func() error {
		holder, err := json.Marshal(lockHolder{d.Started.Cluster, me.Name, me.Since})
		if err != nil {
			return err
		}
		lease := d.Started.Cluster.Lease
		cmd := &exec.Cmd{
			Path: "/proc/self/exe", Args: []string{os.Args[0], WatchdogCommand, lease.String()},
			Stdin: bytes.NewReader(holder), Stderr: logwriter.Unwrap(d.Stderr), // it outlives this process
		}
		return cluster.StartWatchdog(ctx, cmd, lease, check)
	})
}

// restartWatchdog retries run with backoff until ctx is done. A watchdog can be killed, for example
// when memory is short.
func (d *daemon) restartWatchdog(ctx context.Context, run func() error) {
	const consequence = "connected clients will not notice if this host hangs"
	retry := backoff.Backoff{Min: minRestartDelay, Max: maxRestartDelay}
	for {
		began := time.Now()
		err := run()
		switch {
		case err == nil || ctx.Err() != nil:
			return
		case errors.Is(err, errors.ErrUnsupported):
			d.logger.Warn("watchdog process is not supported; "+consequence, "err", err)
			return
		case time.Since(began) > maxRestartDelay:
			retry.Reset()
		}
		delay := retry.Next()
		d.logger.Warn("watchdog process is not running; "+consequence, "err", err, "next_attempt_in", delay)
		if backoff.Sleep(ctx, delay) != nil {
			return
		}
	}
}
