//go:build long

package gateway_test

import (
	"context"
	"io"
	"net"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/hosts/gateway"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
)

func TestTheLeaderAnswersWhileTheDiskOfAStandbyHangs(t *testing.T) {
	t.Parallel()
	s := newSite(t, func(cfg *gateway.Config) {
		cfg.Replicas["1"] = []gateway.Replica{{ReadTimeout: 2 * time.Second}} // only a stalled read may exceed it
	})
	ctx, standby := t.Context(), s.hosts[1]
	c := s.client(standby)
	remote, err := zeoclient.Open(ctx, zeoclient.Options{Addresses: []string{standby.address.Load().(string)}, TempDir: t.TempDir()})
	s.check(err)
	defer remote.Close()
	txn, err := remote.Begin(ctx, storage.Meta{})
	s.check(err)
	s.check(storage.StoreBlob(ctx, txn, 1, 0, []byte("record"), strings.NewReader("blob")))
	_, err = txn.Vote(ctx)
	s.check(err)
	tid, err := txn.Finish(ctx)
	s.check(err)

	load := func() { s.wantData(c, 1, "record") }
	download := func() {
		blob, err := remote.OpenBlob(ctx, 1, tid)
		s.check(err)
		defer blob.Close()
		if data, err := io.ReadAll(blob); err != nil || string(data) != "blob" {
			t.Fatalf("the blob is %q, %v", data, err)
		}
	}
	load()
	for _, first := range []func(){load, download} {
		s.awaitLocalReads(c, standby, 1) // may have seen the abandoned read of the last round
		s.awaitLocalReads(c, standby, 1)
		hang := &stall{over: make(chan struct{})}
		standby.stall.Store(hang)
		first()
		load()
		s.cut(func(w *wire) bool { return w.from == standby }) // a new link does not try the disk again
		load()
		if n := hang.reads.Load(); n != 1 {
			t.Errorf("%d reads wait for the disk; want 1", n)
		}
		standby.stall.Store(nil)
		close(hang.over)
	}
	s.awaitLocalReads(c, standby, 1)
}

// sink discards and counts everything from the first large write while discard is set. Other
// connections keep working, because the leader drops a gateway whose feed is silent.
type sink struct {
	net.Conn
	discard *atomic.Bool
	bytes   *atomic.Int64
	started atomic.Bool
}

func (c *sink) Write(p []byte) (int, error) {
	if len(p) >= 1024 && c.discard.Load() {
		c.started.Store(true)
	}
	if !c.started.Load() {
		return c.Conn.Write(p)
	}
	c.bytes.Add(int64(len(p)))
	return len(p), nil
}

func liveHeap() int64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

// The test is not parallel, because it measures the heap.
func TestAStandbyDoesNotKeepALargeTransactionInMemory(t *testing.T) {
	const records, size = 256, 128 << 10
	var discard atomic.Bool
	var sent atomic.Int64
	s := newSite(t, func(cfg *gateway.Config) {
		dial := cfg.Client.Dial
		cfg.ZEO.StageMemoryBytes = 1 << 20
		cfg.Client.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
			nc, err := dial(ctx, network, address)
			if err != nil {
				return nil, err
			}
			return &sink{Conn: nc, discard: &discard, bytes: &sent}, nil
		}
	})
	c, data := s.client(s.hosts[1]), strings.Repeat("x", size)
	s.commit(c, records, "opens the connection for commits")
	before := liveHeap()
	discard.Store(true)
	c.stage("large", 0, 0, data)
	for oid := storage.OID(1); oid < records; oid++ {
		c.store(oid, 0, data)
	}
	c.sendVote()
	s.await("the standby has sent the records", func() bool { return sent.Load() >= records*size })
	if grown := liveHeap() - before; grown > records*size/2 {
		t.Errorf("the heap has grown by %d bytes for a transaction of %d", grown, records*size)
	}
	discard.Store(false)
	s.cut(func(*wire) bool { return true }) // the standby sends the transaction again
	_, err := c.receive()
	s.check(err)
	_, err = c.finish()
	s.check(err)
	for oid := range storage.OID(records) {
		s.wantData(c, oid, data)
	}
}
