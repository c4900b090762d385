package zeoclient

import (
	"context"
	"iter"

	"github.com/zeoraid/raidstorage/internal/inspect/txnsearch"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
)

// SearchLog yields the transactions that match f. A server of this module searches its own log and
// sends only the matches; the log of any other is read with [Storage.Iterate]. The types of the
// method are internal: it serves "zeoraid log" and the gateways.
func (s *Storage) SearchLog(ctx context.Context, f txnsearch.Filter) iter.Seq2[txnsearch.Batch, error] {
	return func(yield func(txnsearch.Batch, error) bool) {
		leave, c, err := s.enter(ctx)
		if err != nil {
			yield(txnsearch.Batch{}, err)
			return
		}
		leave()
		if !c.info.search || f.Since > f.Until || len(f.User)+len(f.Grep) > zeowire.MaxSearchText {
			txnsearch.Scan(ctx, s, f)(yield)
		} else if err := s.searchAtServer(ctx, c, f, yield); err != nil {
			yield(txnsearch.Batch{}, err)
		}
	}
}

func (s *Storage) searchAtServer(ctx context.Context, c *conn, f txnsearch.Filter, yield func(txnsearch.Batch, error) bool) error {
	it, start := &iteration{s: s, c: c}, newStart(c, zeowire.SearchStart)
	defer it.freeLater(start) // the server ignores the id of an iterator that has ended
	it.enqueue(start.call, zeowire.TID(f.Since), zeowire.TID(f.Until), zeowire.Bytes([]byte(f.User)), zeowire.Bytes([]byte(f.Grep)))
	if err := it.flush(ctx); err != nil {
		return err
	}
	if err := it.await(ctx, start.call); err != nil {
		return err
	}
	for {
		b, err := s.nextBatch(ctx, c, start.value)
		if err != nil || b == nil || !yield(*b, nil) {
			return err
		}
	}
}

// nextBatch returns the next batch of a search, or nil at the end.
func (s *Storage) nextBatch(ctx context.Context, c *conn, id int64) (*txnsearch.Batch, error) {
	if err := s.begin(ctx); err != nil {
		return nil, err
	}
	defer s.calls.Done()
	next := newFuture(c, zeowire.IteratorNext, decodeBatch)
	err := c.start(ctx, next.call, zeowire.Int(id))
	if err == nil {
		err = c.waitLong(ctx, next.call) // the server may be counting the records of a huge transaction
	}
	if err != nil {
		return nil, c.mapError(zeowire.IteratorNext, err)
	}
	return next.value, nil
}

func decodeBatch(v zeowire.Value) (*txnsearch.Batch, error) {
	if v.IsNone() {
		return nil, nil
	}
	pair, _ := v.Items()
	if len(pair) != 2 {
		return nil, violation("expected the result of a search")
	}
	through, isTID := pair[0].TID()
	matches, isList := pair[1].Items()
	if !isTID || !isList {
		return nil, violation("result of a search has fields of the wrong type")
	}
	b := &txnsearch.Batch{Through: through, Entries: make([]txnsearch.Entry, len(matches))}
	for i, match := range matches {
		items, _ := match.Items()
		if len(items) != 5 {
			return nil, violation("expected a transaction")
		}
		tid, isTID := items[0].TID()
		user, isUser := bytesOrText(items[1])
		description, isDescription := bytesOrText(items[2])
		packed, isBool := items[3].Bool()
		records, isInt := items[4].Int()
		if !isTID || !isUser || !isDescription || !isBool || !isInt {
			return nil, violation("transaction has fields of the wrong type")
		}
		b.Entries[i] = txnsearch.Entry{
			TID:         tid,
			User:        string(user),
			Description: string(description),
			Packed:      packed,
			Records:     int(records),
		}
	}
	return b, nil
}
