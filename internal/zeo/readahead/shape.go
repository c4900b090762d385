package readahead

import (
	"bytes"
	"hash/crc32"

	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	maxScanBytes = 128 << 10 // of a record
	maxRefs      = 1024
)

// shape is what the predictor uses of a record.
type shape struct {
	class uint32 // a hash
	refs  []storage.OID
}

// scanner finds the shapes of records, and reuses its memory.
type scanner struct {
	pickles pickleref.Scanner
	last    shape
}

// scan returns the shape of a record, which is valid until the next call. It returns nil for a
// record that is missing, too long or unreadable, for example because it is encrypted.
func (s *scanner) scan(record []byte) *shape {
	if len(record) == 0 || len(record) > maxScanBytes {
		return nil
	}
	record, err := pickleref.Prefix(record, maxScanBytes+1)
	if err != nil || len(record) > maxScanBytes {
		return nil
	}
	refs, err := s.pickles.References(s.last.refs[:0], record)
	if err != nil {
		return nil
	}
	// The first two lines of a record are the module and the name of its class.
	head := record[:min(len(record), 128)]
	end := bytes.IndexByte(head, '\n') + 1
	end += bytes.IndexByte(head[end:], '\n') + 1
	s.last = shape{crc32.ChecksumIEEE(head[:end]), refs[:min(len(refs), maxRefs)]}
	return &s.last
}
