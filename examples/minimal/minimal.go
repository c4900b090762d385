// Package minimal is the smallest useful backend: it implements [storage.Storage] and
// [storage.Txn], and no optional interface. It keeps its log in a slice and searches it linearly.
// A real backend would keep an index, and would make each transaction durable in Finish.
//
// A backend that is to be mirrored should also implement these interfaces:
//
//   - [storage.RecordIterator]. Otherwise a verification does not compare its current objects, and it cannot
//     rejoin after a move or a full comparison.
//   - [storage.Truncater]. Otherwise it must be emptied by hand if it holds a commit that the mirror has rolled
//     back. A backend that returns a [*storage.CorruptError] must be emptied in any case.
//   - [storage.Checker]. Otherwise an idle mirror may not notice a lost disk.
//
// During an outage of a backend that lacks blobs, undo or packs, a mirror still refuses them. It accepts them once
// that backend is disabled, or after a restart without it. After a blob or a pack, the backend cannot rejoin.
package minimal

import (
	"context"
	"iter"
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/storage"
)

// Storage is an in-memory transaction log. It is safe for concurrent use.
type Storage struct {
	name string
	// commit is the commit lock, held from Vote to Finish or Abort. It is a channel, so that
	// waiting for it is fair and can be canceled.
	commit chan struct{}
	closed chan struct{}

	mu      sync.Mutex // guards the fields below
	log     []*txn     // finished transactions in tid order; only appended to
	lastOID storage.OID
}

// New returns an empty storage.
func New(name string) *Storage {
	return &Storage{name: name, commit: make(chan struct{}, 1), closed: make(chan struct{})}
}

// Name implements [storage.Storage].
func (s *Storage) Name() string { return s.name }

// check returns an error if the storage is closed or ctx is done.
func (s *Storage) check(ctx context.Context) error {
	select {
	case <-s.closed:
		return storage.ErrClosed
	default:
		return ctx.Err()
	}
}

// snapshot returns the transactions that have finished so far.
func (s *Storage) snapshot() []*txn {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.log
}

// find returns the last record of oid that is earlier than before, and the tid of the next one.
// Both tids are 0 if there is no such record.
func (s *Storage) find(oid storage.OID, before storage.TID) (found storage.Record, next storage.TID) {
	for _, t := range slices.Backward(s.snapshot()) {
		for _, r := range t.records {
			if r.OID != oid {
				continue
			}
			if r.TID < before {
				return r, next
			}
			next = r.TID
		}
	}
	return storage.Record{}, next
}

// LoadBefore implements [storage.Storage].
func (s *Storage) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	if err := s.check(ctx); err != nil {
		return storage.Revision{}, err
	}
	r, next := s.find(oid, before)
	if r.Data == nil {
		return storage.Revision{}, &storage.NotFoundError{OID: oid, Later: r.TID == 0 && next != 0}
	}
	return storage.Revision{Data: r.Data, Serial: r.TID, Next: next}, nil
}

// LastTID implements [storage.Storage].
func (s *Storage) LastTID(ctx context.Context) (storage.TID, error) {
	log := s.snapshot()
	if err := s.check(ctx); err != nil || len(log) == 0 {
		return 0, err
	}
	return log[len(log)-1].meta.TID, nil
}

// NewOIDs implements [storage.Storage].
func (s *Storage) NewOIDs(ctx context.Context, n int) ([]storage.OID, error) {
	if err := s.check(ctx); err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if n < 1 || storage.OID(n) > storage.MaxGivenOID-s.lastOID {
		return nil, &storage.InvalidError{Op: "new oids", Reason: "count is out of range"}
	}
	oids := make([]storage.OID, n)
	for i := range oids {
		s.lastOID++
		oids[i] = s.lastOID
	}
	return oids, nil
}

// Iterate implements [storage.Storage].
func (s *Storage) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		for _, t := range s.snapshot() {
			if s.check(ctx) != nil {
				break
			}
			if from <= t.meta.TID && t.meta.TID <= through && !yield(t.export(), nil) {
				return
			}
		}
		if err := s.check(ctx); err != nil {
			yield(nil, err)
		}
	}
}

// Begin implements [storage.Storage].
func (s *Storage) Begin(ctx context.Context, meta storage.Meta) (storage.Txn, error) {
	if err := s.check(ctx); err != nil {
		return nil, err
	}
	if err := storage.CheckGivenTID(meta.TID); err != nil {
		return nil, err
	}
	if max(len(meta.User), len(meta.Description), len(meta.Extension)) > storage.MaxMetaBytes {
		return nil, &storage.InvalidError{Op: "begin", Reason: "metadata is too long"}
	}
	switch meta.Status {
	case 0:
		meta.Status = storage.StatusNormal
	case storage.StatusNormal, storage.StatusPacked:
	default:
		return nil, &storage.InvalidError{Op: "begin", Reason: "unknown status"}
	}
	return &txn{s: s, state: open, meta: storage.Meta{
		TID: meta.TID, Status: meta.Status, // the other flags are not stored in the log
		User: slices.Clone(meta.User), Description: slices.Clone(meta.Description), Extension: slices.Clone(meta.Extension),
	}}, nil
}

// Close implements [storage.Storage].
func (s *Storage) Close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.check(context.Background()) == nil {
		close(s.closed)
	}
	return nil
}

// The states of a transaction, as named in a [storage.TxnStateError].
const (
	open  = "not voted"
	voted = "voted"
	ended = "ended"
)

// txn is a transaction, and after Finish an entry of the log.
type txn struct {
	s       *Storage
	state   string
	meta    storage.Meta
	checks  []func() error // run by Vote, under the commit lock
	records []storage.Record
}

func (t *txn) export() *storage.Transaction {
	return &storage.Transaction{Meta: t.meta, Records: func(yield func(storage.Record, error) bool) {
		for _, r := range t.records {
			if !yield(r, nil) {
				return
			}
		}
	}}
}

// expect returns an error unless the transaction is in the given state and can continue.
func (t *txn) expect(ctx context.Context, op, state string) error {
	if t.state != state {
		return &storage.TxnStateError{Op: op, State: t.state}
	}
	return t.s.check(ctx)
}

// put stages r in place of an earlier change of the same object.
func (t *txn) put(r storage.Record) {
	t.records = slices.DeleteFunc(t.records, func(old storage.Record) bool { return old.OID == r.OID })
	t.records = append(t.records, r)
}

// atVote makes Vote call check with the current record of oid, whose TID is 0 if there is none.
func (t *txn) atVote(oid storage.OID, check func(current storage.Record) error) {
	t.checks = append(t.checks, func() error {
		current, _ := t.s.find(oid, storage.MaxTID)
		return check(current)
	})
}

// Store implements [storage.Txn].
func (t *txn) Store(ctx context.Context, oid storage.OID, serial storage.TID, data []byte) error {
	if err := t.expect(ctx, "store", open); err != nil {
		return err
	}
	if len(data) == 0 {
		return &storage.InvalidError{Op: "store", Reason: "no data"}
	}
	if err := storage.CheckStoredOID(oid, serial); err != nil {
		return err
	}
	t.put(storage.Record{OID: oid, Data: data})
	t.atVote(oid, func(current storage.Record) error {
		if current.TID != 0 && current.TID != serial {
			return &storage.ConflictError{OID: oid, Committed: current.TID, Read: serial}
		}
		return nil
	})
	return nil
}

// Delete implements [storage.Txn].
func (t *txn) Delete(ctx context.Context, oid storage.OID, serial storage.TID) error {
	if err := t.expect(ctx, "delete", open); err != nil {
		return err
	}
	t.put(storage.Record{OID: oid})
	t.atVote(oid, func(current storage.Record) error {
		switch {
		case current.TID == 0:
			return &storage.NotFoundError{OID: oid}
		case current.TID != serial:
			return &storage.ConflictError{OID: oid, Committed: current.TID, Read: serial}
		}
		return nil
	})
	return nil
}

// CheckCurrent implements [storage.Txn].
func (t *txn) CheckCurrent(ctx context.Context, oid storage.OID, serial storage.TID) error {
	if err := t.expect(ctx, "check current", open); err != nil {
		return err
	}
	t.atVote(oid, func(current storage.Record) error {
		switch {
		case current.Data == nil:
			return &storage.NotFoundError{OID: oid}
		case current.TID != serial:
			return &storage.ReadConflictError{OID: oid, Committed: current.TID, Read: serial}
		}
		return nil
	})
	return nil
}

// Restore implements [storage.Txn].
func (t *txn) Restore(ctx context.Context, r storage.Record) error {
	if err := t.expect(ctx, "restore", open); err != nil {
		return err
	}
	if r.TID == 0 || r.TID != t.meta.TID {
		return &storage.InvalidError{Op: "restore", Reason: "record tid does not match the transaction tid"}
	}
	if r.OpenBlob != nil {
		return &storage.UnsupportedError{Storage: t.s.name, Capability: "BlobLoader"}
	}
	if r.DataTID != 0 {
		earlier, _ := t.s.find(r.OID, r.DataTID+1)
		if earlier.TID != r.DataTID || !slices.Equal(earlier.Data, r.Data) {
			r.DataTID = 0
		}
	}
	t.put(r)
	return nil
}

// Vote implements [storage.Txn].
func (t *txn) Vote(ctx context.Context) (vote storage.Vote, err error) {
	if t.state != open {
		return vote, &storage.TxnStateError{Op: "vote", State: t.state}
	}
	defer func() {
		if err != nil {
			t.end()
		}
	}()
	select {
	case t.s.commit <- struct{}{}:
		t.state = voted
	case <-ctx.Done():
		return vote, ctx.Err()
	case <-t.s.closed:
		return vote, storage.ErrClosed
	}
	last, err := t.s.LastTID(ctx)
	if err != nil {
		return vote, err
	}
	if t.meta.TID == 0 {
		t.meta.TID = storage.NextTID(time.Now(), last)
	} else if t.meta.TID <= last {
		return vote, &storage.TIDOrderError{TID: t.meta.TID, Last: last}
	}
	for _, check := range t.checks {
		if err := check(); err != nil {
			return vote, err
		}
	}
	return storage.Vote{Last: last, TID: t.meta.TID}, nil
}

// Finish implements [storage.Txn].
func (t *txn) Finish(ctx context.Context) (storage.TID, error) {
	if t.state != voted {
		return 0, &storage.TxnStateError{Op: "finish", State: t.state}
	}
	defer t.end()
	s := t.s
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.check(ctx); err != nil {
		return 0, err
	}
	for i, r := range t.records {
		t.records[i].TID = t.meta.TID
		if r.OID <= storage.MaxGivenOID {
			s.lastOID = max(s.lastOID, r.OID)
		}
	}
	s.log = append(s.log, t)
	return t.meta.TID, nil
}

// Abort implements [storage.Txn].
func (t *txn) Abort(context.Context) error {
	t.end()
	return nil
}

// end ends the transaction, and releases the commit lock if the transaction holds it.
func (t *txn) end() {
	if t.state == voted {
		<-t.s.commit
	}
	t.state, t.checks = ended, nil
}
