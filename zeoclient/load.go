package zeoclient

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// LoadBefore implements [storage.Storage].
func (s *Storage) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	before = min(before, storage.MaxTID)
	leave, c, err := s.enter(ctx)
	if err != nil {
		return storage.Revision{}, err
	}
	defer leave()
	if r, ok := s.cache.get(oid, before); ok {
		return r, nil
	}
	s.cache.beginLoad(oid)
	defer s.cache.endLoad(oid)
	return s.load(ctx, c, oid, before)
}

// load asks the server.
func (s *Storage) load(ctx context.Context, c *conn, oid storage.OID, before storage.TID) (storage.Revision, error) {
	var found storage.Revision
	later := false
	k := c.newCall(zeowire.LoadBefore, func(v zeowire.Value) (err error) {
		found, later, err = s.decodeLoad(c, oid, before, v)
		return err
	})
	err := c.send(ctx, func(w *zeowire.Writer) error {
		return w.LoadBefore(zeowire.IntID(k.id), oid, before)
	}, k)
	if err == nil {
		err = c.wait(ctx, k)
	}
	if err != nil { // who has given up must not look at what the reader may be writing
		return s.loadResult(c, oid, storage.Revision{}, false, err)
	}
	return s.loadResult(c, oid, found, later, nil)
}

// decodeLoad reads the reply to a load, in the reader. Later tells that the object is
// younger.
func (s *Storage) decodeLoad(c *conn, oid storage.OID, before storage.TID, v zeowire.Value) (found storage.Revision, later bool, err error) {
	if v.IsNone() {
		return found, true, nil
	}
	r, err := c.decodeRevision(v)
	if err != nil {
		return found, false, err
	}
	if r.Serial >= before || r.Next != 0 && r.Next < before {
		return found, false, violation("revision is outside the requested tid range")
	}
	s.observe(max(r.Serial, r.Next))
	s.cache.loaded(c.cacheEpoch, oid, r)
	return r, false, nil
}

// loadResult is what a load returns after its reply, or an error.
func (s *Storage) loadResult(c *conn, oid storage.OID, found storage.Revision, later bool, err error) (storage.Revision, error) {
	if isNotFound(err) || err == nil && later {
		return storage.Revision{}, &storage.NotFoundError{OID: oid, Later: later}
	}
	if err != nil {
		return storage.Revision{}, c.mapError(zeowire.LoadBefore, err)
	}
	return found, nil
}

// decodeRevision reads (data, serial, end or None), in the reader.
func (c *conn) decodeRevision(v zeowire.Value) (r storage.Revision, err error) {
	items, _ := v.Items()
	if len(items) != 3 {
		return r, violation("expected a 3-tuple")
	}
	data, isData := items[0].Bytes()
	var isSerial, isEnd bool
	r.Serial, isSerial = items[1].TID()
	r.Next, isEnd = items[2].TID()
	if !isData || !isSerial || !isEnd && !items[2].IsNone() {
		return r, violation("fields have the wrong type")
	}
	r.Data = c.retain(data)
	return r, nil
}
