package archive

import (
	"archive/tar"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"iter"
	"path"

	"github.com/klauspost/compress/zstd"

	"github.com/zeoraid/raidstorage/storage"
)

// contents is a decoded segment. The caller must close it.
type contents struct {
	key     string
	entries []entry
	size    int64         // of the records
	records spool         // in log order; empty if only the metadata was read
	keeper  *keptSegments // receives it when it is closed; may be nil
}

func (c *contents) close() {
	if c.keeper != nil {
		c.keeper.put(c)
	} else {
		c.records.close()
	}
}

// readSegment downloads a segment and verifies its checksum. Without records, it reads only the
// first frame, which has a checksum of its own. The error matches [ErrDamaged] if the segment is
// corrupt, and fs.ErrNotExist if it is missing.
func (a *Archive) readSegment(ctx context.Context, s segment, records bool) (*contents, error) {
	body, err := a.download(ctx, s.Key)
	if err != nil {
		return nil, err
	}
	defer body.Close()
	c := &contents{key: s.Key, records: spool{dir: a.opts.TempDir}}
	sum := sha256.New()
	stored := io.TeeReader(body, sum)
	err = a.decode(stored, c, records)
	if err == nil && records {
		if _, err = io.Copy(io.Discard, stored); err == nil && hex.EncodeToString(sum.Sum(nil))[:checksumLen] != s.checksum() {
			err = errors.New("checksum mismatch")
		}
	}
	if err == nil && (len(c.entries) == 0 || s.through != 0 && c.entries[len(c.entries)-1].TID.tid() != s.through) {
		err = fmt.Errorf("it does not end with transaction %v", s.through)
	}
	if err != nil {
		c.close()
		return nil, body.explain(err)
	}
	if _, current := parsePartName(path.Base(s.Key)); !current && (piece{segment: s}).isPart() { // release 0.3.0 read one backend
		for _, e := range c.entries {
			for i := range e.Blobs {
				e.Blobs[i].Unconfirmed = true
			}
		}
	}
	return c, nil
}

func (a *Archive) decode(stored io.Reader, c *contents, records bool) error {
	plain, err := a.keys.decrypt(stored)
	if err != nil {
		return err
	}
	decoder, _ := a.decoders.Get()
	if decoder == nil {
		// With one thread a decoder has no goroutines, and needs no Close.
		if decoder, err = zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(maxZstdWindow), zstd.WithDecoderLowmem(false)); err != nil {
			return err
		}
	}
	defer a.decoders.Put(decoder)
	defer decoder.Reset(nil)
	if err := decoder.Reset(plain); err != nil {
		return err
	}
	return c.parse(decoder, records)
}

// parse reads the tar file of a segment.
func (c *contents) parse(file io.Reader, records bool) error {
	r := tar.NewReader(file)
	total, err := c.parseMetadata(r)
	if err != nil {
		return err
	}
	if size, err := nextEntry(r, recordsEntry); err != nil {
		return err
	} else if size != c.size {
		return fmt.Errorf("the records have %d bytes instead of %d", size, c.size)
	}
	if !records {
		return nil
	}
	return ungroup(r, c.size, total, &c.records)
}

// parseMetadata reads the first entry of the tar file, and returns the number of records.
func (c *contents) parseMetadata(r *tar.Reader) (records int, err error) {
	size, err := nextEntry(r, metadataEntry)
	if err != nil {
		return 0, err
	}
	if size > maxMetadataBytes {
		return 0, fmt.Errorf("%s is too large", metadataEntry)
	}
	c.entries = make([]entry, 0, min(size, segmentBytes)/shortLineBytes)
	// Version 2 of package json scans each line once, and version 1 three times. The options keep version 1's
	// tolerance: two names with invalid UTF-8, for example, can be written as the same key.
	lines := jsontext.NewDecoder(r, jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true))
	var e entry // outside the loop, because decoding moves it to the heap
	for {
		e = entry{}
		err := json.UnmarshalDecode(lines, &e)
		if err == io.EOF {
			return records, nil
		}
		if err != nil {
			return 0, err
		}
		if err := e.validate(); err != nil {
			return 0, err
		}
		c.size += e.Bytes
		if c.size < 0 {
			return 0, errors.New("the transactions are too large")
		}
		c.entries = append(c.entries, e)
		records += e.Records
	}
}

func nextEntry(r *tar.Reader, name string) (size int64, err error) {
	h, err := r.Next()
	if err != nil {
		return 0, fmt.Errorf("read entry %s: %w", name, err)
	}
	if h.Name != name || h.Typeflag != tar.TypeReg {
		return 0, fmt.Errorf("entry %s is missing", name)
	}
	return h.Size, nil
}

// recordsOf yields the records of the transaction e, which start at offset, without their blobs.
func (c *contents) recordsOf(e *entry, offset int64) iter.Seq2[storage.Record, error] {
	return func(yield func(storage.Record, error) bool) {
		at, end := offset, offset+e.Bytes
		take := func(n uint64) ([]byte, error) {
			if n > uint64(end-at) {
				return nil, damaged(c.key, fmt.Sprintf("a record exceeds transaction %v", e.TID.tid()))
			}
			at += int64(n)
			return c.records.slice(at-int64(n), int64(n))
		}
		for range e.Records {
			r := storage.Record{TID: e.TID.tid()}
			b, err := take(recordHeaderLen)
			if err == nil {
				h := parseRecordHeader(b)
				r.OID, r.DataTID = h.oid, h.dataTID
				if h.length > 0 {
					r.Data, err = take(h.length)
				}
			}
			if !yield(r, err) || err != nil {
				return
			}
		}
		if at != end {
			yield(storage.Record{}, damaged(c.key, fmt.Sprintf("transaction %v has bytes after its records", e.TID.tid())))
		}
	}
}
