// Quickstart demonstrates a three-way mirror under continuous writes. It fails
// and replaces two of the disks, one after the other, and then verifies that no
// commit was lost.
//
//	go run ./examples/quickstart [-db Data.fs] [-dir directory] [-seconds 6]
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"time"

	"github.com/zeoraid/raidstorage"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	if err := run(ctx, os.Args[1:], os.Stdout); err != nil {
		if !errors.Is(err, flag.ErrHelp) {
			fmt.Fprintln(os.Stderr, "quickstart:", err)
		}
		os.Exit(1)
	}
}

// phases is the number of periods in which the clients run undisturbed.
const phases = 5

// demo holds the state of the demonstration.
type demo struct {
	db    string        // a Data.fs to start with, empty for none
	dir   string        // the directory of the simulated disks
	phase time.Duration // how long each phase takes

	screen  *screen
	disks   []*disk
	mirror  *raidstorage.Mirror
	clients *clients
	watcher *watcher

	// beforeCheck lets a test damage the files before they are compared.
	beforeCheck func(paths []string)
}

// run is main with explicit arguments and output. It returns an error if the
// demonstration cannot run or data was lost.
func run(ctx context.Context, args []string, out io.Writer) error {
	flags := flag.NewFlagSet("quickstart", flag.ContinueOnError)
	flags.SetOutput(out)
	d := &demo{screen: newScreen(out)}
	flags.StringVar(&d.db, "db", "", "load this `Data.fs` first; it is not modified")
	flags.StringVar(&d.dir, "dir", "", "keep the database files in this `directory` (default: a temporary directory)")
	seconds := flags.Float64("seconds", 4, "how long the clients run, excluding recovery time")
	if err := flags.Parse(args); err != nil {
		return err
	}
	if flags.NArg() > 0 {
		return fmt.Errorf("unexpected arguments: %q", flags.Args())
	}
	d.phase = time.Duration(*seconds * float64(time.Second) / phases)
	return d.run(ctx)
}

// run prepares the directory, runs the scenario and verifies the result.
func (d *demo) run(ctx context.Context) error {
	if d.dir == "" {
		dir, err := os.MkdirTemp("", "quickstart")
		if err != nil {
			return err
		}
		defer os.RemoveAll(dir)
		d.dir = dir
	}
	for _, name := range []string{"b1", "b2", "b3"} {
		d.disks = append(d.disks, &disk{name: name, dir: filepath.Join(d.dir, name)})
	}
	if err := d.story(ctx); err != nil {
		return err
	}
	if err := d.check(ctx); err != nil {
		d.screen.say("VERDICT: FAILED. %v", err)
		return err
	}
	d.screen.say("VERDICT: OK. No commit was lost, and all three files have the same contents.")
	return nil
}

// config returns the complete configuration of a mirror of three files.
func (d *demo) config() raidstorage.Config {
	cfg := raidstorage.Config{
		StateDir: filepath.Join(d.dir, "state"), // stores the in-sync set
		// By default the mirror reopens and resyncs a failed backend
		// automatically. Here it waits for Recover, so that the steps happen in a
		// fixed order.
		AutoRecover: raidstorage.AutoRecoverOff,
	}
	for _, disk := range d.disks {
		cfg.Backends = append(cfg.Backends, raidstorage.Backend{Name: disk.name, Open: disk.open})
	}
	return cfg
}

// story runs the scenario until the clients and the mirror have stopped.
func (d *demo) story(ctx context.Context) (err error) {
	for _, disk := range d.disks {
		if err := disk.insertEmpty(); err != nil {
			return err
		}
	}
	d.mirror, err = raidstorage.Open(ctx, d.config())
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.mirror.Close()) }()
	d.screen.say("Creating a mirror of three files in %s", d.dir)
	if d.db != "" {
		if err := d.load(ctx); err != nil {
			return fmt.Errorf("load %s: %w", d.db, err)
		}
	}
	d.watcher = d.watch(ctx)
	defer d.watcher.stop()
	if d.clients, err = startClients(ctx, d.mirror); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.clients.stop()) }()
	d.screen.say("%d clients commit continuously; each commit increments one of %d counters at random.", clientCount, counterCount)
	if err := d.work(ctx, "with three backends"); err != nil {
		return err
	}
	for _, disk := range d.disks[:2] {
		if err := d.loseAndRecover(ctx, disk); err != nil {
			return err
		}
	}
	d.screen.say("Stopping the clients.")
	return nil
}

// loseAndRecover fails a disk while transactions are in progress and replaces
// it with an empty one.
func (d *demo) loseAndRecover(ctx context.Context, disk *disk) error {
	d.screen.say("")
	d.screen.say("Simulating a failure of disk %s under load.", disk.name)
	if err := disk.kill(); err != nil {
		return err
	}
	if err := d.watcher.waitFor(ctx, disk.name, raidstorage.StateFailed); err != nil {
		return err
	}
	status := d.mirror.Status()
	d.screen.say("The mirror is %v; in sync: %v.", status.Condition, status.Membership.InSync)
	if err := d.work(ctx, "without "+disk.name); err != nil {
		return err
	}
	d.screen.say("Replacing %s with an empty disk and resyncing it while the clients keep committing.", disk.name)
	if err := disk.insertEmpty(); err != nil {
		return err
	}
	if err := d.mirror.Recover(ctx, disk.name); err != nil {
		return err
	}
	if err := d.watcher.waitFor(ctx, disk.name, raidstorage.StateInSync); err != nil {
		return err
	}
	status = d.mirror.Status()
	d.screen.say("The mirror is %v; in sync: %v.", status.Condition, status.Membership.InSync)
	return d.work(ctx, "with "+disk.name+" again")
}

// work lets the clients run for one phase, and for at least one commit, and
// prints their throughput.
func (d *demo) work(ctx context.Context, when string) error {
	const atMost, look = 30 * time.Second, 10 * time.Millisecond
	before, n := d.clients.acknowledged(), 0
	start := time.Now()
	ticker := time.NewTicker(look)
	defer ticker.Stop()
	for n == 0 || time.Since(start) < d.phase {
		select {
		case <-ticker.C:
		case <-d.clients.failed:
			return errors.New("a client received an unexpected error")
		case <-ctx.Done():
			return ctx.Err()
		}
		if n = d.clients.acknowledged() - before; n == 0 && time.Since(start) > atMost {
			return fmt.Errorf("no commits %s", when)
		}
	}
	d.screen.say("%d commits %s (%.0f per second).", n, when, float64(n)/time.Since(start).Seconds())
	return nil
}
