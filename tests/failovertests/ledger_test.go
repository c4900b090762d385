//go:build interop && linux

package failovertests

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
)

const (
	commitInterval = 500 * time.Millisecond
	// The clients' detection of a dead host counts towards a pause.
	clientDialTimeout = 2 * time.Second
	clientTCPTimeout  = 5 * time.Second
)

// ledger runs the clients of a site, and records their acknowledged commits. Next to each host with a
// backend is a machine with one client per database.
type ledger struct {
	site    *site
	clients []*client
	tasks   sync.WaitGroup
	paused  atomic.Bool // the clients begin no transactions
}

// client knows the addresses of all hosts with a backend, and tries that of near first.
type client struct {
	near    *host
	node    node
	options zeoclient.Options

	mu      sync.Mutex // guards the fields below
	commits []commit
	failure error // of the last attempt
}

// commit is an acknowledged transaction that created one object.
type commit struct {
	oid                 storage.OID
	tid                 storage.TID
	data                string
	began, acknowledged time.Time
}

func newLedger(s *site) *ledger {
	l := &ledger{site: s}
	log, err := os.Create(filepath.Join(s.logs, "clients.log"))
	check(s.t, err)
	s.t.Cleanup(func() {
		l.tasks.Wait()
		check(s.t, log.Close())
	})
	var addresses []string
	for _, h := range s.replicas() {
		addresses = append(addresses, h.node.address(zeoPort))
	}
	for i, h := range s.replicas() {
		id := firstClientNode + node(i)
		ns := s.network.attach(id)
		for _, database := range databases() {
			c := &client{near: h, node: id, options: zeoclient.Options{
				Addresses: slices.Concat(addresses[i:], addresses[:i]), Storage: database,
				Dial: ns.dialer(clientDialer()), DialTimeout: clientDialTimeout,
			}}
			c.options.Logger = slog.New(slog.NewTextHandler(log, nil)).With("client", c.String())
			l.clients = append(l.clients, c)
		}
	}
	return l
}

// clientDialer detects an unreachable host by TCP alone. With a heartbeat timeout, clients would also
// leave a reachable host that cannot commit, and hide that it fails to release them.
func clientDialer() net.Dialer {
	return net.Dialer{
		KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: time.Second, Interval: time.Second},
		Control: func(_, _ string, conn syscall.RawConn) (err error) {
			closed := conn.Control(func(fd uintptr) {
				err = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(clientTCPTimeout.Milliseconds()))
			})
			return errors.Join(closed, err)
		},
	}
}

// start runs the clients until the test ends.
func (l *ledger) start() {
	for _, c := range l.clients {
		l.tasks.Go(func() { c.run(l.site.t.Context()) })
	}
}

func (c *client) String() string { return c.near.name + "/" + c.options.Storage }

// run commits until ctx ends. Like an application, it keeps its connection after a failed commit.
func (c *client) run(ctx context.Context) {
	var db *zeoclient.Storage
	if !testutil.Poll(ctx, commitInterval, func() bool {
		var err error
		if db, err = zeoclient.Open(ctx, c.options); err != nil {
			c.record(commit{}, err)
		}
		return err == nil
	}) {
		return
	}
	defer db.Close()
	for backoff.Sleep(ctx, commitInterval) == nil {
		if !c.near.site.ledger.paused.Load() {
			c.record(createObject(ctx, db))
		}
	}
}

func createObject(ctx context.Context, db storage.Storage) (commit, error) {
	oids, err := db.NewOIDs(ctx, 1)
	if err != nil {
		return commit{}, err
	}
	c := commit{oid: oids[0], data: storagetest.Pickled(rand.Text()), began: time.Now()}
	c.tid, err = storage.Update(ctx, db, storage.Meta{}, func(txn storage.Txn) error {
		return txn.Store(ctx, c.oid, 0, []byte(c.data))
	})
	c.acknowledged = time.Now()
	return c, err
}

func (c *client) record(done commit, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.failure = err; err != nil {
		c.options.Logger.Warn("commit failed", "error", err)
		return
	}
	c.commits = append(c.commits, done)
}

// history returns the client's commits, and the error of its last attempt.
func (c *client) history() ([]commit, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.commits, c.failure
}

// committedSince returns an error unless a commit that began after since was acknowledged.
func (c *client) committedSince(since time.Time) error {
	commits, failure := c.history()
	if len(commits) == 0 || commits[len(commits)-1].began.Before(since) {
		return fmt.Errorf("client %s does not commit; last error: %v", c, failure)
	}
	return nil
}

// longestPause returns the longest time without an acknowledgment between since and now.
func (c *client) longestPause(since time.Time) (longest time.Duration) {
	commits, _ := c.history()
	for _, done := range commits {
		if done.acknowledged.After(since) {
			longest, since = max(longest, done.acknowledged.Sub(since)), done.acknowledged
		}
	}
	return max(longest, time.Since(since))
}

// leaveVoted votes a transaction through a host.
func (l *ledger) leaveVoted(h *host, database string) storage.Txn {
	t, ctx := l.site.t, l.site.t.Context()
	db, err := zeoclient.Open(ctx, zeoclient.Options{Addresses: []string{h.node.address(zeoPort)}, Storage: database, Dial: l.site.operator.dialer(clientDialer())})
	check(t, err)
	t.Cleanup(func() { _ = db.Close() }) // the connection may be lost
	oids, err := db.NewOIDs(ctx, 1)
	check(t, err)
	txn, err := db.Begin(ctx, storage.Meta{})
	check(t, err)
	check(t, txn.Store(ctx, oids[0], 0, []byte(storagetest.Pickled("voted"))))
	_, err = txn.Vote(ctx)
	check(t, err)
	l.site.step("vote through %s", h)
	return txn
}

// audit loads the object of every acknowledged commit through a host.
func (l *ledger) audit(h *host) error {
	ctx := l.site.t.Context()
	for _, c := range l.clients {
		commits, _ := c.history()
		db, err := zeoclient.Open(ctx, zeoclient.Options{
			Addresses: []string{h.node.address(zeoPort)}, Storage: c.options.Storage, ReadOnly: true, Dial: l.site.operator.dialer(net.Dialer{}),
		})
		if err != nil {
			return err
		}
		defer db.Close()
		for _, want := range commits {
			got, err := db.LoadBefore(ctx, want.oid, storage.MaxTID)
			if err != nil || got.Serial != want.tid || string(got.Data) != want.data {
				return fmt.Errorf("host %s lacks commit %v, acknowledged to client %s at %s: object %v has serial %v, error %v",
					h, want.tid, c, want.acknowledged.Format(time.StampMilli), want.oid, got.Serial, err)
			}
		}
	}
	return nil
}
