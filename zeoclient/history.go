package zeoclient

import (
	"context"
	"math"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/internal/call/argcheck"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// A filtered undo log is fetched in batches. The server scans from the end of its log for every
// batch, so the size doubles from undoBatch to maxUndoBatch.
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
	var reached storage.TID // the last entry that was examined
	for first, size := 0, undoBatch; ; size = min(2*size, maxUndoBatch) {
		batch, err := c.undoLog(ctx, first, size)
		if err != nil {
			return nil, err
		}
		// Commits move that entry down the log, even beyond this batch. Tids can step back, so their order is no help.
		repeated := 1 + slices.IndexFunc(batch, func(t storage.TxnInfo) bool { return reached != 0 && t.TID == reached })
		if reached != 0 && repeated == 0 {
			repeated = len(batch)
		}
		for _, t := range batch[repeated:] {
			reached = t.TID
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
		first += size
		if reached != 0 {
			first-- // so that the entry is found again
		}
	}
}

func (c *conn) undoLog(ctx context.Context, first, limit int) ([]storage.TxnInfo, error) {
	method := zeowire.UndoLog
	if c.info.exactUndoLog {
		method = zeowire.ExactUndoLog
	}
	infos, err := request(ctx, c, method, func(v zeowire.Value) ([]storage.TxnInfo, error) {
		return c.decodeTxnInfos(v, "id", decodeUndoID)
	}, zeowire.Int(int64(first)), zeowire.Int(int64(-limit)))
	if e, ok := asException(err, zeowire.ClassUndo); ok { // the Python server raises this during a pack
		return nil, &storage.UndoError{Reason: e.State().String()}
	}
	if err != nil {
		return nil, c.listError(zeowire.UndoLog, err)
	}
	return infos[:min(len(infos), limit)], nil
}

// listError converts an error of undoLog or history. A list that is too long for package zeoserver is the
// caller's error, for which a mirror must not drop the backend.
func (c *conn) listError(method string, err error) error {
	if e, ok := asException(err, zeowire.ClassValueError); ok && !c.info.python && c.tap == nil {
		return &storage.InvalidError{Op: method, Reason: e.State().String()}
	}
	return c.mapError(method, err)
}

// decodeTxnInfos decodes the reply to undoLog or history.
func (c *conn) decodeTxnInfos(v zeowire.Value, tidKey string, tid func(zeowire.Value) (storage.TID, bool)) ([]storage.TxnInfo, error) {
	items, ok := v.Items()
	if !ok {
		return nil, violation("expected a list")
	}
	infos := make([]storage.TxnInfo, len(items))
	for i, item := range items {
		var err error
		if infos[i], err = c.decodeTxnInfo(item, tidKey, tid); err != nil {
			return nil, err
		}
	}
	return infos, nil
}

// decodeUndoID decodes the id of an undo log entry. It returns 0 if an extension has overwritten
// the id, in which case the transaction cannot be undone.
func decodeUndoID(v zeowire.Value) (storage.TID, bool) {
	id, _ := bytesOrText(v)
	tid, _ := zeowire.ParseUndoID(id)
	return tid, true
}

// History implements [storage.Historian].
func (s *Storage) History(ctx context.Context, oid storage.OID, limit int) ([]storage.TxnInfo, error) {
	if err := argcheck.HistoryLimit(limit); err != nil {
		return nil, err
	}
	leave, c, err := s.enter(ctx)
	if err != nil {
		return nil, err
	}
	defer leave()
	return c.history(ctx, oid, limit)
}

func (c *conn) history(ctx context.Context, oid storage.OID, limit int) ([]storage.TxnInfo, error) {
	infos, err := request(ctx, c, zeowire.History, func(v zeowire.Value) ([]storage.TxnInfo, error) {
		return c.decodeTxnInfos(v, "tid", zeowire.Value.TID)
	}, zeowire.OID(oid), zeowire.Int(int64(limit)))
	if isNotFound(err) {
		return nil, &storage.NotFoundError{OID: oid}
	}
	if err != nil {
		return nil, c.listError(zeowire.History, err)
	}
	return infos[:min(len(infos), limit)], nil
}

// An extension is a pickled dict in a storage, but a dict on the wire. There an empty dict and a
// missing extension look the same, and both are returned as missing. Other dicts are pickled by
// zeowire.AppendPickleAs, without a memo.

// wireExtension returns the dict in a pickled extension, or the pickle itself if it cannot be
// decoded. It returns a *storage.InvalidError if the extension is not a dict.
func wireExtension(pickled []byte, python2 bool) (zeowire.Value, error) {
	if len(pickled) == 0 {
		return zeowire.Dict(), nil
	}
	decoder := zeowire.Decoder{Encoding: zeowire.Pickle}
	if python2 {
		decoder.Encoding = zeowire.Pickle2
	}
	v, err := decoder.Value(pickled)
	if err != nil {
		return zeowire.Bytes(pickled), nil
	}
	if v.Kind() != zeowire.KindDict {
		return v, &storage.InvalidError{Op: "begin", Reason: "extension is not a dict"}
	}
	return v.Clone(), nil
}

// storedExtension pickles an extension that the server sent.
func (c *conn) storedExtension(v zeowire.Value) ([]byte, error) {
	if v.IsNone() {
		return nil, nil
	}
	if pickled, ok := v.Bytes(); ok {
		return append([]byte{}, checksum.Strip(pickled)...), nil
	}
	pairs, ok := v.Pairs()
	if !ok {
		return nil, violation("extension is not a dict")
	}
	whole, _ := v.Get(zeowire.WholeExtension) // the original pickle, added by zeoserver or by this client
	if pickled, ok := whole.Bytes(); ok {
		return append([]byte{}, checksum.Strip(pickled)...), nil // older servers include the checksum
	}
	if len(pairs) == 0 {
		return nil, nil
	}
	pickled, err := zeowire.AppendPickleAs(c.encoding, nil, v)
	if err != nil {
		return nil, violation("extension cannot be pickled")
	}
	return pickled, nil
}

// bytesOrText returns a copy of a bytes or str value.
func bytesOrText(v zeowire.Value) ([]byte, bool) {
	if s, ok := v.Text(); ok {
		return []byte(s), true
	}
	b, ok := v.Bytes()
	return append([]byte{}, b...), ok || v.IsNone()
}

// decodeTxnInfo decodes an entry of an undo log or a history. The tid is under tidKey, and unknown
// keys form the extension. In the undo log of Python's FileStorage an extension can overwrite a
// known key. A value that cannot be the transaction's own therefore returns to the extension.
func (c *conn) decodeTxnInfo(v zeowire.Value, tidKey string, tid func(zeowire.Value) (storage.TID, bool)) (storage.TxnInfo, error) {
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
	if tidKey == "id" && !c.info.exactUndoLog {
		rest = append(rest, overwrittenFields(v, &t)...)
	}
	t.Status = storage.StatusNormal
	var err error
	t.Extension, err = c.storedExtension(zeowire.Dict(rest...))
	return t, err
}

// overwrittenFields returns the fields of an undo log entry that are evidently keys of its extension. If the id is
// among them, it clears the tid of t.
func overwrittenFields(entry zeowire.Value, t *storage.TxnInfo) (foreign []zeowire.Pair) {
	check := func(key string, isOwn func(zeowire.Value) bool) {
		if v, ok := entry.Get(key); ok && !isOwn(v) {
			foreign = append(foreign, zeowire.Entry(key, v))
		}
	}
	isBytes := func(v zeowire.Value) bool { _, ok := v.Bytes(); return ok }
	hasTimeOfTID := func(v zeowire.Value) bool {
		seconds, ok := v.Float()
		return ok && math.Abs(seconds-float64(t.TID.Time().UnixMicro())/1e6) < 1e-3
	}
	when, _ := entry.Get("time")
	check("id", func(v zeowire.Value) bool {
		isOwn := t.TID != 0 && (isBytes(v) || hasTimeOfTID(when))
		if !isOwn {
			t.TID = 0
		}
		return isOwn
	})
	check("time", hasTimeOfTID)
	check("size", func(v zeowire.Value) bool { return v.Kind() == zeowire.KindInt })
	check("user_name", isBytes)
	check("description", isBytes)
	return foreign
}
