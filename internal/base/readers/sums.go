package readers

import (
	"hash/crc32"
	"io"
)

// ChunkSize is the part of a blob that one CRC-32C covers. It is part of the format of Data.fs.blobsums.
const ChunkSize = 1 << 20

// Sums holds the size of a blob and the CRC-32C of each chunk. The zero value describes an empty blob.
type Sums struct {
	Size int64
	CRCs []uint32
}

// Add appends b to the blob.
func (s *Sums) Add(b []byte) {
	table := crc32.MakeTable(crc32.Castagnoli) // the library caches it
	for len(b) > 0 {
		used := int(s.Size % ChunkSize)
		if used == 0 {
			s.CRCs = append(s.CRCs, 0)
		}
		n, last := min(len(b), ChunkSize-used), &s.CRCs[len(s.CRCs)-1]
		*last = crc32.Update(*last, table, b[:n])
		s.Size, b = s.Size+int64(n), b[n:]
	}
}

// Write is Add for an [io.Writer].
func (s *Sums) Write(b []byte) (int, error) {
	s.Add(b)
	return len(b), nil
}

// summed holds the contents of a blob, and the sums that they had on arrival.
type summed struct {
	io.ReaderAt
	sums *Sums
}

// WithSums returns a reader of the blob in r, from which [SumsOf] recovers sums. [Spooled] checks them, and a
// storage that links the file need not read it.
func WithSums(r io.ReaderAt, sums *Sums) *io.SectionReader {
	return io.NewSectionReader(summed{r, sums}, 0, sums.Size)
}

// SumsOf returns the sums of a result of [WithSums], or of a section that covers all of one. Otherwise it returns nil.
func SumsOf(section *io.SectionReader) *Sums {
	outer, off, size := section.Outer()
	var sums *Sums
	switch r := outer.(type) {
	case summed:
		sums = r.sums
	case *io.SectionReader:
		sums = SumsOf(r)
	}
	if sums == nil || off != 0 || size != sums.Size {
		return nil
	}
	return sums
}
