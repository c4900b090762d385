package oidindex

import (
	"encoding/binary"
	"sort"

	"github.com/zeoraid/raidstorage/storage"
)

// References holds the references of records, in about 4 bytes per record and 1 to 4 per reference.
// The zero value is empty. It is not safe for concurrent use.
type References struct {
	blocks []referenceBlock
	last   int64 // position of the last record
	size   int64
	list   []byte // scratch
}

// referenceBlock holds consecutive records. Each consists of varints: the distance from the previous
// record, the length of the rest, and the differences between the record's oid and its references.
type referenceBlock struct {
	first int64 // position of the first record
	data  []byte
}

const (
	referenceBlockSize     = 512 // a lookup scans one block
	referenceBlockOverhead = 40
)

// Size returns the memory in use, in bytes.
func (r *References) Size() int64 { return r.size }

// Add stores refs for the record e, which must lie after all records that r holds. Sorted references
// take the least space.
func (r *References) Add(e Entry, refs []storage.OID) {
	r.list = r.list[:0]
	previous := e.OID
	for _, oid := range refs {
		r.list = binary.AppendVarint(r.list, int64(oid-previous))
		previous = oid
	}
	need := len(r.list) + 2*binary.MaxVarintLen64
	if n := len(r.blocks); n == 0 || cap(r.blocks[n-1].data)-len(r.blocks[n-1].data) < need {
		size := max(need, referenceBlockSize)
		r.blocks = append(r.blocks, referenceBlock{e.Pos, make([]byte, 0, size)})
		r.last, r.size = e.Pos, r.size+int64(size)+referenceBlockOverhead
	}
	b := &r.blocks[len(r.blocks)-1]
	b.data = binary.AppendUvarint(b.data, uint64(e.Pos-r.last))
	b.data = append(binary.AppendUvarint(b.data, uint64(len(r.list))), r.list...)
	r.last = e.Pos
}

// Mark marks the references of the record e with v. It returns false if r does not hold the record.
func (r *References) Mark(e Entry, v *Marker) bool {
	i := sort.Search(len(r.blocks), func(i int) bool { return r.blocks[i].first > e.Pos }) - 1
	if i < 0 {
		return false
	}
	for pos, b := r.blocks[i].first, r.blocks[i].data; len(b) > 0 && pos <= e.Pos; {
		distance, n := binary.Uvarint(b)
		length, m := binary.Uvarint(b[n:])
		list := b[n+m:][:length]
		if pos, b = pos+int64(distance), b[n+m+len(list):]; pos != e.Pos {
			continue
		}
		for oid := e.OID; len(list) > 0; {
			difference, n := binary.Varint(list)
			oid, list = oid+storage.OID(difference), list[n:]
			v.Mark(oid)
		}
		return true
	}
	return false
}
