package remote_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// fillLink is the network between a leader and the host that it fills.
type fillLink struct {
	old   bool         // the host does not offer streams, like version 0.4.0
	cutAt atomic.Int64 // if positive, the number of bytes after which a stream breaks
	trips atomic.Int64 // how often the leader has spoken after a reply
	sent  atomic.Int64 // bytes

	resends bool // the host does not offer its saved blobs, like version 0.5.0
}

type fillConn struct {
	net.Conn
	link     *fillLink
	answered atomic.Bool
	streams  bool
}

func (c *fillConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if n > 0 && !bytes.HasPrefix(p, []byte(`{"say":"appended"`)) && !bytes.HasPrefix(p, []byte(`{"say":"wait"`)) { // these come with time
		c.answered.Store(true)
	}
	return n, err
}

func (c *fillConn) Write(p []byte) (int, error) {
	if c.link.sent.Add(int64(len(p))); c.answered.Swap(false) {
		c.link.trips.Add(1)
	}
	if c.streams = c.streams || bytes.HasPrefix(p, []byte(`{"say":"append"`)); c.streams && c.link.cutAt.Load() > 0 {
		if left := c.link.cutAt.Add(-int64(len(p))); left <= 0 {
			n, _ := c.Conn.Write(p[:len(p)+int(left)])
			_ = c.Conn.(*net.TCPConn).CloseWrite()
			return n, io.ErrClosedPipe
		}
	}
	return c.Conn.Write(p)
}

// oldHostListener removes a capability from the handshake.
type oldHostListener struct {
	net.Listener
	lacks string
}

type oldHostConn struct {
	net.Conn
	lacks string
}

func (l oldHostListener) Accept() (net.Conn, error) {
	nc, err := l.Listener.Accept()
	return oldHostConn{nc, l.lacks}, err
}

func (c oldHostConn) Write(p []byte) (int, error) {
	if !bytes.HasPrefix(p, []byte("ok ")) {
		return c.Conn.Write(p)
	}
	_, err := c.Conn.Write(bytes.Replace(p, []byte(" "+c.lacks), nil, 1))
	return len(p), err
}

// serve starts a host that exports what open returns, and returns how to reach it over the link.
func (l *fillLink) serve(t *testing.T, open opener) remote.DialOptions {
	var wrap func(net.Listener) net.Listener
	if l.old {
		wrap = func(inner net.Listener) net.Listener { return oldHostListener{inner, "append"} }
	} else if l.resends {
		wrap = func(inner net.Listener) net.Listener { return oldHostListener{inner, "saved"} }
	}
	o := dialOptions(t, serve(t, wrap, map[string]*remote.Exporter{"main/a": newExporter(t, open)}), 1)
	o.Client.CacheBytes = 1 << 20
	o.Client.Dial = func(ctx context.Context, _, address string) (net.Conn, error) {
		nc, err := testutil.Dial(ctx, address)
		return &fillConn{Conn: nc, link: l}, err
	}
	return o
}

func fileWithBlobs(t *testing.T) opener {
	dir := testutil.MemoryDir(t)
	return inFile(dir, filestorage.Options{BlobDir: filepath.Join(dir, "blobs")})
}

func noError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func commitTo(t *testing.T, s storage.Storage, stage func(storage.Txn) error) storage.TID {
	t.Helper()
	txn, err := s.Begin(t.Context(), storage.Meta{User: []byte("user"), Description: []byte("note")})
	noError(t, err)
	noError(t, stage(txn))
	_, err = txn.Vote(t.Context())
	noError(t, err)
	tid, err := txn.Finish(t.Context())
	noError(t, err)
	return tid
}

// fillSource returns a file with n transactions that have a blob each, the first four as large as
// bytes, followed by a transaction of 20n objects, its change and the undo of that, and a deletion.
func fillSource(t *testing.T, n, bytes int) *filestorage.Storage {
	ctx := t.Context()
	s, err := fileWithBlobs(t)(ctx)
	noError(t, err)
	t.Cleanup(func() { _ = s.Close() })
	for i := range n {
		commitTo(t, s, func(txn storage.Txn) error {
			blob := strings.Repeat("b", bytes+i%3*50) // one may be empty
			if i == 3 {
				bytes = 0
			}
			return errors.Join(txn.Store(ctx, storage.OID(2*i), 0, []byte(storagetest.Pickled(blob))),
				storage.StoreBlob(ctx, txn, storage.OID(2*i+1), 0, []byte("\x80\x03cZODB.blob\nBlob\nq\x00.\x80\x03N."), strings.NewReader(blob)))
		})
	}
	var tid storage.TID
	for range 2 {
		tid = commitTo(t, s, func(txn storage.Txn) (err error) {
			for i := range 20 * n {
				err = errors.Join(err, txn.Store(ctx, storage.OID(1<<20+i), tid, []byte(storagetest.Pickled(fmt.Sprint(tid)))))
			}
			return err
		})
	}
	tid = commitTo(t, s, func(txn storage.Txn) error { return storage.Undo(ctx, txn, tid) })
	commitTo(t, s, func(txn storage.Txn) error { return txn.Delete(ctx, 1<<20, tid) })
	return s.(*filestorage.Storage)
}

func mustLog(t *testing.T, s storage.Storage) []storagetest.LogTransaction {
	t.Helper()
	log, err := storagetest.Log(t.Context(), s)
	noError(t, err)
	return log
}

func wantSameLog(t *testing.T, want, got storage.Storage) {
	t.Helper()
	if want, got := mustLog(t, want), mustLog(t, got); !reflect.DeepEqual(want, got) {
		t.Fatalf("the logs differ (-want +got):\n%.2000s", cmp.Diff(want, got))
	}
}

// fillMirror opens a mirror of source and a remote backend "b".
func fillMirror(t *testing.T, source storage.Storage, o remote.DialOptions, role raidstorage.Role) *raidstorage.Mirror {
	m, err := raidstorage.Open(t.Context(), raidstorage.Config{
		Membership: new(raidstorage.MemoryRegister), TempDir: testutil.MemoryDir(t), RetryMin: 10 * time.Millisecond, RetryMax: 100 * time.Millisecond,
		Backends: []raidstorage.Backend{
			{Name: "a", Open: func(context.Context) (storage.Storage, error) { return source, nil }},
			{Name: "b", Role: role, Open: func(ctx context.Context) (storage.Storage, error) { return remote.Dial(ctx, o) }},
		},
	})
	noError(t, err)
	t.Cleanup(func() { _ = m.Close() })
	return m
}

// keepOpened returns an opener that also stores the storage in opened.
func keepOpened(open opener, opened *atomic.Value) opener {
	return func(ctx context.Context) (storage.Storage, error) {
		s, err := open(ctx)
		if err == nil {
			opened.Store(s)
		}
		return s, err
	}
}

// withBlobs returns txn with other blobs.
func withBlobs(txn *storage.Transaction, open func(context.Context) (io.ReadCloser, error)) *storage.Transaction {
	return &storage.Transaction{Meta: txn.Meta, Records: func(yield func(storage.Record, error) bool) {
		for rec, err := range txn.Records {
			if rec.OpenBlob != nil {
				rec.OpenBlob = open
			}
			if !yield(rec, err) {
				return
			}
		}
	}}
}

// A resync takes the transaction from another source then, or copies it without its lost blob.
func TestStreamSurvivesAFailingSource(t *testing.T) {
	t.Parallel()
	ctx, source, failure := t.Context(), fillSource(t, 3, 0), fmt.Errorf("the source has failed: %w", io.EOF)
	var target atomic.Value
	w := logcopy.NewWriter(dial(t, new(fillLink).serve(t, keepOpened(fileWithBlobs(t), &target))), true)
	var last storage.TID
	for txn, err := range source.Iterate(ctx, 0, mustLog(t, source)[2].TID) {
		noError(t, err)
		for _, bad := range []*storage.Transaction{
			{Meta: txn.Meta, Records: func(yield func(storage.Record, error) bool) { yield(storage.Record{}, failure) }},
			withBlobs(txn, func(context.Context) (io.ReadCloser, error) { return nil, failure }),
			withBlobs(txn, func(context.Context) (io.ReadCloser, error) {
				return io.NopCloser(io.MultiReader(bytes.NewReader(make([]byte, 200<<10)), iotest.ErrReader(failure))), nil
			}),
		} {
			if _, err := w.Append(ctx, bad, last); !errors.Is(err, failure) {
				t.Fatalf("got %v, want the source's error", err)
			}
		}
		if last == 0 {
			txn = withBlobs(txn, func(context.Context) (io.ReadCloser, error) { return nil, &storage.NotFoundError{} })
		}
		_, err = w.Append(ctx, txn, last)
		noError(t, err)
		last = txn.TID
	}
	noError(t, w.Flush(ctx))
	file := target.Load().(*filestorage.Storage)
	for i, txn := range mustLog(t, source)[:3] {
		_, err := storage.LoadSerial(ctx, file, storage.OID(2*i+1), txn.TID)
		noError(t, err)
		path, err := file.BlobPath(ctx, storage.OID(2*i+1), txn.TID)
		if content, _ := os.ReadFile(path); (err != nil) != (i == 0) || len(content) != 50*i {
			t.Errorf("blob %d has %d bytes: %v", i, len(content), err)
		}
	}
}

// changeOf returns a transaction that changes object 1.
func changeOf(tid storage.TID) *storage.Transaction {
	return &storage.Transaction{Meta: storage.Meta{TID: tid}, Records: func(yield func(storage.Record, error) bool) {
		yield(storage.Record{OID: 1, TID: tid, Data: []byte(storagetest.Pickled(fmt.Sprint(tid)))}, nil)
	}}
}

// appendChanges streams transactions, given as pairs of the expected predecessor and the tid.
func appendChanges(ctx context.Context, w *logcopy.Writer, pairs ...storage.TID) error {
	for ; len(pairs) > 0; pairs = pairs[2:] {
		if _, err := w.Append(ctx, changeOf(pairs[1]), pairs[0]); err != nil {
			return err
		}
	}
	return w.Flush(ctx)
}

func wantLastTID(t *testing.T, s storage.Storage, want storage.TID) {
	t.Helper()
	if last, err := s.LastTID(t.Context()); last != want || err != nil {
		t.Errorf("the log ends at %v, want %v: %v", last, want, err)
	}
}

func TestStreamStopsAtAWrongPredecessor(t *testing.T) {
	t.Parallel()
	s := dial(t, new(fillLink).serve(t, fileWithBlobs(t)))
	if err := appendChanges(t.Context(), logcopy.NewWriter(s, true), 0, 1, 2, 3, 1, 4); err == nil || !strings.Contains(err.Error(), "another process") {
		t.Errorf("got %v, want a refusal", err)
	}
	wantLastTID(t, s, 1)
}

// The ZEO client and server must notice the transactions that bypass them.
func TestLoadsAndVotesFollowAStream(t *testing.T) {
	t.Parallel()
	ctx, s := t.Context(), dial(t, new(fillLink).serve(t, fileWithBlobs(t)))
	defer s.(storage.Notifier).Subscribe(func(inv storage.Invalidation) { t.Errorf("%v is reported as foreign", inv.TID) })()
	for tid := storage.TID(1); tid < 6; tid += 2 {
		txn, err := s.Begin(ctx, storage.Meta{TID: tid})
		noError(t, err)
		noError(t, txn.Store(ctx, 1, tid-1, []byte("cached")))
		if vote, err := txn.Vote(ctx); vote.Last != tid-1 || err != nil {
			t.Fatalf("the vote of %v follows %v: %v", tid, vote.Last, err)
		}
		wait, err := txn.(storage.FinishStarter).StartFinish(ctx)
		noError(t, err)
		noError(t, wait(ctx))
		noError(t, appendChanges(ctx, logcopy.NewWriter(s, true), tid, tid+1))
		if rev, err := s.LoadBefore(ctx, 1, storage.MaxTID); rev.Serial != tid+1 || err != nil {
			t.Errorf("loaded %v, want %v: %v", rev.Serial, tid+1, err)
		}
	}
}

// gatedFile is a file whose Begin first calls gate for transactions with a tid.
type gatedFile struct {
	*filestorage.Storage
	gate func(storage.TID)
}

func (f gatedFile) Begin(ctx context.Context, meta storage.Meta) (storage.Txn, error) {
	txn, err := f.Storage.Begin(ctx, meta)
	if meta.TID != 0 {
		f.gate(meta.TID)
	}
	return txn, err
}

// stallingFile returns a file that stops once in transaction 2, and closes stalled, until resume is called.
func stallingFile(t *testing.T) (_ opener, stalled chan struct{}, resume func()) {
	open, stalled, resumed := fileWithBlobs(t), make(chan struct{}), make(chan struct{})
	var stopped atomic.Bool
	return func(ctx context.Context) (storage.Storage, error) {
		s, err := open(ctx)
		if err != nil {
			return nil, err
		}
		return gatedFile{s.(*filestorage.Storage), func(tid storage.TID) {
			if tid == 2 && !stopped.Swap(true) {
				close(stalled)
				<-resumed
			}
		}}, nil
	}, stalled, sync.OnceFunc(func() { close(resumed) })
}

func TestStreamOfAnEarlierLeaderIsFenced(t *testing.T) {
	t.Parallel()
	open, stalled, resume := stallingFile(t)
	defer resume()
	o := new(fillLink).serve(t, open)
	w, done := logcopy.NewWriter(dial(t, o), true), make(chan error)
	go func() { done <- appendChanges(t.Context(), w, 0, 1, 1, 2, 2, 3) }()
	<-stalled
	o.Term = 2
	next := dial(t, o)
	resume()
	if err := <-done; err == nil {
		t.Error("the stream of the earlier leader succeeded")
	}
	o.Term = 3
	wantLastTID(t, next, 1)
	wantLastTID(t, dial(t, o), 1)
}

// stalledBatchFile is a file whose batches call stall when they have voted.
type stalledBatchFile struct {
	*filestorage.Storage
	stall func(context.Context)
}

type stalledBatchTxn struct {
	storage.FinishStarter
	logcopy.BatchTxn
	stall func(context.Context)
}

func (f stalledBatchFile) Begin(ctx context.Context, meta storage.Meta) (storage.Txn, error) {
	txn, err := f.Storage.Begin(ctx, meta)
	if err != nil {
		return nil, err
	}
	return stalledBatchTxn{txn.(storage.FinishStarter), txn.(logcopy.BatchTxn), f.stall}, nil
}

func (t stalledBatchTxn) CommitBatch(ctx context.Context, txns []storage.Txn, voted func(storage.Vote) error) error {
	var inner []storage.Txn
	for _, txn := range txns {
		inner = append(inner, txn.(stalledBatchTxn).FinishStarter)
	}
	return t.BatchTxn.CommitBatch(ctx, inner, func(vote storage.Vote) error {
		t.stall(ctx)
		return voted(vote)
	})
}

func TestVotedBatchOfAnEarlierLeaderIsFenced(t *testing.T) {
	t.Parallel()
	open, stalled := fileWithBlobs(t), make(chan struct{})
	o := new(fillLink).serve(t, func(ctx context.Context) (storage.Storage, error) {
		s, err := open(ctx)
		if err != nil {
			return nil, err
		}
		return stalledBatchFile{s.(*filestorage.Storage), func(ctx context.Context) {
			close(stalled)
			<-ctx.Done()
		}}, nil
	})
	w, done := logcopy.NewWriter(dial(t, o), true), make(chan error)
	go func() { done <- appendChanges(t.Context(), w, 0, 1, 1, 2, 2, 3) }()
	<-stalled
	o.Term = 2
	next := dial(t, o)
	if err := <-done; err == nil {
		t.Error("the stream of the earlier leader succeeded")
	}
	wantLastTID(t, next, 1)
	noError(t, appendChanges(t.Context(), logcopy.NewWriter(next, true), 1, 2))
}

// A host that has restarted knows no term, and grants a session to a fenced leader too (rule H4).
func TestStreamDoesNotUseAnUnconfirmedSession(t *testing.T) {
	t.Parallel()
	var conns connTracker
	var target atomic.Value
	o := dialOptions(t, serve(t, conns.wrap, map[string]*remote.Exporter{"main/a": newExporter(t, keepOpened(fileWithBlobs(t), &target))}), 1)
	var asked atomic.Int32
	confirming, answer := make(chan struct{}), make(chan struct{})
	defer close(answer)
	o.Confirm = func(context.Context) error {
		switch asked.Add(1) {
		case 1:
			return nil
		case 2:
			close(confirming)
			<-answer
		}
		return &storage.DeposedError{Term: 1, Newest: 2}
	}
	s := dial(t, o)
	conns.cut()
	go func() {
		for asked.Load() < 2 && t.Context().Err() == nil {
			_, _ = s.LoadBefore(t.Context(), 1, storage.MaxTID) // reconnects
		}
	}()
	<-confirming
	if err := appendChanges(t.Context(), logcopy.NewWriter(s, true), 0, 1); err == nil {
		t.Error("the stream succeeded before the term was confirmed")
	}
	wantLastTID(t, target.Load().(storage.Storage), 0)
}

func TestPromotionInterruptsAStream(t *testing.T) {
	t.Parallel()
	source, err := fileWithBlobs(t)(t.Context())
	noError(t, err)
	noError(t, appendChanges(t.Context(), logcopy.NewWriter(source, true), 0, 1, 1, 2, 2, 3))
	open, stalled, resume := stallingFile(t)
	defer resume()
	var target atomic.Value
	m := fillMirror(t, source, new(fillLink).serve(t, keepOpened(open, &target)), raidstorage.RoleAsync)
	<-stalled
	noError(t, m.Promote(t.Context(), "b"))
	resume()
	wantSameLog(t, source, target.Load().(storage.Storage))
}

// The host's heartbeats must not hide a hung disk, and only what it has appended may admit commits.
func TestStreamToAHungDiskExpires(t *testing.T) {
	t.Parallel()
	open, stalled, resume := stallingFile(t)
	defer resume()
	w := logcopy.NewWriter(dial(t, new(fillLink).serve(t, open)), true)
	var applied atomic.Int64
	w.Applied = func(int64) { applied.Add(1) }
	for tid := range storage.TID(3) {
		_, err := w.Append(t.Context(), changeOf(tid+1), tid)
		noError(t, err)
	}
	if n := applied.Load(); n != 0 {
		t.Errorf("%d transactions count as applied before they were sent", n)
	}
	err := deadline.Do(t.Context(), deadline.Policy{Timeout: 300 * time.Millisecond, SinceProgress: true}, w.Flush)
	mirrorfixture.WantErr[*storage.LateError](t, "flush", err)
	if <-stalled; applied.Load() > 1 {
		t.Errorf("%d transactions count as applied, want at most 1", applied.Load())
	}
}

// The host reuses the memory of messages, to which the records of a staged transaction may still refer.
func TestStreamKeepsTheRecordsOfEarlierMessages(t *testing.T) {
	t.Parallel()
	ctx, source := t.Context(), fillSource(t, 1, 0)
	for round := range 4 {
		commitTo(t, source, func(txn storage.Txn) (err error) {
			for i := range 100 {
				oid := storage.OID(1000 + 100*round + i)
				err = errors.Join(err, txn.Store(ctx, oid, 0, bytes.Repeat([]byte{byte(oid)}, 2000<<round)))
			}
			return err
		})
	}
	var target atomic.Value
	w := logcopy.NewWriter(dial(t, new(fillLink).serve(t, keepOpened(fileWithBlobs(t), &target))), true)
	var last storage.TID
	for txn, err := range source.Iterate(ctx, 0, storage.MaxTID) {
		noError(t, err)
		_, err = w.Append(ctx, txn, last)
		noError(t, err)
		last = txn.TID
	}
	noError(t, w.Flush(ctx))
	wantSameLog(t, source, target.Load().(*filestorage.Storage))
}
