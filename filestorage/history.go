package filestorage

import (
	"context"

	"github.com/zeoraid/raidstorage/storage"
)

// History returns the transactions that changed oid, newest first. It implements
// [storage.Historian].
func (s *Storage) History(ctx context.Context, oid storage.OID, limit int) ([]storage.TxnInfo, error) {
	if limit < 0 {
		return nil, &storage.InvalidError{Op: "history", Reason: "limit is negative"}
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	sc := s.scratch()
	defer s.scratches.Put(sc)
	for {
		pos, v, err := s.locate(oid, sc)
		if err != nil {
			return nil, err
		}
		infos, err := v.history(ctx, oid, pos, limit, sc)
		if !v.leave(sc) {
			return infos, err
		}
	}
}

func (v *view) history(ctx context.Context, oid storage.OID, pos int64, limit int, sc *scratch) ([]storage.TxnInfo, error) {
	if pos == 0 {
		return nil, &storage.NotFoundError{OID: oid}
	}
	buf := v.bufferOf(sc)
	infos := make([]storage.TxnInfo, 0, min(limit, 16))
	for pos != 0 && len(infos) < limit {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		h, _, err := v.recordAt(pos, v.end, oid, buf)
		if err != nil {
			return nil, err
		}
		meta, err := v.metaAt(h.txn)
		if err != nil {
			return nil, err
		}
		infos = append(infos, storage.TxnInfo{Meta: meta, Size: h.size})
		pos = h.prev
	}
	return infos, nil
}

// metaAt reads the metadata of the transaction at pos.
func (v *view) metaAt(pos int64) (storage.Meta, error) {
	meta, err := v.rawMeta(pos)
	if err != nil || meta.Status != statusCheckpoint {
		return meta, err
	}
	v.s.mu.RLock()
	meta.Status = finalStatus(v.s.deferred, pos)
	v.s.mu.RUnlock()
	if meta.Status == statusCheckpoint { // it got its status after it was read
		return v.rawMeta(pos)
	}
	return meta, nil
}

func (v *view) rawMeta(pos int64) (storage.Meta, error) {
	w := &window{r: v.src, end: v.end, buf: make([]byte, metaWindow)}
	h, bad, err := w.header(pos)
	if err := v.s.readError(bad, err); err != nil {
		return storage.Meta{}, err
	}
	meta, err := w.meta(h)
	if err != nil {
		return storage.Meta{}, v.s.ioError("read", err)
	}
	return meta, nil
}

// metaWindow is what reading a transaction's metadata asks for: most are shorter.
const metaWindow = 512
