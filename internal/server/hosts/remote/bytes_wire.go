package remote

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/storage"
)

// The pieces of a byte copy have the same form in both directions. Numbers are big-endian.
//
//	stream  piece* 'E'
//	piece   'D' native.Extent chunk   a part of the log
//	        'R' oid tid chunk          a record that may have lost a blob
//	        'M' oid tid chunk          one that has
//	        'B' oid tid chunk chunk*   one with its blob, which ends with an empty chunk or damagedBlob
//	chunk   a length of four bytes, and that many bytes
const (
	tagExtent      = 'D'
	tagMissingBlob = 'M'
)

// pieceWriter encodes pieces. After an error, the stream must be abandoned.
type pieceWriter struct {
	to        io.Writer
	head, buf []byte
}

func (w *pieceWriter) write(ctx context.Context, p native.Piece) error {
	rec := p.Record
	if rec == nil {
		return w.begin(tagExtent, p.Extent, p.Data)
	}
	id := []uint64{uint64(rec.OID), uint64(rec.TID)}
	if rec.OpenBlob == nil {
		return w.begin(tagRecord, id, rec.Data)
	}
	blob, err := rec.OpenBlob(ctx)
	if errtype.Is[*storage.NotFoundError](err) {
		return w.begin(tagMissingBlob, id, rec.Data)
	} else if err != nil {
		return fmt.Errorf("open the blob of object %v: %w", rec.OID, err)
	}
	defer blob.Close() // only read
	if err := w.begin(tagBlob, id, rec.Data); err != nil {
		return err
	}
	if w.buf == nil {
		w.buf = make([]byte, appendChunkSize)
	}
	_, err = io.CopyBuffer(writerFunc(w.chunk), readerFunc(blob.Read), w.buf)
	trailer, err := blobTrailer(ctx, err)
	if err != nil {
		return fmt.Errorf("copy the blob of object %v: %w", rec.OID, err)
	}
	_, err = w.to.Write(trailer)
	return err
}

func (w *pieceWriter) begin(tag byte, fields any, data []byte) (err error) {
	if w.head, err = binary.Append(append(w.head, tag), binary.BigEndian, fields); err == nil {
		_, err = w.chunk(data)
	}
	return err
}

// chunk writes w.head, and then b as a chunk.
func (w *pieceWriter) chunk(b []byte) (int, error) {
	head := binary.BigEndian.AppendUint32(w.head, uint32(len(b)))
	w.head = head[:0]
	if _, err := w.to.Write(head); err != nil {
		return 0, err
	}
	return w.to.Write(b)
}

// pieceReader decodes pieces. As an io.Reader, it returns the current blob.
type pieceReader struct {
	from      io.Reader
	err       error // permanent, and never io.EOF
	data, buf []byte
	inBlob    bool
	unread    []byte                 // of buf
	damage    *heal.DamagedBlobError // has ended the blob
}

// readPieces yields the pieces of a stream.
func readPieces(from io.Reader, yield func(native.Piece) bool) error {
	r := &pieceReader{from: from}
	for {
		var p native.Piece
		var tag byte
		switch r.fields(&tag); tag {
		case tagEnd:
			return nil
		case tagExtent:
			r.fields(&p.Extent)
			p.Data = r.chunk(&r.data)
		case tagRecord, tagMissingBlob, tagBlob:
			p.Record = r.record(tag)
		default:
			r.fail(io.EOF)
		}
		if r.err != nil {
			return r.err
		}
		if !yield(p) {
			return nil
		}
		_, _ = io.Copy(io.Discard, r) // the error is kept
	}
}

func (r *pieceReader) record(tag byte) *storage.Record {
	var id [2]uint64
	r.fields(id[:])
	rec := &storage.Record{OID: storage.OID(id[0]), TID: storage.TID(id[1]), Data: r.chunk(&r.data)}
	r.inBlob, r.damage = tag == tagBlob, nil
	if tag != tagRecord {
		rec.OpenBlob = func(ctx context.Context) (io.ReadCloser, error) {
			if tag == tagMissingBlob {
				return nil, &storage.NotFoundError{OID: rec.OID, Serial: rec.TID}
			}
			end := readerFunc(func([]byte) (int, error) { return 0, heal.EndOfBlob(ctx, r.damage) })
			return io.NopCloser(io.MultiReader(r, end)), nil
		}
	}
	return rec
}

// fail records the first error. io.EOF stands for any malformed stream.
func (r *pieceReader) fail(err error) {
	if err == io.EOF {
		err = &storage.InvalidError{Op: "byte copy", Reason: "cannot decode the stream"}
	}
	if r.err == nil {
		r.err = err
	}
}

func (r *pieceReader) fields(to any) {
	if r.err == nil {
		r.fail(binary.Read(r.from, binary.BigEndian, to))
	}
}

// chunk reads a chunk into buf.
func (r *pieceReader) chunk(buf *[]byte) []byte {
	var n uint32
	r.fields(&n)
	if n == damagedBlob && r.inBlob {
		var err error
		r.damage, err = readDamage(r.from)
		r.fail(err)
		return nil
	}
	if n > native.MaxPiece {
		r.fail(io.EOF)
	}
	if r.err != nil {
		return nil
	}
	*buf = slices.Grow((*buf)[:0], int(n))[:n]
	_, err := io.ReadFull(r.from, *buf)
	r.fail(err)
	return *buf
}

func (r *pieceReader) Read(p []byte) (int, error) {
	if r.inBlob && len(r.unread) == 0 {
		r.unread = r.chunk(&r.buf)
		r.inBlob = len(r.unread) > 0
	}
	switch {
	case r.err != nil:
		return 0, r.err
	case !r.inBlob:
		return 0, io.EOF
	}
	n := copy(p, r.unread)
	r.unread = r.unread[n:]
	return n, nil
}
