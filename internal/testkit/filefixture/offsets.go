package filefixture

import "encoding/binary"

// Offsets holds the offsets of the parts of a FileStorage.
type Offsets struct {
	Txn     []int   // by transaction, from 1; the last entry is the end of the file
	Records [][]int // by transaction
}

// OffsetsOf parses an intact file.
func OffsetsOf(b []byte) (p Offsets) {
	p.Txn, p.Records = []int{0}, [][]int{nil}
	for pos := 4; pos < len(b); {
		length := int(binary.BigEndian.Uint64(b[pos+8:]))
		at := pos + 23
		for i := 17; i < 23; i += 2 {
			at += int(binary.BigEndian.Uint16(b[pos+i:]))
		}
		var records []int
		for at < pos+length {
			records = append(records, at)
			size := int(binary.BigEndian.Uint64(b[at+34:]))
			if size == 0 {
				size = 8
			}
			at += 42 + size
		}
		p.Txn, p.Records = append(p.Txn, pos), append(p.Records, records)
		pos += length + 8
	}
	p.Txn = append(p.Txn, len(b))
	return p
}

// Offsets of fields.
const (
	InTxnLength = 8
	InTxnStatus = 16
	InTxnUser   = 17
	InTxnDesc   = 19
	InRecTID    = 8
	InRecPrev   = 16
	InRecTxn    = 24
	InRecVer    = 32
	InRecSize   = 34
	InRecData   = 42
)
