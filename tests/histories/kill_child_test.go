//go:build long || interop

package histories_test

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// killEnv makes this test binary run as the process to be killed. That process opens a mirror of
// three files and commits until it dies. It reports on standard output, with one write per line so
// that a kill cannot split a line:
//
//	start                     the mirror is about to be opened
//	open TID                  the mirror is open, and TID is its last tid
//	log TID NAME CONTENT      a transaction in its log, starting at killOrder.From
//	ready TID                 the log was listed through TID
//	oids OID,...              the result of NewOIDs
//	try NAME CONTENT          a transaction has voted and is about to be finished
//	ack TID NAME              its Finish returned
//	event TEXT                an event of the mirror
//	fail TEXT                 a violation, after which the process exits
//
// NAME is the transaction's description. CONTENT is OID=DIGEST,... in oid order.
const killEnv = "RAIDSTORAGE_KILLTEST"

// TestMain checks for leaked goroutines after all tests. In a child of a kill test, it runs the
// workload instead and never returns.
func TestMain(m *testing.M) {
	if order := os.Getenv(killEnv); order != "" {
		os.Exit(killChild(order))
	}
	if dir := os.Getenv(killPackEnv); dir != "" {
		os.Exit(killPackChild(dir))
	}
	_ = flag.Set("test.parallel", "4") // the tests of slow links only wait; the command line overrides this
	testutil.RunWithLeakCheck(m)
}

// TestKillWorkload runs the workload of the kill test and stops it cleanly. Its reports must be
// correct in that case too.
func TestKillWorkload(t *testing.T) {
	t.Parallel()
	dir := makeKillDir(t)
	ctx, stop := context.WithCancelCause(t.Context())
	defer stop(nil)
	ledger := newKillLedger()
	enough := errors.New("enough")
	c := &child{order: killOrder{Dir: dir, Seed: 1}, stop: stop, out: func(line string) error {
		if err := ledger.note(strings.TrimSuffix(line, "\n")); err != nil {
			return err
		}
		if len(ledger.acked) == 300 {
			return enough
		}
		return nil
	}}
	if err := c.run(ctx); !errors.Is(err, enough) {
		t.Fatal(err)
	}
	for _, kind := range []string{"change", "undo", "delete"} {
		if ledger.kinds[kind] == 0 {
			t.Errorf("of %d transactions none is of kind %s", len(ledger.acked), kind)
		}
	}
	(&killer{t: t, dir: dir, ledger: ledger}).checkEnd()
}

// killOrder holds the parent's instructions for a child.
type killOrder struct {
	Dir       string
	Seed      uint64
	Round     int
	From      raidstorage.TID // where to list the log from
	Sync      bool            // whether to fsync, which must not matter for a kill
	Away      string          // the backend that cannot be opened the first AwayOpens times
	AwayOpens int32
	ByRecords bool // whether to prevent byte copies to the last backend
	Logs      bool // whether to report the messages of the mirror as events
	Late      bool // whether the last backend is down until events are reported, so that no fill ends unseen
}

// All goroutines increment these four objects.
const (
	killWriters      = 8
	firstKillCounter = raidstorage.OID(1 << 20) // above the first oids that NewOIDs allocates
)

func killCounter(i int) raidstorage.OID {
	if i == 0 {
		return 0
	}
	return firstKillCounter + raidstorage.OID(i)
}

func isKillCounter(oid raidstorage.OID) bool {
	return oid == 0 || oid > firstKillCounter && oid < firstKillCounter+4
}

// killFile is the file of the backend of index i.
func killFile(dir string, i int) string { return filepath.Join(dir, mirrorfixture.Name(i), "Data.fs") }

func killConfig(o killOrder) raidstorage.Config {
	cfg := raidstorage.Config{StateDir: filepath.Join(o.Dir, "state"), RetryMin: 2 * time.Millisecond, RetryMax: 10 * time.Millisecond}
	opts := filestorage.Options{Durability: filestorage.NoSync}
	if o.Sync {
		opts.Durability = filestorage.Sync
	}
	var opens atomic.Int32 // attempts to open the Away backend
	for i := range 3 {
		cfg.Backends = append(cfg.Backends, raidstorage.Backend{Name: mirrorfixture.Name(i), Open: func(ctx context.Context) (raidstorage.Storage, error) {
			if mirrorfixture.Name(i) == o.Away && opens.Add(1) <= o.AwayOpens {
				return nil, mirrorfixture.ErrDown
			}
			return filestorage.Open(ctx, killFile(o.Dir, i), opts)
		}})
	}
	if o.ByRecords {
		cfg.Backends[2] = mirrorfixture.Unchecked(cfg.Backends[2])
	}
	return cfg
}

// child runs the workload.
type child struct {
	order killOrder
	m     *raidstorage.Mirror
	stop  context.CancelCauseFunc // stops the workload

	mu  sync.Mutex // held while writing to out, to keep lines intact and in order
	out func(line string) error
}

func killChild(order string) int {
	ctx, stop := context.WithCancelCause(context.Background())
	c := &child{stop: stop, out: func(line string) error {
		_, err := os.Stdout.WriteString(line)
		return err
	}}
	if err := json.Unmarshal([]byte(order), &c.order); err != nil {
		c.writeLine("fail %v", err)
		return 1
	}
	go func() { // the parent holds the other end, so the child exits with it
		_, _ = io.Copy(io.Discard, os.Stdin)
		os.Exit(2)
	}()
	c.writeLine("fail %v", c.run(ctx))
	return 1
}

// writeLine writes a line to the parent, and stops the workload if that fails.
func (c *child) writeLine(format string, args ...any) {
	line := strings.ReplaceAll(fmt.Sprintf(format, args...), "\n", " ") + "\n"
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.out(line); err != nil {
		c.stop(err)
	}
}

// Write reports a log message.
func (c *child) Write(message []byte) (int, error) {
	c.writeLine("event %s", message)
	return len(message), nil
}

// run works until ctx is done, and returns the cause.
func (c *child) run(ctx context.Context) (err error) {
	c.writeLine("start")
	var watching atomic.Bool
	cfg := killConfig(c.order)
	if c.order.Logs {
		cfg.Logger = slog.New(slog.NewTextHandler(c, nil))
	}
	open := cfg.Backends[2].Open
	cfg.Backends[2].Open = func(ctx context.Context) (raidstorage.Storage, error) {
		if c.order.Late && !watching.Load() {
			return nil, mirrorfixture.ErrDown
		}
		return open(ctx)
	}
	if c.m, err = raidstorage.Open(ctx, cfg); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.m.Close()) }()
	var work sync.WaitGroup
	defer work.Wait()
	events := c.m.Watch(ctx)
	watching.Store(true)
	work.Go(func() {
		for e := range events {
			c.writeLine("event %v", e)
		}
	})
	last, err := c.m.LastTID(ctx)
	if err != nil {
		return err
	}
	c.writeLine("open %v", last)
	old, err := c.list(ctx, last)
	if err != nil {
		c.stop(err)
		return err
	}
	c.writeLine("ready %v", last)
	if err := c.makeCounters(ctx); err != nil {
		c.stop(err)
		return err
	}
	for g := range killWriters {
		w := &killWriter{child: c, g: g, rng: rand.New(rand.NewPCG(c.order.Seed, uint64(g)))}
		for _, oid := range old {
			if oid%killWriters == raidstorage.OID(g) {
				w.oids = append(w.oids, oid)
			}
		}
		work.Go(func() {
			for ctx.Err() == nil {
				if err := w.step(ctx); err != nil && ctx.Err() == nil {
					c.stop(fmt.Errorf("writer %d: %w", g, err))
				}
			}
		})
	}
	work.Wait()
	return context.Cause(ctx)
}

// makeCounters creates the counters in one transaction, unless they exist. Created later, they
// could collide with allocated oids.
func (c *child) makeCounters(ctx context.Context) error {
	_, err := c.m.LoadBefore(ctx, 0, raidstorage.MaxTID)
	if _, missing := errors.AsType[*raidstorage.NotFoundError](err); !missing {
		return err
	}
	w := &killWriter{child: c, rng: rand.New(rand.NewPCG(c.order.Seed, killWriters))}
	counters := make([]raidstorage.OID, 4)
	for i := range counters {
		counters[i] = killCounter(i)
	}
	err = w.attempt(ctx, "change", fmt.Sprintf("r%d/counters/change", c.order.Round), counters)
	return err
}

// list reports the log, and returns some of its objects for further changes.
func (c *child) list(ctx context.Context, last raidstorage.TID) ([]raidstorage.OID, error) {
	const keep = 64
	var oids []raidstorage.OID
	for txn, err := range c.m.Iterate(ctx, c.order.From, last) {
		if err != nil {
			return nil, err
		}
		content, err := contentOf(txn)
		if err != nil {
			return nil, err
		}
		c.writeLine("log %v %s %v", txn.TID, txn.Description, content)
		for oid := range content {
			if !isKillCounter(oid) && len(oids) < keep && !slices.Contains(oids, oid) {
				oids = append(oids, oid)
			}
		}
	}
	return oids, nil
}

// killContent describes a transaction: the digest of each object's data, or "-" for a deleted
// object.
type killContent map[raidstorage.OID]string

func (c killContent) String() string {
	var parts []string
	for _, oid := range slices.Sorted(maps.Keys(c)) {
		parts = append(parts, fmt.Sprintf("%v=%s", oid, c[oid]))
	}
	return strings.Join(parts, ",")
}

func killDigest(data []byte) string {
	if data == nil {
		return "-"
	}
	sum := sha256.Sum256(data)
	return hex.EncodeToString(sum[:12])
}

func contentOf(txn *raidstorage.Transaction) (killContent, error) {
	content := make(killContent)
	for rec, err := range txn.Records {
		if err != nil {
			return nil, err
		}
		content[rec.OID] = killDigest(rec.Data)
	}
	return content, nil
}

// killHeader starts every object's data. It holds the serial that the writer read, and the count
// that it read plus one.
const killHeader = "read %v count %d "
