package storagetest_test

import (
	"context"
	"io"
	"iter"
	"reflect"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// fullTxn is a transaction of memstorage.
type fullTxn interface {
	storage.UndoTxn
	storage.BlobTxn
	storage.FinishStarter
}

// broken is a memory storage with one method replaced. A nil field keeps the original method.
type broken struct {
	*memstorage.Storage
	load       func(s *broken, ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error)
	newOIDs    func(s *broken, ctx context.Context, n int) ([]storage.OID, error)
	iterate    func(s *broken, ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error]
	begin      func(meta storage.Meta) storage.Meta
	txn        func(s *broken, txn *brokenTxn)
	close      func(s *broken) error
	truncate   func(s *broken, ctx context.Context, tid, last storage.TID) error
	undoLog    func(s *broken, ctx context.Context, skip, limit int, match func(storage.TxnInfo) bool) ([]storage.TxnInfo, error)
	pack       func(s *broken, ctx context.Context, opts storage.PackOptions) error
	blob       func(io.ReadCloser) io.ReadCloser
	notify     func(storage.Invalidation) storage.Invalidation
	lacks      reflect.Type
	acceptsAll bool // Reserve rejects no plan

	mu     sync.Mutex // guards the fields below, which some mutations use
	early  map[storage.OID][]byte
	lastID storage.OID
	buffer []byte
}

func (b *broken) Supports(capability reflect.Type) bool { return capability != b.lacks }

func (b *broken) Reserve(ctx context.Context, voter storage.Storage, plans []storage.Plan, size int64) (storage.Reservation, error) {
	if b.acceptsAll {
		return b.Storage.Reserve(ctx, b.Storage, nil, size)
	}
	return b.Storage.Reserve(ctx, voter, plans, size)
}

func (b *broken) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	if b.load != nil {
		return b.load(b, ctx, oid, before)
	}
	return b.Storage.LoadBefore(ctx, oid, before)
}

func (b *broken) NewOIDs(ctx context.Context, n int) ([]storage.OID, error) {
	if b.newOIDs != nil {
		return b.newOIDs(b, ctx, n)
	}
	return b.Storage.NewOIDs(ctx, n)
}

func (b *broken) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	if b.iterate != nil {
		return b.iterate(b, ctx, from, through)
	}
	return b.Storage.Iterate(ctx, from, through)
}

func (b *broken) Close() error {
	if b.close != nil {
		return b.close(b)
	}
	return b.Storage.Close()
}

func (b *broken) TruncateAfter(ctx context.Context, tid, last storage.TID) error {
	if b.truncate != nil {
		return b.truncate(b, ctx, tid, last)
	}
	return b.Storage.TruncateAfter(ctx, tid, last)
}

func (b *broken) UndoLog(ctx context.Context, skip, limit int, match func(storage.TxnInfo) bool) ([]storage.TxnInfo, error) {
	if b.undoLog != nil {
		return b.undoLog(b, ctx, skip, limit, match)
	}
	return b.Storage.UndoLog(ctx, skip, limit, match)
}

func (b *broken) Pack(ctx context.Context, opts storage.PackOptions) error {
	if b.pack != nil {
		return b.pack(b, ctx, opts)
	}
	return b.Storage.Pack(ctx, opts)
}

func (b *broken) OpenBlob(ctx context.Context, oid storage.OID, serial storage.TID) (io.ReadCloser, error) {
	blob, err := b.Storage.OpenBlob(ctx, oid, serial)
	if err == nil && b.blob != nil {
		blob = b.blob(blob)
	}
	return blob, err
}

func (b *broken) Subscribe(notify func(storage.Invalidation)) func() {
	return b.Storage.Subscribe(func(inv storage.Invalidation) {
		if b.notify != nil {
			inv = b.notify(inv)
		}
		notify(inv)
	})
}

func (b *broken) Begin(ctx context.Context, meta storage.Meta) (storage.Txn, error) {
	if b.begin != nil {
		meta = b.begin(meta)
	}
	txn, err := b.Storage.Begin(ctx, meta)
	if err != nil {
		return nil, err
	}
	bt := &brokenTxn{fullTxn: txn.(fullTxn), meta: meta}
	if b.txn != nil {
		b.txn(b, bt)
	}
	return bt, nil
}

// brokenTxn is a transaction with methods replaced.
type brokenTxn struct {
	fullTxn
	meta    storage.Meta
	voted   storage.Vote
	store   func(ctx context.Context, oid storage.OID, serial storage.TID, data []byte) error
	check   func(ctx context.Context, oid storage.OID, serial storage.TID) error
	restore func(ctx context.Context, rec storage.Record) error
	vote    func(ctx context.Context) (storage.Vote, error)
	finish  func(ctx context.Context) (storage.TID, error)
	start   func(ctx context.Context) (func(context.Context) error, error)
	abort   func(ctx context.Context) error
}

func (t *brokenTxn) Store(ctx context.Context, oid storage.OID, serial storage.TID, data []byte) error {
	if t.store != nil {
		return t.store(ctx, oid, serial, data)
	}
	return t.fullTxn.Store(ctx, oid, serial, data)
}

func (t *brokenTxn) CheckCurrent(ctx context.Context, oid storage.OID, serial storage.TID) error {
	if t.check != nil {
		return t.check(ctx, oid, serial)
	}
	return t.fullTxn.CheckCurrent(ctx, oid, serial)
}

func (t *brokenTxn) Restore(ctx context.Context, rec storage.Record) error {
	if t.restore != nil {
		return t.restore(ctx, rec)
	}
	return t.fullTxn.Restore(ctx, rec)
}

func (t *brokenTxn) Vote(ctx context.Context) (storage.Vote, error) {
	vote := t.fullTxn.Vote
	if t.vote != nil {
		vote = t.vote
	}
	var err error
	t.voted, err = vote(ctx)
	return t.voted, err
}

func (t *brokenTxn) Finish(ctx context.Context) (storage.TID, error) {
	if t.finish != nil {
		return t.finish(ctx)
	}
	return t.fullTxn.Finish(ctx)
}

func (t *brokenTxn) StartFinish(ctx context.Context) (func(context.Context) error, error) {
	if t.start != nil {
		return t.start(ctx)
	}
	return t.fullTxn.StartFinish(ctx)
}

func (t *brokenTxn) Abort(ctx context.Context) error {
	if t.abort != nil {
		return t.abort(ctx)
	}
	return t.fullTxn.Abort(ctx)
}

// brokenFixture opens storages with a defect. Only the cases about reopening need them to survive a
// Close.
func brokenFixture(defect func() *broken, timeout time.Duration) storagetest.Fixture {
	wrap := func(s *memstorage.Storage) *broken {
		b := defect()
		b.Storage = s
		b.early = map[storage.OID][]byte{}
		return b
	}
	another := func(s storage.Storage) *broken { return wrap(s.(*broken).Another("again")) }
	return storagetest.Fixture{
		Open: func(testing.TB) storage.Storage { return wrap(memstorage.New("broken")) },
		Reopen: func(t testing.TB, s storage.Storage) storage.Storage {
			if err := s.Close(); err != nil {
				t.Errorf("close: %v", err)
			}
			return another(s)
		},
		Second:       func(_ testing.TB, s storage.Storage) storage.Storage { return another(s) },
		Capabilities: storagetest.All,
		Timeout:      timeout,
	}
}
