package rebuild

import (
	"encoding/binary"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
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
	w := datafs.Window{File: e.src.Scanner(heal.WithMode(e.ctx, heal.Strict)), End: e.disk.End, Grows: true}
	for pos := from; pos+datafs.TrailerLen <= w.End; deadline.Report(e.ctx) {
		raw, err := w.At(pos, int(min(datafs.MaxRecordHeaderLen, w.End-pos)))
		if err != nil {
			return nil
		}
		if rec, bad := datafs.ParseRecordHeader(raw, pos, w.End); bad == nil && rec.Txn == txn {
			pos = rec.Next()
			continue
		}
		if isTrailer := int64(binary.BigEndian.Uint64(raw)) == pos-txn; !isTrailer {
			return nil
		}
		rest := &ownRest{length: pos - from}
		if rest.length <= maxFetched {
			if rest.bytes = make([]byte, rest.length); osfile.ReadFull(w.File, rest.bytes, from) != nil {
				return nil
			}
		}
		return rest
	}
	return nil
}
