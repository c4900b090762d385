//go:build interop

package interop_test

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
)

const (
	hungObjects    = 300
	hungBlobs      = 20
	hungObjectSize = 16 << 10
	hungBlobSize   = 128 << 10
	// hungRounds is how often each call must succeed: first when it meets the hang, and then again.
	hungRounds = 2
)

// hungContent returns at least size bytes that identify an object.
func hungContent(oid storage.OID, size int) string {
	word := fmt.Sprintf("object %d; ", oid)
	return strings.Repeat(word, size/len(word)+1)
}

func hungRecord(oid storage.OID, size int) []byte {
	return []byte(storagetest.Pickled(hungContent(oid, size)))
}

// hungClient is a ZEO client without a cache.
type hungClient struct {
	*zeoclient.Storage
	site *hungSite
	next int // counts its loads, so that they spread over the database
}

// hungConn is a client's connection. It can pause an upload until the disk hangs.
type hungConn struct {
	net.Conn
	left   int // bytes until the pause; 0 if there is none
	pause  func()
	closed func()
}

func (c *hungConn) Write(p []byte) (int, error) {
	if c.left == 0 || len(p) < c.left {
		c.left = max(0, c.left-len(p))
		return c.Conn.Write(p)
	}
	n, err := c.Conn.Write(p[:c.left])
	if c.left = 0; err != nil {
		return n, err
	}
	c.pause()
	m, err := c.Conn.Write(p[n:])
	return n + m, err
}

func (c *hungConn) Close() error {
	c.closed()
	return c.Conn.Close()
}

// connect returns a client that never gives up by itself. The caller closes it.
func (s *hungSite) connect(address string, pauseAfter int) (*hungClient, error) {
	hung := s.hung
	pause := func() {
		select {
		case <-hung:
		case <-s.ctx.Done():
		}
	}
	var counted int64
	if address == s.server.zeo {
		counted = 1
	}
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		c, err := new(net.Dialer).DialContext(ctx, network, address)
		if err != nil {
			return nil, err
		}
		s.connections.Add(counted)
		return &hungConn{Conn: c, left: pauseAfter, pause: pause, closed: sync.OnceFunc(func() { s.connections.Add(-counted) })}, nil
	}
	c, err := zeoclient.Open(s.ctx, zeoclient.Options{Addresses: []string{address}, Dial: dial, DialTimeout: time.Minute, CallTimeout: time.Hour, TempDir: s.dir})
	return &hungClient{Storage: c, site: s}, err
}

// fill stores the objects and blobs that the calls read, after a revision that a pack can remove.
func (s *hungSite) fill() {
	s.t.Helper()
	c, err := s.connect(s.server.zeo, 0)
	s.check(err)
	defer c.Close()
	_, err = storage.Update(s.ctx, c, storage.Meta{}, func(txn storage.Txn) error { return txn.Store(s.ctx, 0, 0, hungRecord(0, 100)) })
	s.check(errors.Join(err, rewrite(s.ctx, c, 0), rewrite(s.ctx, c, 0)))
	s.packTo, err = c.LastTID(s.ctx)
	s.check(err)
	for range 10 {
		objects, err := c.store(s.ctx, hungObjects/10, hungObjectSize, 0)
		s.check(err)
		blobs, err := c.store(s.ctx, hungBlobs/10, 0, hungBlobSize)
		s.check(err)
		s.objects, s.blobs = append(s.objects, objects...), append(s.blobs, blobs...)
	}
	s.filled = storage.TID(s.acknowledged.Load())
}

// store commits n new objects, with blobs unless blobSize is 0.
func (c *hungClient) store(ctx context.Context, n, size, blobSize int) ([]storage.OID, error) {
	oids, err := c.NewOIDs(ctx, n)
	if err != nil {
		return nil, err
	}
	tid, err := storage.Update(ctx, c.Storage, storage.Meta{}, func(txn storage.Txn) (err error) {
		for _, oid := range oids {
			if data := hungRecord(oid, size); blobSize == 0 {
				err = errors.Join(err, txn.Store(ctx, oid, 0, data))
			} else {
				err = errors.Join(err, storage.StoreBlob(ctx, txn, oid, 0, blobRecord(data), strings.NewReader(hungContent(oid, blobSize))))
			}
		}
		return err
	})
	if err == nil {
		c.site.acknowledged.Store(uint64(tid))
	}
	return oids, err
}

func (c *hungClient) pick(oids []storage.OID) storage.OID {
	c.next++
	return oids[c.next*37%len(oids)]
}

// hungCall is something that a client or an operator does repeatedly.
type hungCall struct {
	name string
	do   func(context.Context, *hungClient) error
	// rounds, if not 0, limits the repetitions of a costly call.
	rounds int64
	// pauseAfter, if not 0, is the number of bytes after which the first call waits for the hang.
	pauseAfter int
	// refusal, if not empty, is the text of an error that counts as success. $DISK is expanded.
	refusal string
}

func readCalls() []hungCall {
	load := hungCall{name: "load", do: func(ctx context.Context, c *hungClient) error {
		oid := c.pick(c.site.objects)
		rev, err := storage.Load(ctx, c, oid)
		if err == nil && !bytes.Equal(rev.Data, hungRecord(oid, hungObjectSize)) {
			err = fmt.Errorf("object %v has wrong data", oid)
		}
		return err
	}}
	download := hungCall{name: "blob download", do: func(ctx context.Context, c *hungClient) error {
		oid := c.pick(c.site.blobs)
		rev, err := storage.Load(ctx, c, oid)
		if err != nil {
			return err
		}
		blob, err := c.OpenBlob(ctx, oid, rev.Serial)
		if err != nil {
			return err
		}
		defer blob.Close()
		data, err := io.ReadAll(blob)
		if err == nil && string(data) != hungContent(oid, hungBlobSize) {
			err = fmt.Errorf("blob %v has wrong data", oid)
		}
		return err
	}}
	return []hungCall{load, download}
}

func logCalls() []hungCall {
	return []hungCall{
		{name: "history", do: func(ctx context.Context, c *hungClient) error {
			history, err := c.History(ctx, c.pick(c.site.objects), 10)
			return expectCount(len(history), 1, err)
		}},
		{name: "undoLog", do: func(ctx context.Context, c *hungClient) error {
			log, err := c.UndoLog(ctx, 0, 15, nil)
			return expectCount(len(log), 15, err)
		}},
		{name: "iteration", do: func(ctx context.Context, c *hungClient) error {
			records := 0
			for txn, err := range c.Iterate(ctx, c.site.packTo+1, c.site.filled) {
				if err != nil {
					return err
				}
				for _, err := range txn.Records {
					if records++; err != nil {
						return err
					}
				}
			}
			return expectCount(records, hungObjects+hungBlobs, nil)
		}},
	}
}

func expectCount(got, want int, err error) error {
	if err == nil && got != want {
		return fmt.Errorf("got %d entries, want %d", got, want)
	}
	return err
}

func storeCall(name string, n, size, blobSize int) hungCall {
	return hungCall{name: name, do: func(ctx context.Context, c *hungClient) error {
		_, err := c.store(ctx, n, size, blobSize)
		return err
	}}
}

func commitCall() hungCall { return storeCall("commit", 1, 1000, 0) }
func uploadCall() hungCall { return storeCall("blob upload", 1, 0, 1000) }

// spooledCalls are commits that are being written to the temporary directory when the disk hangs.
func spooledCalls() []hungCall {
	calls := []hungCall{storeCall("large commit", 12, 1<<20, 0), storeCall("large blob upload", 1, 0, 4<<20)}
	calls[0].pauseAfter, calls[1].pauseAfter = 10<<20, 2<<20 // the server holds 8 MiB of records in memory
	for i := range calls {
		calls[i].rounds, calls[i].refusal = hungRounds, "$DISK"
	}
	return calls
}

func adminCalls() []hungCall {
	return []hungCall{
		{name: "status", do: func(ctx context.Context, c *hungClient) error {
			_, err := admin.Client{URL: c.site.server.admin, Patience: 10 * time.Second}.Status(ctx) // as zeoraid status
			return err
		}},
		{name: "metrics", do: func(ctx context.Context, c *hungClient) error {
			_, err := c.site.metrics(ctx, c.site.server.admin)
			return err
		}},
	}
}

func (s *hungSite) metrics(ctx context.Context, address string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second) // as Prometheus
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+address+"/metrics", nil)
	if err != nil {
		return "", err
	}
	request.Close = true
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK {
		err = errors.New(response.Status)
	}
	return string(text), err
}

// hungTraffic is a set of clients, each of which repeats one call until its first error.
type hungTraffic struct {
	site    *hungSite
	bound   time.Duration // of expectProgress
	workers []*hungWorker
	begin   func() // starts the calls; those with a pause start at once
	stop    func() // cancels the calls and closes the clients
}

type hungWorker struct {
	name   string
	limit  int64 // of rounds; 0 if there is none
	rounds atomic.Int64
	err    atomic.Pointer[error]
}

// traffic connects a client for each call to each address.
func (s *hungSite) traffic(addresses []string, calls []hungCall) *hungTraffic {
	s.t.Helper()
	ctx, cancel := context.WithCancel(s.ctx)
	begun := make(chan struct{})
	var connecting, running sync.WaitGroup
	tr := &hungTraffic{site: s, bound: hungBound, begin: sync.OnceFunc(func() { close(begun) }), stop: func() { cancel(); running.Wait() }}
	for _, address := range addresses {
		for _, call := range calls {
			first := len(tr.workers)
			w := &hungWorker{name: call.name + " at " + address, limit: call.rounds}
			tr.workers = append(tr.workers, w)
			connecting.Add(1)
			running.Add(1)
			s.background.Go(func() {
				defer running.Done()
				c, err := s.connect(address, call.pauseAfter)
				if connecting.Done(); err != nil {
					w.err.Store(&err)
					return
				}
				defer c.Close()
				c.next = first
				w.repeat(ctx, begun, c, call)
				<-ctx.Done() // only the server may close the connection earlier
			})
		}
	}
	connecting.Wait()
	return tr
}

func (w *hungWorker) repeat(ctx context.Context, begun <-chan struct{}, c *hungClient, call hungCall) {
	if call.pauseAfter == 0 {
		select {
		case <-begun:
		case <-ctx.Done():
		}
	}
	pace := time.NewTicker(200 * time.Millisecond)
	defer pace.Stop()
	for ctx.Err() == nil && (w.limit == 0 || w.rounds.Load() < w.limit) {
		err := call.do(ctx, c)
		if err != nil && (call.refusal == "" || !strings.Contains(err.Error(), c.site.expand(call.refusal))) {
			w.err.Store(&err)
			return
		}
		w.rounds.Add(1)
		select {
		case <-pace.C:
		case <-ctx.Done():
		}
	}
}

// expectProgress waits until each call has succeeded hungRounds more times, or has reached its limit.
// No call may have failed.
func (tr *hungTraffic) expectProgress() {
	t := tr.site.t
	t.Helper()
	goals := make([]int64, len(tr.workers))
	for i, w := range tr.workers {
		goals[i] = cmp.Or(w.limit, w.rounds.Load()+hungRounds)
	}
	poll := time.NewTicker(10 * time.Millisecond)
	defer poll.Stop()
	for end := time.Now().Add(tr.bound); ; <-poll.C {
		problems, waiting := make(map[string]bool), false
		for i, w := range tr.workers {
			if err := w.err.Load(); err != nil {
				problems[fmt.Sprintf("%s failed: %v", w.name, *err)] = true
			} else if w.rounds.Load() < goals[i] {
				problems[fmt.Sprintf("%s is blocked after %v", w.name, tr.bound)], waiting = true, true
			}
		}
		if len(problems) == 0 {
			return
		}
		if !waiting || time.Now().After(end) {
			for problem := range problems {
				t.Error(problem)
			}
			t.FailNow()
		}
	}
}
