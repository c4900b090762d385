package zeoclient

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/seal"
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

// The extension is a pickled dict in a storage and a dict on the wire. An empty dict
// and none cannot be told apart there: none is handed out for both. What is handed out
// is pickled as zeowire.AppendPickle does, protocol 3 without a memo.

// wireExtension returns the dict of a pickled extension, or the pickle itself if it has
// values that we do not know. *storage.InvalidError if it is
// something else than a dict.
func wireExtension(pickled []byte) (zeowire.Value, error) {
	if len(pickled) == 0 {
		return zeowire.Dict(), nil
	}
	v, err := (&zeowire.Decoder{Encoding: zeowire.Pickle}).Value(pickled)
	if err != nil {
		return zeowire.Bytes(pickled), nil
	}
	if v.Kind() != zeowire.KindDict {
		return v, &storage.InvalidError{Op: "begin", Reason: "extension is not a dict"}
	}
	return v.Clone(), nil
}

// storedExtension pickles a dict that a server sent.
func storedExtension(v zeowire.Value) ([]byte, error) {
	if v.IsNone() {
		return nil, nil
	}
	if pickled, ok := v.Bytes(); ok {
		return append([]byte{}, seal.Strip(pickled)...), nil
	}
	pairs, ok := v.Pairs()
	if !ok {
		return nil, violation("extension is not a dict")
	}
	whole, _ := v.Get(zeowire.WholeExtension) // of our server, whose Python clients cannot read some values, or as we have sent it
	if pickled, ok := whole.Bytes(); ok {
		return append([]byte{}, seal.Strip(pickled)...), nil // released servers hand it out as it is in the file
	}
	if len(pairs) == 0 {
		return nil, nil
	}
	pickled, err := zeowire.AppendPickle(nil, v)
	if err != nil {
		return nil, violation("extension cannot be pickled")
	}
	return pickled, nil
}

// bytesOrText returns what may be bytes or a str, as a copy.
func bytesOrText(v zeowire.Value) ([]byte, bool) {
	if s, ok := v.Text(); ok {
		return []byte(s), true
	}
	b, ok := v.Bytes()
	return append([]byte{}, b...), ok || v.IsNone()
}

// decodeTxnInfo makes a TxnInfo of an entry of undoLog or history. What it has besides the
// known keys is the extension. tid says where the tid is. In an undo log of Python's file storage an
// extension may have taken the place of a known key: what is no such value then is left out.
func decodeTxnInfo(v zeowire.Value, tidKey string, tid func(zeowire.Value) (storage.TID, bool)) (storage.TxnInfo, error) {
	var t storage.TxnInfo
	pairs, ok := v.Pairs()
	if !ok {
		return t, violation("entry is not a dict")
	}
	var rest []zeowire.Pair
	found := false
	for i := 0; i < len(pairs); i += 2 {
		key, value := pairs[i], pairs[i+1]
		name, _ := key.Text()
		switch name {
		case tidKey:
			t.TID, found = tid(value)
		case "user_name":
			t.User, _ = bytesOrText(value)
		case "description":
			t.Description, _ = bytesOrText(value)
		case "size":
			t.Size, _ = value.Int()
		case "time":
		default:
			rest = append(rest, zeowire.Pair{Key: key, Value: value})
		}
	}
	if !found {
		return t, violation("entry has no tid")
	}
	t.Status = storage.StatusNormal
	var err error
	t.Extension, err = storedExtension(zeowire.Dict(rest...))
	return t, err
}
