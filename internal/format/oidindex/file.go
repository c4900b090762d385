package oidindex

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"iter"

	"github.com/zeoraid/raidstorage/internal/format/pickle"
	"github.com/zeoraid/raidstorage/storage"
)

// The index file is a series of pickles, as written by save in ZODB/fsIndex.py: the log position
// that the index covers, one bucket for each 6-byte oid prefix, and None. A bucket is a pair of the
// prefix and a byte string, which holds the sorted 2-byte oid suffixes followed by their 6-byte
// positions.
//
// The reader accepts only the opcodes that this structure needs. It executes nothing, and allocates
// no more than the file's content justifies.
const (
	prefixLen  = 6
	suffixLen  = 2
	bucketBits = 8 * suffixLen
	maxBucket  = (1 << bucketBits) * EntrySize

	// A data file begins with 4 bytes of magic, and its first record follows a transaction header.
	magicLen       = 4
	firstRecordPos = magicLen + 23
)

// EntrySize is the number of bytes that an object takes in an index file.
const EntrySize = suffixLen + posBytes

// addSum continues a CRC-32C.
func addSum(sum uint32, b []byte) uint32 {
	return crc32.Update(sum, crc32.MakeTable(crc32.Castagnoli), b) // the table is built only once
}

// ErrInvalid indicates that an index file is unusable and must be rebuilt.
var ErrInvalid = errors.New("the index is not valid for this data file")

// ErrOldFormat indicates that an index file is a single dictionary, as before ZODB 3.10.
var ErrOldFormat = errors.New("the index was written by ZODB older than 3.10")

// Write writes an index file that covers the log up to end. The entries must be sorted by oid. If
// python2 is set, it writes Python 2 strings: after reading other strings, ZODB 4 and 5.1 would
// save them as calls.
func Write(w io.Writer, entries iter.Seq[Entry], end int64, python2 bool) error {
	b := bufio.NewWriterSize(w, 64<<10)
	scratch := appendPickledInt([]byte{pickle.Proto, 3}, end)
	b.Write(append(scratch, pickle.Stop)) // a bufio.Writer keeps the error for Flush
	var bucket []Entry
	for e := range entries {
		if len(bucket) > 0 && bucket[0].OID>>bucketBits != e.OID>>bucketBits {
			scratch = appendBucket(scratch[:0], bucket, python2)
			b.Write(scratch)
			bucket = bucket[:0]
		}
		bucket = append(bucket, e)
	}
	if len(bucket) > 0 {
		b.Write(appendBucket(scratch[:0], bucket, python2))
	}
	b.Write([]byte{pickle.Proto, 3, pickle.None, pickle.Stop})
	return b.Flush()
}

// WriteSummed is like Write, but appends a checksum and the caller's trailer, which Python does not
// read. It calls trailer after it has consumed entries.
func WriteSummed(w io.Writer, entries iter.Seq[Entry], end int64, python2 bool, trailer func() []byte) error {
	sum := crc32.New(crc32.MakeTable(crc32.Castagnoli))
	if err := Write(io.MultiWriter(w, sum), entries, end, python2); err != nil {
		return err
	}
	b := trailer()
	_, _ = sum.Write(b) // a hash never fails
	_, err := w.Write(append(sum.Sum([]byte(sumMark)), b...))
	return err
}

func appendPickledInt(b []byte, v int64) []byte {
	switch {
	case v < 1<<8:
		return append(b, pickle.BinInt1, byte(v))
	case v < 1<<16:
		return binary.LittleEndian.AppendUint16(append(b, pickle.BinInt2), uint16(v))
	case v < 1<<31:
		return binary.LittleEndian.AppendUint32(append(b, pickle.BinInt), uint32(v))
	}
	var le [8]byte
	binary.LittleEndian.PutUint64(le[:], uint64(v))
	n := 8
	for le[n-1] == 0 && le[n-2] < 0x80 { // shortest form with a clear sign bit
		n--
	}
	return append(append(b, pickle.Long1, byte(n)), le[:n]...)
}

// appendBucket appends the pickle of one bucket, whose oids share a prefix.
func appendBucket(b []byte, bucket []Entry, python2 bool) []byte {
	short, long := byte(pickle.ShortBinBytes), byte(pickle.BinBytes)
	if python2 {
		short, long = pickle.ShortBinString, pickle.BinString
	}
	prefix := bucket[0].OID.Bytes()
	b = append(b, pickle.Proto, 3, short, prefixLen)
	b = append(b, prefix[:prefixLen]...)
	if n := len(bucket) * EntrySize; n < 256 {
		b = append(b, short, byte(n))
	} else {
		b = binary.LittleEndian.AppendUint32(append(b, long), uint32(n))
	}
	for _, e := range bucket {
		b = binary.BigEndian.AppendUint16(b, uint16(e.OID))
	}
	for _, e := range bucket {
		at := len(b)
		b = append(b, make([]byte, posBytes)...)
		putPos(b[at:], e.Pos)
	}
	return append(b, pickle.Tuple2, pickle.Stop)
}

// Read reads an index file of size bytes, and returns the index and the log position that it
// covers. It checks that all entries lie before that position. If [WriteSummed] wrote the file with
// a trailer of trailerLen bytes, Read also verifies the checksum. Any error means that the file is
// unusable.
func Read(r io.Reader, size int64, trailerLen int) (*Index, int64, error) {
	p := &indexReader{r: bufio.NewReaderSize(r, 64<<10), left: size}
	end, err := p.position()
	if err != nil {
		return nil, 0, err
	}
	x := New()
	for {
		prefix, entries, err := p.bucket()
		if err != nil {
			return nil, 0, err
		}
		if prefix == nil {
			return x, end, p.checkSum(trailerLen)
		}
		var wide [8]byte
		copy(wide[:], prefix)
		base := storage.OID(binary.BigEndian.Uint64(wide[:]))
		suffixes, positions := entries[:len(entries)/EntrySize*suffixLen], entries[len(entries)/EntrySize*suffixLen:]
		inOrder := x.count == 0 || base > x.highest
		if !inOrder || !x.addBucket(base, suffixes, positions, firstRecordPos, end-1) {
			return nil, 0, fmt.Errorf("%w: the entries at oid %v are not in order", ErrInvalid, base)
		}
	}
}

// Validate checks the checksum of an index file as [Read] does, without the memory for an index. A file without
// one passes.
func Validate(r io.Reader, size int64, trailerLen int) error {
	sum := crc32.New(crc32.MakeTable(crc32.Castagnoli))
	if _, err := io.CopyN(sum, r, max(0, size-int64(len(sumMark)+crc32.Size+trailerLen))); err != nil {
		return err
	}
	return (&indexReader{r: bufio.NewReader(r), sum: sum.Sum32()}).checkSum(trailerLen)
}

// indexReader decodes the opcodes of an index file.
type indexReader struct {
	r    *bufio.Reader
	left int64  // bytes remaining
	sum  uint32 // checksum of the bytes read
	buf  []byte // holds the last byte string
}

func (p *indexReader) byte() (byte, error) {
	p.left--
	b, err := p.r.ReadByte()
	p.sum = addSum(p.sum, []byte{b})
	return b, err
}

// sumMark follows the pickles, where Python stops reading. After it come a checksum and the
// trailer. The checksum covers the pickles and the trailer.
const sumMark = "sum:"

// checkSum verifies the checksum, if there is one. Python writes none.
func (p *indexReader) checkSum(trailerLen int) error {
	rest, err := io.ReadAll(io.LimitReader(p.r, int64(len(sumMark)+4+trailerLen)))
	if err != nil || len(rest) < len(sumMark)+4 || string(rest[:len(sumMark)]) != sumMark {
		return err
	}
	if rest = rest[len(sumMark):]; addSum(p.sum, rest[4:]) != binary.BigEndian.Uint32(rest) {
		return fmt.Errorf("%w: index checksum mismatch", ErrInvalid)
	}
	return nil
}

func (p *indexReader) expect(want ...byte) error {
	for _, w := range want {
		if b, err := p.byte(); err != nil || b != w {
			return fmt.Errorf("%w: opcode %#x instead of %#x (%v)", ErrInvalid, b, w, err)
		}
	}
	return nil
}

// littleEndian reads an unsigned little-endian number of n ≤ 8 bytes.
func (p *indexReader) littleEndian(n int) (uint64, error) {
	var v uint64
	for i := range n {
		b, err := p.byte()
		if err != nil {
			return 0, err
		}
		v |= uint64(b) << (8 * i)
	}
	return v, nil
}

// proto skips the protocol header of a pickle and returns its first opcode.
func (p *indexReader) proto() (byte, error) {
	op, err := p.byte()
	if err != nil || op != pickle.Proto {
		return op, err // protocols 0 and 1 have no header
	}
	if _, err := p.byte(); err != nil {
		return 0, err
	}
	return p.byte()
}

// position reads the pickled number that the file begins with.
func (p *indexReader) position() (int64, error) {
	op, err := p.proto()
	if err != nil {
		return 0, err
	}
	width := 0
	switch op {
	case pickle.Int, pickle.Long:
		v, err := p.decimal()
		if err != nil {
			return 0, err
		}
		return p.endPosition(v)
	case pickle.BinInt1:
		width = 1
	case pickle.BinInt2:
		width = 2
	case pickle.BinInt:
		width = 4
	case pickle.Long1:
		n, err := p.byte()
		if err != nil || n < 1 || n > 8 {
			return 0, fmt.Errorf("%w: number of %d bytes", ErrInvalid, n)
		}
		width = int(n)
	case pickle.EmptyDict, pickle.Global:
		return 0, ErrOldFormat
	default:
		return 0, fmt.Errorf("%w: opcode %#x instead of a number", ErrInvalid, op)
	}
	v, err := p.littleEndian(width)
	if err != nil {
		return 0, err
	}
	return p.endPosition(v)
}

// endPosition validates the position v and reads the end of its pickle.
func (p *indexReader) endPosition(v uint64) (int64, error) {
	if v < magicLen || v > MaxPos {
		return 0, fmt.Errorf("%w: position %d", ErrInvalid, v)
	}
	op, err := p.afterMemo()
	if err != nil || op != pickle.Stop {
		return 0, fmt.Errorf("%w: opcode %#x after the position (%v)", ErrInvalid, op, err)
	}
	return int64(v), nil
}

// decimal reads a number in the text form that Python 2 uses for large values.
func (p *indexReader) decimal() (v uint64, err error) {
	const maxDigits = 16 // more than MaxPos has
	for range maxDigits + len("L\n") {
		b, err := p.byte()
		switch {
		case err != nil:
			return 0, err
		case b == '\n':
			return v, nil
		case b >= '0' && b <= '9' && v <= MaxPos:
			v = 10*v + uint64(b-'0')
		case b != 'L':
			return 0, fmt.Errorf("%w: %q in a number", ErrInvalid, b)
		}
	}
	return 0, fmt.Errorf("%w: number is too long", ErrInvalid)
}

// afterMemo returns the next opcode that is not a memo operation.
func (p *indexReader) afterMemo() (byte, error) {
	for {
		op, err := p.byte()
		width := map[byte]int{pickle.BinPut: 1, pickle.LongBinPut: 4}[op]
		if err != nil || width == 0 {
			return op, err
		}
		if _, err := p.littleEndian(width); err != nil {
			return 0, err
		}
	}
}

// bucket reads the next bucket, which is valid until the next call. It returns a nil prefix for the
// final None.
func (p *indexReader) bucket() (prefix, entries []byte, err error) {
	op, err := p.proto()
	if err != nil {
		return nil, nil, err
	}
	if op == pickle.None {
		return nil, nil, p.expect(pickle.Stop)
	}
	end := byte(pickle.Tuple2)
	if op == pickle.Mark {
		end = pickle.Tuple
		if op, err = p.byte(); err != nil {
			return nil, nil, err
		}
	}
	short, err := p.bytes(op, prefixLen)
	if err != nil {
		return nil, nil, err
	}
	if len(short) != prefixLen {
		return nil, nil, fmt.Errorf("%w: prefix of %d bytes", ErrInvalid, len(short))
	}
	prefix = append(make([]byte, 0, prefixLen), short...) // the buffer is reused below
	if op, err = p.afterMemo(); err != nil {
		return nil, nil, err
	}
	entries, err = p.bytes(op, maxBucket)
	if err != nil {
		return nil, nil, err
	}
	if len(entries) == 0 || len(entries)%EntrySize != 0 {
		return nil, nil, fmt.Errorf("%w: bucket of %d bytes", ErrInvalid, len(entries))
	}
	if op, err = p.afterMemo(); err == nil && op == end {
		op, err = p.afterMemo()
	}
	if err != nil || op != pickle.Stop {
		return nil, nil, fmt.Errorf("%w: opcode %#x at the end of a bucket (%v)", ErrInvalid, op, err)
	}
	return prefix, entries, nil
}

// bytes reads a byte string of at most maxBytes, whose opcode op has been read.
func (p *indexReader) bytes(op byte, maxBytes int) ([]byte, error) {
	width := 4
	switch op {
	case pickle.ShortBinBytes, pickle.ShortBinString:
		width = 1
	case pickle.BinBytes, pickle.BinString:
	default:
		return nil, fmt.Errorf("%w: opcode %#x instead of a byte string", ErrInvalid, op)
	}
	n, err := p.littleEndian(width)
	if err != nil {
		return nil, err
	}
	if n > uint64(maxBytes) || int64(n) > p.left {
		return nil, fmt.Errorf("%w: byte string of %d bytes", ErrInvalid, n)
	}
	if uint64(cap(p.buf)) < n {
		p.buf = make([]byte, n)
	}
	p.left -= int64(n)
	_, err = io.ReadFull(p.r, p.buf[:n])
	p.sum = addSum(p.sum, p.buf[:n])
	return p.buf[:n], err
}
