package hosttest

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// CommitInterval is a client's pause between two commits. It leaves processor time to the other tests.
const CommitInterval = 500 * time.Millisecond

const pauseTimeout = 3 * time.Minute

// Opener connects to a database, or opens one of its files. The ledger closes the storage.
type Opener func(ctx context.Context, database string) (storage.Storage, error)

// Ledger runs clients until a test ends, and records their acknowledged commits. The test fails if a client
// cannot read its own commit back. A Ledger is safe for concurrent use.
//
// Each commit creates one object that nothing references, so a pack with garbage collection removes it.
type Ledger struct {
	t     testing.TB
	tasks sync.WaitGroup

	mu      sync.Mutex // guards the fields below, and the state of the clients
	clients []*Client
	pauses  int // calls of Pause that have not been resumed
	active  int // commits in progress
}

// Commit is an acknowledged transaction.
type Commit struct {
	Client, Database string
	// Label is unique. It is the description of the transaction, and the content of its object.
	Label        string
	OID          storage.OID
	TID          storage.TID
	Acknowledged time.Time
}

// String identifies the commit in a message.
func (c Commit) String() string {
	return fmt.Sprintf("commit %v of object %v, acknowledged to client %s at %s",
		c.TID, c.OID, c.Client, c.Acknowledged.Format(time.StampMilli))
}

// ClientOptions configures a client of a [Ledger].
type ClientOptions struct {
	Name, Database string
	// Open is called until it succeeds.
	Open Opener
	// Reopen makes the client close its storage after a failure, and call Open again. Otherwise it keeps
	// the storage, as an application does.
	Reopen bool
	// Logger, if set, records the failures.
	Logger *slog.Logger
}

// Client commits to one database.
type Client struct {
	ledger  *Ledger
	options ClientOptions

	commits   []Commit
	succeeded time.Time // when the last attempt without a failure began
	failure   error     // of the last attempt
}

// NewLedger returns a ledger without clients.
func NewLedger(t testing.TB) *Ledger {
	l := &Ledger{t: t}
	t.Cleanup(l.tasks.Wait)
	return l
}

// Start adds a client.
func (l *Ledger) Start(options ClientOptions) *Client {
	c := &Client{ledger: l, options: options}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.clients = append(l.clients, c)
	l.tasks.Go(func() {
		for ctx := l.t.Context(); ctx.Err() == nil; _ = backoff.Sleep(ctx, CommitInterval) {
			c.session(ctx)
		}
	})
	return c
}

// Pause waits for the commits in progress. Until resume is called, the clients begin no others, and keep
// their connections. Only the test's goroutine may call it.
func (l *Ledger) Pause() (resume func()) {
	l.t.Helper()
	l.locked(func() { l.pauses++ })
	testutil.Eventually(l.t, pauseTimeout, CommitInterval/10, "the end of the commits in progress", func() (idle bool) {
		l.locked(func() { idle = l.active == 0 })
		return idle
	})
	return func() { l.locked(func() { l.pauses-- }) }
}

func (l *Ledger) locked(f func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f()
}

// Commits returns the acknowledged commits of all clients.
func (l *Ledger) Commits() (all []Commit) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, c := range l.clients {
		all = append(all, c.commits...)
	}
	return all
}

// Forget discards the recorded commits, for a test that gives them up.
func (l *Ledger) Forget() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, c := range l.clients {
		c.commits = nil
	}
}

// Audit returns an error unless the databases have every commit that was acknowledged before the call.
func (l *Ledger) Audit(ctx context.Context, open Opener) error {
	commits := l.Commits()
	missing, err := Missing(ctx, open, commits)
	if err == nil && len(missing) > 0 {
		err = fmt.Errorf("%d of %d commits are missing, among them %v", len(missing), len(commits), missing[0])
	}
	return err
}

// Missing returns the commits that the databases lack. A commit is present if its transaction is in the log,
// and its object loads with the right serial and data.
func Missing(ctx context.Context, open Opener, commits []Commit) (missing []Commit, err error) {
	byDatabase := make(map[string][]Commit)
	for _, c := range commits {
		byDatabase[c.Database] = append(byDatabase[c.Database], c)
	}
	for database, own := range byDatabase {
		db, err := open(ctx, database)
		if err != nil {
			return nil, err
		}
		lacking, err := missingFrom(ctx, db, own)
		if err := errors.Join(err, db.Close()); err != nil {
			return nil, fmt.Errorf("read database %s: %w", database, err)
		}
		missing = append(missing, lacking...)
	}
	slices.SortFunc(missing, func(a, b Commit) int { return a.Acknowledged.Compare(b.Acknowledged) })
	return missing, nil
}

func missingFrom(ctx context.Context, db storage.Storage, commits []Commit) (missing []Commit, err error) {
	labels := make(map[storage.TID]string)
	for txn, err := range db.Iterate(ctx, 0, storage.MaxTID) {
		if err != nil {
			return nil, err
		}
		labels[txn.TID] = string(txn.Description)
	}
	for _, c := range commits {
		loads, err := c.loadsFrom(ctx, db)
		if err != nil {
			return nil, err
		}
		if !loads || labels[c.TID] != c.Label {
			missing = append(missing, c)
		}
	}
	return missing, nil
}

// loadsFrom reports whether the current revision of the commit's object is the one that it wrote.
func (c Commit) loadsFrom(ctx context.Context, db storage.Storage) (bool, error) {
	got, err := db.LoadBefore(ctx, c.OID, storage.MaxTID)
	if _, absent := errors.AsType[*storage.NotFoundError](err); absent {
		return false, nil
	}
	return err == nil && got.Serial == c.TID && string(got.Data) == storagetest.Pickled(c.Label), err
}

// String returns the client's name and database.
func (c *Client) String() string { return c.options.Name + "/" + c.options.Database }

// session opens the database, and commits until ctx ends or the client must open it again.
func (c *Client) session(ctx context.Context) {
	db, err := c.options.Open(ctx, c.options.Database)
	if err != nil {
		c.record(time.Time{}, err)
		return
	}
	defer db.Close()
	for backoff.Sleep(ctx, CommitInterval) == nil {
		if c.attempt(ctx, db) != nil && c.options.Reopen {
			return
		}
	}
}

// attempt commits once, unless the ledger is paused.
func (c *Client) attempt(ctx context.Context, db storage.Storage) error {
	l, paused := c.ledger, false
	l.locked(func() {
		paused = l.pauses > 0
		l.active++
	})
	defer l.locked(func() { l.active-- })
	if paused {
		return nil
	}
	began := time.Now()
	err := c.commit(ctx, db)
	c.record(began, err)
	return err
}

func (c *Client) commit(ctx context.Context, db storage.Storage) error {
	oids, err := db.NewOIDs(ctx, 1)
	if err != nil {
		return err
	}
	done := Commit{Client: c.String(), Database: c.options.Database, Label: rand.Text(), OID: oids[0]}
	done.TID, err = storage.Update(ctx, db, storage.Meta{Description: []byte(done.Label)}, func(txn storage.Txn) error {
		return txn.Store(ctx, done.OID, 0, []byte(storagetest.Pickled(done.Label)))
	})
	if err != nil {
		return err
	}
	done.Acknowledged = time.Now()
	c.ledger.locked(func() { c.commits = append(c.commits, done) })
	loads, err := done.loadsFrom(ctx, db)
	if err == nil && !loads { // as on a host that answers from a stale backend
		c.ledger.t.Errorf("the client cannot read back %v", done)
	}
	return err
}

func (c *Client) record(began time.Time, err error) {
	if err != nil && c.options.Logger != nil {
		c.options.Logger.Warn("commit failed", "error", err)
	}
	c.ledger.locked(func() {
		c.failure = err
		if err == nil {
			c.succeeded = began
		}
	})
}

// CommittedSince returns an error unless the client has begun a commit after since, and has read it back.
func (c *Client) CommittedSince(since time.Time) error {
	c.ledger.mu.Lock()
	defer c.ledger.mu.Unlock()
	if !c.succeeded.After(since) {
		return fmt.Errorf("client %s does not commit; last error: %v", c, c.failure)
	}
	return nil
}

// LongestPause returns the longest time without an acknowledgment between since and now.
func (c *Client) LongestPause(since time.Time) (longest time.Duration) {
	c.ledger.mu.Lock()
	defer c.ledger.mu.Unlock()
	for _, done := range c.commits {
		if done.Acknowledged.After(since) {
			longest, since = max(longest, done.Acknowledged.Sub(since)), done.Acknowledged
		}
	}
	return max(longest, time.Since(since))
}
