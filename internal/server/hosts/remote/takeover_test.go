//go:build long

package remote_test

import (
	"context"
	"errors"
	"iter"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// meteredHost exports a storage in memory, and counts what is read from it and sent to it.
type meteredHost struct {
	storage.Forwarder
	address                string
	headers, records       atomic.Int64
	requests, bytesArrived atomic.Int64 // on the leader's connections
}

func (h *meteredHost) Close() error { return nil }

func (h *meteredHost) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		for txn, err := range h.Inner.Iterate(ctx, from, through) {
			if h.headers.Add(1); err == nil {
				records := txn.Records
				txn = &storage.Transaction{Meta: txn.Meta, Records: func(yield func(storage.Record, error) bool) {
					records(func(r storage.Record, err error) bool { return h.records.Add(1) > 0 && yield(r, err) })
				}}
			}
			if !yield(txn, err) {
				return
			}
		}
	}
}

type meteredConn struct {
	net.Conn
	host     *meteredHost
	answered atomic.Bool
}

func (c *meteredConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.host.bytesArrived.Add(int64(n))
	c.answered.Store(true)
	return n, err
}

func (c *meteredConn) Write(p []byte) (int, error) {
	if c.answered.Swap(false) {
		c.host.requests.Add(1)
	}
	return c.Conn.Write(p)
}

// meteredCluster is two hosts and a leader elsewhere.
type meteredCluster struct {
	*testing.T
	hosts    [2]*meteredHost
	register raidstorage.Register
	term     uint64
}

// newMeteredCluster returns hosts that have the given number of packed transactions, from years ago.
func newMeteredCluster(t *testing.T, packed int) *meteredCluster {
	c := &meteredCluster{T: t, register: &raidstorage.MemoryRegister{}}
	for i := range c.hosts {
		h := &meteredHost{Forwarder: storage.Forwarder{Inner: memstorage.New("a")}}
		for n := range packed {
			tid := storage.TIDFromTime(time.Date(2020, 1, 1, 0, n, 0, 0, time.UTC))
			storagetest.Transact(t, h.Inner, storage.Meta{TID: tid, Status: storage.StatusPacked}, func(txn storage.Txn) error {
				return txn.Restore(t.Context(), storage.Record{OID: storage.OID(n), TID: tid, Data: []byte(storagetest.Pickled("old"))})
			})
		}
		e := newExporter(t, func(context.Context) (storage.Storage, error) { return h, nil })
		h.address, c.hosts[i] = serve(t, nil, map[string]*remote.Exporter{"main/a": e}), h
	}
	return c
}

// lead resets the counts and opens the mirror in a new term.
func (c *meteredCluster) lead() *raidstorage.Mirror {
	c.term++
	cfg := raidstorage.Config{Membership: c.register, TempDir: c.TempDir(), StartQuorum: 1, AutoRecover: raidstorage.AutoRecoverOff}
	for i, h := range c.hosts {
		h.reset()
		o := dialOptions(c, h.address, c.term)
		o.Silence = time.Minute // few heartbeats
		o.Client.Dial = func(ctx context.Context, _, address string) (net.Conn, error) {
			nc, err := testutil.Dial(ctx, address)
			return &meteredConn{Conn: nc, host: h}, err
		}
		cfg.Backends = append(cfg.Backends, raidstorage.Backend{Name: mirrorfixture.Name(i), Open: func(ctx context.Context) (storage.Storage, error) { return remote.Dial(ctx, o) }})
	}
	m, err := raidstorage.Open(c.Context(), cfg)
	if err != nil {
		c.Fatal(err)
	}
	c.Cleanup(func() { _ = m.Close() })
	return m
}

func (h *meteredHost) reset() {
	for _, n := range []*atomic.Int64{&h.headers, &h.records, &h.requests, &h.bytesArrived} {
		n.Store(0)
	}
}

// want checks the costs on host i, apart from the given number of records.
func (c *meteredCluster) want(what string, i, records int) {
	c.Helper()
	h := c.hosts[i]
	if h.requests.Load() > 60 || h.bytesArrived.Load() > 16<<10 || h.headers.Load() > 500 || h.records.Load() > int64(records)+20 {
		c.Errorf("%s: host %d got %d requests, sent %d bytes, and read %d headers and %d records", what, i,
			h.requests.Load(), h.bytesArrived.Load(), h.headers.Load(), h.records.Load())
	}
}

func (c *meteredCluster) commit(s storage.Storage, meta storage.Meta, objects int) {
	storagetest.Transact(c.T, s, meta, func(txn storage.Txn) (err error) {
		for n := range objects {
			err = errors.Join(err, txn.Store(c.Context(), storage.OID(1<<20+int(c.term)<<16+n), 0, []byte(storagetest.Pickled("new"))))
		}
		return err
	})
}

// Without rule N2: After a catalog rebuild, each takeover reads that transaction from every host many times, and no host becomes the leader.
func TestTakeoverReadsTheLastTransactionOncePerHost(t *testing.T) {
	t.Parallel()
	for _, n := range []int{50, 5000} {
		c := newMeteredCluster(t, n)
		m := c.lead()
		c.commit(m, storage.Meta{}, n)
		if err := m.Close(); err != nil {
			t.Fatal(err)
		}
		m = c.lead()
		c.want("takeover", 0, n)
		c.want("takeover", 1, n)
		if err := m.Close(); err != nil {
			t.Fatal(err)
		}

		c.commit(c.hosts[0].Inner, storage.Meta{}, n) // the leader has crashed between two finishes
		m = c.lead()
		if got := m.Status().Membership.InSync; len(got) != 2 {
			t.Errorf("in sync after a roll-forward: %v", got)
		}
		if h := c.hosts[0]; h.requests.Load() > 60 || h.records.Load() > 3*int64(n)+20 {
			t.Errorf("roll-forward of %d objects: the source got %d requests, and read %d records", n, h.requests.Load(), h.records.Load())
		}
	}
}

func TestRejoinDoesNotWalkThePackedLog(t *testing.T) {
	t.Parallel()
	for _, n := range []int{50, 5000} {
		c := newMeteredCluster(t, n)
		m, name := c.lead(), mirrorfixture.Name(1)
		c.commit(m, storage.Meta{}, n) // it is read where it is
		if err := m.Disable(t.Context(), name, "test"); err != nil {
			t.Fatal(err)
		}
		if _, err := mirrorfixture.Commit(m, 1<<30, storagetest.Pickled("missed")); err != nil {
			t.Fatal(err)
		}
		// The sample of blobs begins some seconds after a start. On a busy machine, its loads would be counted.
		if err := m.Close(); err != nil {
			t.Fatal(err)
		}
		m = c.lead()
		if state := m.Status().Backends[1].State; state != raidstorage.StateDisabled {
			t.Fatalf("the backend is %v before its rejoin", state)
		}
		c.hosts[0].reset()
		c.hosts[1].reset()
		if err := m.Recover(t.Context(), name); err != nil {
			t.Fatal(err)
		}
		c.want("rejoin", 0, n)
		c.want("rejoin", 1, n)
	}
}
