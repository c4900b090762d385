package archive

// The records of a segment are stored in groups: first the headers in log order, then the data
// ordered by oid. Successive revisions of an object are then adjacent, which makes a log with much
// history a third smaller, and faster to compress.

import (
	"cmp"
	"encoding/binary"
	"errors"
	"io"
	"slices"

	"github.com/zeoraid/raidstorage/storage"
)

const (
	recordHeaderLen = 24      // oid, data tid, length
	groupContinues  = 1 << 63 // in the length: another header of the group follows
	// maxGroupBytes is the format's limit for a group of several records. An ordinary segment is one group.
	maxGroupBytes = 32 << 20
)

type recordHeader struct {
	oid     storage.OID
	dataTID storage.TID
	length  uint64 // 0 stands for a deletion
}

func (h recordHeader) append(b []byte) []byte {
	b = binary.BigEndian.AppendUint64(b, uint64(h.oid))
	b = binary.BigEndian.AppendUint64(b, uint64(h.dataTID))
	return binary.BigEndian.AppendUint64(b, h.length)
}

func parseRecordHeader(b []byte) recordHeader {
	return recordHeader{storage.OID(binary.BigEndian.Uint64(b)), storage.TID(binary.BigEndian.Uint64(b[8:])), binary.BigEndian.Uint64(b[16:])}
}

// group holds consecutive records of a segment. The zero value is empty.
type group struct {
	headers []recordHeader
	data    [][]byte
	size    int64 // of both, as stored
}

// fits reports whether the group has room for a record with length bytes of data.
func (g *group) fits(length uint64) bool {
	return g.size == 0 || uint64(g.size)+recordHeaderLen+length <= maxGroupBytes
}

// add appends a record, and retains data until the group is written.
func (g *group) add(h recordHeader, data []byte) {
	g.headers, g.data = append(g.headers, h), append(g.data, data)
	g.size += recordHeaderLen + int64(h.length)
}

func (g *group) reset() {
	clear(g.data)
	*g = group{headers: g.headers[:0], data: g.data[:0]}
}

// eachData calls f with the data of each record, in the stored order.
func (g *group) eachData(f func([]byte) (int, error)) error {
	type key struct {
		oid   storage.OID
		index int
	}
	order := make([]key, len(g.headers))
	for i, h := range g.headers {
		order[i] = key{h.oid, i}
	}
	slices.SortFunc(order, func(a, b key) int { return cmp.Or(cmp.Compare(a.oid, b.oid), a.index-b.index) })
	for _, k := range order {
		if _, err := f(g.data[k.index]); err != nil {
			return err
		}
	}
	return nil
}

// flush writes the group to w and empties it.
func (g *group) flush(w io.Writer) error {
	defer g.reset()
	var buf [recordHeaderLen]byte
	for i, h := range g.headers {
		if i < len(g.headers)-1 {
			h.length |= groupContinues
		}
		if _, err := w.Write(h.append(buf[:0])); err != nil {
			return err
		}
	}
	return g.eachData(w.Write)
}

var errGroupSize = errors.New("a group of records is too large")

// readHeaders starts to read a group of at most limit bytes.
func (g *group) readHeaders(r io.Reader, limit int64) error {
	g.reset()
	var buf [recordHeaderLen]byte
	for more := true; more; {
		if _, err := io.ReadFull(r, buf[:]); err != nil {
			return err
		}
		h := parseRecordHeader(buf[:])
		more, h.length = h.length&groupContinues != 0, h.length&^groupContinues
		if !g.fits(h.length) || uint64(g.size)+recordHeaderLen+h.length > uint64(limit) {
			return errGroupSize
		}
		g.add(h, nil)
	}
	return nil
}

// readData reads the rest of the group, and fills out with its records in log order, each header
// followed by its data. The length of out is g.size.
func (g *group) readData(r io.Reader, out []byte) error {
	for i, h := range g.headers {
		h.append(out[:0])
		g.data[i], out = out[recordHeaderLen:][:h.length], out[recordHeaderLen+h.length:]
	}
	return g.eachData(func(data []byte) (int, error) { return io.ReadFull(r, data) })
}

// ungroup reads size bytes of groups with count records from r, and writes the records to out in
// log order.
func ungroup(r io.Reader, size int64, count int, out *spool) error {
	var g group
	if size <= spoolMemory {
		out.mem, g.headers, g.data = make([]byte, size), make([]recordHeader, 0, count), make([][]byte, 0, count)
	}
	var buf []byte
	for out.size < size {
		err := g.readHeaders(r, size-out.size)
		switch {
		case err != nil:
		case size <= spoolMemory:
			err = g.readData(r, out.mem[out.size:][:g.size])
			out.size += g.size
		case g.size <= maxGroupBytes:
			buf = slices.Grow(buf[:0], int(g.size))[:g.size]
			if err = g.readData(r, buf); err == nil {
				_, err = out.Write(buf)
			}
		default: // one record, whose length is too large to allocate before its data has been seen
			if _, err = out.Write(g.headers[0].append(nil)); err == nil {
				_, err = io.CopyN(out, r, g.size-recordHeaderLen)
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}
