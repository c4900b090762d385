// Cluster demonstrates a failover. It starts three zeoraid hosts on this machine, kills the leader,
// continues to commit, restarts the host, and verifies that no commit was lost. Run it in a checkout:
//
//	go run ./examples/cluster [-keep] [-address 127.0.0.1]
//
// It builds zeoraid, and keeps all files in a temporary directory. docs/guide/cluster.md sets up a real cluster.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"regexp"
	"syscall"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/zeoclient"
)

const (
	batch       = 100 // commits before and after the failover
	stepTimeout = 2 * time.Minute
	// healthy matches the status of a cluster with a leader and two standbys.
	healthy = `^optimal: .* led by (\w+) .*standing by: \w+ \w+`
)

func main() {
	keep := flag.Bool("keep", false, "keep the cluster running for experiments, until Ctrl-C")
	address := flag.String("address", "127.0.0.1", "loopback `address` of the hosts, which use ports from 18110 to 18134")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, *address, *keep); err != nil {
		fmt.Fprintln(os.Stderr, "cluster:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, address string, keep bool) (err error) {
	dir, err := os.MkdirTemp("", "zeoraid-cluster")
	if err != nil {
		return err
	}
	c := &cluster{dir: dir, address: address}
	defer func() {
		c.stop()
		if err != nil && ctx.Err() == nil && len(c.running) > 0 {
			err = fmt.Errorf("%w; the logs are in %s", err, dir)
		} else {
			err = errors.Join(err, os.RemoveAll(dir))
		}
	}()
	fmt.Println("Building zeoraid, and starting the hosts one, two and three.")
	if err := c.create(ctx); err != nil {
		return err
	}
	if err := failOver(ctx, c); err != nil {
		return err
	}
	fmt.Printf("VERDICT: OK. All %d commits are present.\n", 2*batch)
	if keep {
		c.printCommands()
		<-ctx.Done()
	}
	return nil
}

// failOver commits before and after a crash of the leader, and reads the commits back from that host.
func failOver(ctx context.Context, c *cluster) error {
	leader, err := awaitHealth(ctx, c)
	if err != nil {
		return err
	}
	client, err := connect(ctx, c.zeo("one"), c.zeo("two"), c.zeo("three"))
	if err != nil {
		return err
	}
	defer client.Close()
	committed := make(map[raidstorage.OID]raidstorage.TID)
	if err := commit(ctx, client, committed, batch); err != nil {
		return err
	}

	fmt.Printf("A client has made %d commits. Killing the leader, host %s.\n", batch, leader)
	killed := time.Now()
	c.kill(leader)
	if err := commit(ctx, client, committed, 1); err != nil {
		return err
	}
	fmt.Printf("Commits resumed after %.1f s.\n", time.Since(killed).Seconds())
	if err := commit(ctx, client, committed, batch-1); err != nil {
		return err
	}
	fmt.Println(" ", c.status(ctx))

	fmt.Printf("The client has made %d more. Restarting host %s, which catches up.\n", batch, leader)
	if err := c.start(leader); err != nil {
		return err
	}
	if _, err := awaitHealth(ctx, c); err != nil {
		return err
	}
	return verify(ctx, c.zeo(leader), committed)
}

// awaitHealth waits until all hosts are in sync, prints the status, and returns the leader.
func awaitHealth(ctx context.Context, c *cluster) (leader string, err error) {
	err = retry(ctx, "wait for three healthy hosts", func(ctx context.Context) error {
		status := c.status(ctx)
		match := regexp.MustCompile(healthy).FindStringSubmatch(status)
		if match == nil {
			return errors.New(status)
		}
		fmt.Println(" ", status)
		leader = match[1]
		return nil
	})
	return leader, err
}

func connect(ctx context.Context, addresses ...string) (client *zeoclient.Storage, err error) {
	err = retry(ctx, "connect", func(ctx context.Context) error {
		client, err = zeoclient.Open(ctx, zeoclient.Options{Addresses: addresses})
		return err
	})
	return client, err
}

// commit adds n acknowledged commits to committed. Each attempt creates a new object, so it is safe to
// repeat one whose outcome is unknown.
func commit(ctx context.Context, s raidstorage.Storage, committed map[raidstorage.OID]raidstorage.TID, n int) error {
	for range n {
		err := retry(ctx, "commit", func(ctx context.Context) error {
			oids, err := s.NewOIDs(ctx, 1)
			if err != nil {
				return err
			}
			tid, err := raidstorage.Update(ctx, s, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
				return txn.Store(ctx, oids[0], 0, []byte("hello"))
			})
			if err == nil {
				committed[oids[0]] = tid
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// verify checks that the host at address has all commits.
func verify(ctx context.Context, address string, committed map[raidstorage.OID]raidstorage.TID) error {
	client, err := connect(ctx, address)
	if err != nil {
		return err
	}
	defer client.Close()
	return retry(ctx, "verify", func(ctx context.Context) error {
		for oid, tid := range committed {
			revision, err := raidstorage.Load(ctx, client, oid)
			if err != nil {
				return err
			}
			if revision.Serial != tid {
				return fmt.Errorf("object %v is from transaction %v, not %v", oid, revision.Serial, tid)
			}
		}
		return nil
	})
}

// retry calls f until it succeeds, for at most stepTimeout.
func retry(ctx context.Context, operation string, f func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	var cause error
	for {
		err := f(ctx)
		if err == nil {
			return nil
		}
		if cause == nil || ctx.Err() == nil { // the deadline itself explains nothing
			cause = err
		}
		select {
		case <-time.After(100 * time.Millisecond):
		case <-ctx.Done():
			return fmt.Errorf("%s: %w", operation, cause)
		}
	}
}
