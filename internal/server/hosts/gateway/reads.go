package gateway

import (
	"context"
	"io"
	"iter"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/inspect/txnsearch"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// maxAttempts limits how many links one call may outlive, in case the call itself breaks them.
const maxAttempts = 8

// channel selects the connection of a link. Slow calls have their own, so that they do not delay
// loads and invalidations.
type channel bool

const feedChannel, bulkChannel channel = false, true

// atLeader calls f with the leader's storage, and again with the next leader's if that one is lost.
func atLeader[T any](ctx context.Context, s *servedStorage, ch channel, f func(storage.Storage) (T, error)) (result T, err error) {
	for attempt := 1; ; attempt++ {
		v, waitErr := s.awaitLeader(ctx)
		if waitErr != nil {
			return result, waitErr
		}
		leader := v.storage
		err = nil
		if v.link != nil && ch == bulkChannel {
			leader, err = v.link.awaitBulk(ctx)
		}
		if err == nil {
			result, err = f(leader)
		}
		if !v.direct() {
			s.leaderReads.Add(1)
		}
		if err == nil || ctx.Err() != nil || !v.lost() || attempt == maxAttempts {
			return result, err
		}
	}
}

// lost reports whether the source has ended, which explains any error from it.
func (from *source) lost() bool {
	if from.link != nil {
		from.link.checkConnections()
	}
	return !from.usable()
}

// LoadBefore implements [storage.Storage].
func (s *servedStorage) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	if v := s.view.Load(); v.loadsLocally(before) {
		rev, err := v.local.loadBefore(v.forLocalRead(ctx), oid, min(before, v.last+1)) // rule W1
		if err == nil && v.localValid() {                                               // rules R2, W3
			if rev.Next > v.last {
				rev.Next = 0
			}
			s.localLoads.Add(1)
			return rev, nil
		}
		if errtype.Is[*loadhint.LargeRecordError](err) { // the leader would ignore the hint
			return storage.Revision{}, err
		}
	}
	if v := s.view.Load(); (v.local != nil || !v.usable()) && loadhint.IsOptional(ctx) {
		return storage.Revision{}, loadhint.ErrWouldWait
	}
	// The reply follows the invalidations that it reflects on the feed, so it needs no clipping.
	return atLeader(ctx, s, feedChannel, func(leader storage.Storage) (storage.Revision, error) {
		if s.view.Load().link != nil {
			s.forwardedLoads.Add(1)
		}
		return leader.LoadBefore(ctx, oid, before)
	})
}

// Loads returns the counters for [zeoserver.StandbyStatus].
func (s *servedStorage) Loads() (local, forwarded int64) {
	return s.localLoads.Load(), s.forwardedLoads.Load()
}

// loadsLocally reports whether the local backend has the snapshot. A caller that names a later one
// than was relayed has learned of it elsewhere, and must not get an older state.
func (v *view) loadsLocally(before storage.TID) bool {
	return v.local != nil && !v.local.disk.hung() && (before <= v.last+1 || before >= storage.MaxTID)
}

// forLocalRead returns the context of a read from the local backend. Without a leader, damaged data must wait
// for the next one: while that starts, it has not opened the other copies, and the data would pass for lost.
func (v *view) forLocalRead(ctx context.Context) context.Context {
	if v.usable() {
		return ctx
	}
	return heal.WithMode(ctx, heal.Strict)
}

// StartLoad implements [storage.LoadStarter].
func (s *servedStorage) StartLoad(oid storage.OID, before storage.TID, to storage.LoadAnswer) (storage.LoadSender, bool) {
	v := s.view.Load()
	if v.starter == nil || !v.usable() || v.loadsLocally(before) { // an ended source may lack what was relayed since
		return nil, false
	}
	return v.starter.StartLoad(oid, before, &startedLoad{s, v.source, oid, before, to})
}

// startedLoad repeats an asynchronous load if its leader is lost.
type startedLoad struct {
	s      *servedStorage
	from   *source
	oid    storage.OID
	before storage.TID
	to     storage.LoadAnswer
}

func (l *startedLoad) Loaded(rev storage.Revision, err error) {
	if !l.from.direct() {
		l.s.leaderReads.Add(1)
	}
	if l.from.link != nil {
		l.s.forwardedLoads.Add(1)
	}
	if v := l.s.service; err != nil && l.from.lost() && v.spawn(func() {
		l.to.Loaded(l.s.LoadBefore(v.ctx, l.oid, l.before))
		l.to.Flush()
	}) {
		return
	}
	l.to.Loaded(rev, err)
}

func (l *startedLoad) Flush() { l.to.Flush() }

// OpenBlob implements [storage.BlobLoader].
func (s *servedStorage) OpenBlob(ctx context.Context, oid storage.OID, serial storage.TID) (io.ReadCloser, error) {
	open := func(from storage.Storage) (io.ReadCloser, error) {
		return storage.Forwarder{Inner: from}.OpenBlob(ctx, oid, serial)
	}
	v := s.view.Load()
	reopen := func() (io.ReadCloser, error) { return atLeader(ctx, s, bulkChannel, open) }
	if v.local != nil && serial <= v.last {
		if blob, err := v.local.openBlob(v.forLocalRead(ctx), oid, serial); err == nil && v.localValid() {
			return &resumedBlob{ReadCloser: blob, reopen: reopen}, nil
		} else if err == nil {
			_ = blob.Close()
		}
	}
	blob, err := reopen()
	if err != nil {
		return nil, err
	}
	return &resumedBlob{ReadCloser: blob, reopen: reopen}, nil
}

// resumedBlob continues at the leader, once, after a read error.
type resumedBlob struct {
	io.ReadCloser
	reopen func() (io.ReadCloser, error) // nil after use
	offset int64
}

// DownloadedSize serves [readers.DownloadedSize].
func (b *resumedBlob) DownloadedSize() int64 { return readers.DownloadedSize(b.ReadCloser) }

func (b *resumedBlob) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	b.offset += int64(n)
	if err == nil || err == io.EOF || b.reopen == nil {
		return n, err
	}
	other, reopenErr := b.reopen()
	b.reopen = nil
	if reopenErr != nil {
		return n, err
	}
	if _, skipErr := io.CopyN(io.Discard, other, b.offset); skipErr != nil {
		_ = other.Close()
		return n, err
	}
	_ = b.ReadCloser.Close() // it has failed already
	b.ReadCloser = other
	return n, nil
}

// Iterate implements [storage.Storage]. It reads at the leader, because a step of a local iterator
// that hangs could not be abandoned safely. After a failure it continues at the next leader.
func (s *servedStorage) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		next := from
		if v := s.view.Load(); !v.direct() {
			through = min(through, v.last) // rule W1
		}
		_, err := atLeader(ctx, s, bulkChannel, func(leader storage.Storage) (none struct{}, err error) {
			for txn, err := range leader.Iterate(ctx, next, through) {
				if err != nil {
					return none, err
				}
				resumed := *txn
				resumed.Records = s.records(ctx, txn)
				next = txn.TID + 1
				if !yield(&resumed, nil) {
					break
				}
			}
			return none, nil
		})
		if err != nil {
			yield(nil, err)
		}
	}
}

// SearchLog implements [txnsearch.Searcher].
func (s *servedStorage) SearchLog(ctx context.Context, f txnsearch.Filter) iter.Seq2[txnsearch.Batch, error] {
	return func(yield func(txnsearch.Batch, error) bool) {
		rest := f
		if v := s.view.Load(); !v.direct() {
			rest.Until = min(rest.Until, v.last) // rule W1
		}
		_, err := atLeader(ctx, s, bulkChannel, func(leader storage.Storage) (none struct{}, err error) {
			for batch, err := range txnsearch.Search(ctx, leader, rest) {
				if err != nil || !yield(batch, nil) {
					return none, err
				}
				rest.Since = batch.Through + 1
			}
			return none, nil
		})
		if err != nil {
			yield(txnsearch.Batch{}, err)
		}
	}
}

// records yields the records of txn. After a failure it reads the rest again, unless a pack has
// meanwhile removed some of them.
func (s *servedStorage) records(ctx context.Context, txn *storage.Transaction) iter.Seq2[storage.Record, error] {
	return func(yield func(storage.Record, error) bool) {
		var done []compare.RecordKey
		pass := func(txn *storage.Transaction) error {
			for record, err := range compare.RestOfRecords(txn.Records, done) {
				if err != nil {
					return err
				}
				done = append(done, compare.KeyOf(record))
				if !yield(record, nil) {
					break
				}
			}
			return nil
		}
		failure := pass(txn)
		if failure == nil {
			return
		}
		_, err := atLeader(ctx, s, bulkChannel, func(leader storage.Storage) (none struct{}, err error) {
			for again, err := range leader.Iterate(ctx, txn.TID, txn.TID) {
				if err != nil {
					return none, err
				}
				if again.Status != storage.StatusPacked || len(done) == 0 && txn.Status == again.Status {
					return none, pass(again)
				}
			}
			return none, failure
		})
		if err != nil {
			yield(storage.Record{}, err)
		}
	}
}

// CurrentRecords implements [storage.RecordIterator].
func (s *servedStorage) CurrentRecords(ctx context.Context, from storage.OID) iter.Seq2[storage.Record, error] {
	return func(yield func(storage.Record, error) bool) {
		next := from
		_, err := atLeader(ctx, s, bulkChannel, func(leader storage.Storage) (none struct{}, err error) {
			for record, err := range (storage.Forwarder{Inner: leader}).CurrentRecords(ctx, next) {
				if err != nil || !yield(record, nil) {
					return none, err
				}
				next = record.OID + 1
			}
			return none, nil
		})
		if err != nil {
			yield(storage.Record{}, err)
		}
	}
}

// History implements [storage.Historian].
func (s *servedStorage) History(ctx context.Context, oid storage.OID, limit int) ([]storage.TxnInfo, error) {
	return atLeader(ctx, s, bulkChannel, func(leader storage.Storage) ([]storage.TxnInfo, error) {
		return storage.Forwarder{Inner: leader}.History(ctx, oid, limit)
	})
}

// UndoLog implements [storage.Undoer].
func (s *servedStorage) UndoLog(ctx context.Context, skip, limit int, match func(storage.TxnInfo) bool) ([]storage.TxnInfo, error) {
	return atLeader(ctx, s, bulkChannel, func(leader storage.Storage) ([]storage.TxnInfo, error) {
		return storage.Forwarder{Inner: leader}.UndoLog(ctx, skip, limit, match)
	})
}

// NewOIDs implements [storage.Storage]. Every leader allocates above its predecessors (rule H15), so
// the oids stay valid after a failover.
func (s *servedStorage) NewOIDs(ctx context.Context, n int) ([]storage.OID, error) {
	return atLeader(ctx, s, feedChannel, func(leader storage.Storage) ([]storage.OID, error) { return leader.NewOIDs(ctx, n) })
}

// Size implements [storage.Sizer].
func (s *servedStorage) Size(ctx context.Context) (objects, bytes int64, err error) {
	size, err := atLeader(ctx, s, feedChannel, func(leader storage.Storage) (size [2]int64, err error) {
		size[0], size[1], err = storage.Forwarder{Inner: leader}.Size(ctx)
		return size, err
	})
	return size[0], size[1], err
}

// Pack implements [storage.Packer]. A pack that loses its leader is not repeated, because the next
// leader may be completing it.
func (s *servedStorage) Pack(ctx context.Context, opts storage.PackOptions) error {
	v, err := s.awaitLeader(ctx)
	if err != nil {
		return err
	}
	l := v.link
	if l == nil {
		return storage.Forwarder{Inner: v.storage}.Pack(ctx, opts)
	}
	return l.asCaller(ctx, func(c *connection) error {
		defer l.feed.Packed() // the reply may overtake the feed's report of the pack
		return c.Pack(ctx, opts)
	})
}

// ForwardPack implements [gatewayproto.Gateway].
func (s *servedStorage) ForwardPack(ctx context.Context, seconds float64) (forwarded bool, err error) {
	v, err := s.awaitLeader(ctx)
	if err != nil || v.link == nil {
		return false, err
	}
	return true, v.link.asCaller(ctx, func(c *connection) error {
		return c.conn.Call(ctx, zeowire.Pack, nil, zeowire.Float(seconds), zeowire.Bool(false))
	})
}

// asCaller calls f with a new connection, whose calls the leader attributes to the caller of ctx.
func (l *link) asCaller(ctx context.Context, f func(*connection) error) error {
	c, err := l.join(ctx, l.s.service.joining) // an origin applies to a whole connection
	if err != nil {
		return err
	}
	defer l.discard(c, storage.ErrClosed)
	caller := gatewayproto.CallerOf(ctx)
	origin := gatewayproto.Encode(gatewayproto.Origin{Client: caller.From, Caller: caller})
	if err := c.conn.Call(ctx, gatewayproto.MethodOrigin, nil, origin); err != nil {
		return err
	}
	return f(c)
}
