package zeoclient

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// Where not all entries of the undo log may match, they are asked for in batches, from undoBatch on. A
// server goes through its log from the end for each: so each is twice as long as the one before.
const (
	undoBatch    = 200
	maxUndoBatch = 20_000
)

// UndoLog implements [storage.Undoer].
func (s *Storage) UndoLog(ctx context.Context, skip, limit int, match func(storage.TxnInfo) bool) ([]storage.TxnInfo, error) {
	leave, c, err := s.enter(ctx)
	if err != nil {
		return nil, err
	}
	defer leave()
	if skip < 0 || limit < 0 {
		return nil, &storage.InvalidError{Op: "undo log", Reason: "skip and limit must not be negative"}
	}
	if limit == 0 {
		return nil, nil
	}
	if match == nil {
		return c.undoLog(ctx, skip, limit)
	}
	var found []storage.TxnInfo
	for first, size := 0, undoBatch; ; first, size = first+size, min(2*size, maxUndoBatch) {
		batch, err := c.undoLog(ctx, first, size)
		if err != nil {
			return nil, err
		}
		for _, t := range batch {
			if !match(t) {
				continue
			}
			if skip > 0 {
				skip--
				continue
			}
			if found = append(found, t); len(found) == limit {
				return found, nil
			}
		}
		if len(batch) < size {
			return found, nil
		}
	}
}

func (c *conn) undoLog(ctx context.Context, first, limit int) ([]storage.TxnInfo, error) {
	infos, err := request(ctx, c, zeowire.UndoLog, func(v zeowire.Value) ([]storage.TxnInfo, error) {
		return decodeTxnInfos(v, "id", decodeUndoID)
	}, zeowire.Int(int64(first)), zeowire.Int(int64(-limit)))
	if e, ok := asException(err, zeowire.ClassUndo); ok { // as Python's does during a pack
		return nil, &storage.UndoError{Reason: e.State().String()}
	}
	if err != nil {
		return nil, c.mapError(zeowire.UndoLog, err)
	}
	return infos[:min(len(infos), limit)], nil
}

// decodeTxnInfos reads the reply to undoLog or history.
func decodeTxnInfos(v zeowire.Value, tidKey string, tid func(zeowire.Value) (storage.TID, bool)) ([]storage.TxnInfo, error) {
	items, ok := v.Items()
	if !ok {
		return nil, violation("expected a list")
	}
	infos := make([]storage.TxnInfo, len(items))
	for i, item := range items {
		var err error
		if infos[i], err = decodeTxnInfo(item, tidKey, tid); err != nil {
			return nil, err
		}
	}
	return infos, nil
}

// decodeUndoID reads the base64 of a tid, which may have a line end. It is 0 where an extension has taken its
// place: nobody can undo that one.
func decodeUndoID(v zeowire.Value) (storage.TID, bool) {
	id, _ := bytesOrText(v)
	tid, _ := zeowire.ParseUndoID(id)
	return tid, true
}

// History implements [storage.Historian].
func (s *Storage) History(ctx context.Context, oid storage.OID, limit int) ([]storage.TxnInfo, error) {
	leave, c, err := s.enter(ctx)
	if err != nil {
		return nil, err
	}
	defer leave()
	return c.history(ctx, oid, limit)
}

func (c *conn) history(ctx context.Context, oid storage.OID, limit int) ([]storage.TxnInfo, error) {
	limit = max(limit, 0)
	infos, err := request(ctx, c, zeowire.History, func(v zeowire.Value) ([]storage.TxnInfo, error) {
		return decodeTxnInfos(v, "tid", zeowire.Value.TID)
	}, zeowire.OID(oid), zeowire.Int(int64(limit)))
	if isNotFound(err) {
		return nil, &storage.NotFoundError{OID: oid}
	}
	if err != nil {
		return nil, c.mapError(zeowire.History, err)
	}
	return infos[:min(len(infos), limit)], nil
}
