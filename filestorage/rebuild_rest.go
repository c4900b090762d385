package filestorage

import (
	"encoding/binary"

	"github.com/zeoraid/raidstorage/internal/base/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/mirror/heal"
)

// A transaction's header holds its length and checksum, which depend on the records after the block. A source with a bad
// sector among those cannot supply them, but this file still has them.

// ownRest is the remainder of a transaction from one of its records on, up to its trailer.
type ownRest struct {
	length int64
	bytes  []byte // nil if the transaction is too large to have a checksum
}

// restAt returns the remainder from pos on of the transaction that begins at txn. It returns nil unless the file has
// a record or the trailer of that transaction there, and passes its sums.
func (e *blockEncoder) restAt(pos, txn int64) *ownRest {
	key := [2]int64{pos, txn}
	rest, known := e.rests[key]
	if !known {
		rest = e.readRest(pos, txn)
		e.rests[key] = rest
	}
	return rest
}

func (e *blockEncoder) readRest(from, txn int64) *ownRest {
	w := window{r: e.src.Scanner(heal.WithMode(e.ctx, heal.Strict)), end: e.disk.end, grows: true}
	for pos := from; pos+trailerLen <= w.end; deadline.Report(e.ctx) {
		raw, err := w.at(pos, int(min(maxRecordHeaderLen, w.end-pos)))
		if err != nil {
			return nil
		}
		if rec, bad := parseRecordHeader(raw, pos, w.end); bad == nil && rec.txn == txn {
			pos = rec.next()
			continue
		}
		if isTrailer := int64(binary.BigEndian.Uint64(raw)) == pos-txn; !isTrailer {
			return nil
		}
		rest := &ownRest{length: pos - from}
		if rest.length <= maxFetched {
			if rest.bytes = make([]byte, rest.length); osfile.ReadFull(w.r, rest.bytes, from) != nil {
				return nil
			}
		}
		return rest
	}
	return nil
}
