package archive

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"github.com/klauspost/compress/zstd"

	"github.com/zeoraid/raidstorage/storage"
)

const tarBlock = 512

// builder assembles one segment. The caller must close it.
type builder struct {
	a          *Archive
	encoder    *zstd.Encoder
	group      group // the records that have not been compressed yet
	metadata   bytes.Buffer
	head       []byte // the first frame; set by finish
	compressed spool  // the second frame
	size       int64  // of the records
	through    storage.TID
}

func (a *Archive) newBuilder() (*builder, error) {
	b := take(&a.builders)
	b.a, b.compressed.dir = a, a.opts.TempDir
	if b.encoder == nil {
		var err error
		b.encoder, err = zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithWindowSize(zstdWindow), zstd.WithEncoderConcurrency(1))
		if err != nil {
			return nil, err
		}
	}
	b.encoder.Reset(&b.compressed)
	return b, nil
}

// close recycles the builder's buffers. It must be called only once.
func (b *builder) close() {
	b.encoder.Reset(io.Discard)
	b.group.reset()
	b.compressed.close()
	*b = builder{a: b.a, encoder: b.encoder, group: b.group, compressed: spool{mem: b.compressed.mem[:0]}}
	b.a.builders.Put(b)
}

// addRecord appends a record of the transaction e. It retains r.Data.
func (b *builder) addRecord(e *entry, r storage.Record) error {
	h := recordHeader{r.OID, r.DataTID, uint64(len(r.Data))}
	if !b.group.fits(h.length) {
		if err := b.group.flush(b.encoder); err != nil {
			return err
		}
	}
	b.group.add(h, r.Data)
	size := int64(recordHeaderLen + len(r.Data))
	e.Records, e.Bytes, b.size = e.Records+1, e.Bytes+size, b.size+size
	return nil
}

// addSegment appends the transactions of another segment.
func (b *builder) addSegment(c *contents) error {
	var offset int64
	for _, original := range c.entries {
		e := original
		e.Records, e.Bytes = 0, 0
		for r, err := range c.recordsOf(&original, offset) {
			if err == nil {
				err = b.addRecord(&e, r)
			}
			if err != nil {
				return err
			}
		}
		if err := b.addEntry(&e); err != nil {
			return err
		}
		offset += e.Bytes
	}
	return nil
}

// addEntry completes a transaction.
func (b *builder) addEntry(e *entry) error {
	b.through = e.TID.tid()
	if err := json.NewEncoder(&b.metadata).Encode(e); err != nil {
		return err
	}
	if b.metadata.Len() > maxMetadataBytes {
		return fmt.Errorf("transaction %v has too many blobs to be archived: %d", b.through, len(e.Blobs))
	}
	return nil
}

func (b *builder) full() bool { return b.size+int64(b.metadata.Len()) >= segmentBytes }

// upload stores the segment under a key that starts with prefix.
func (b *builder) upload(ctx context.Context, prefix string, after storage.TID) (segment, error) {
	if err := b.finish(); err != nil {
		return segment{}, err
	}
	open, size := b.reader, int64(len(b.head))+b.compressed.size
	if b.a.keys != nil { // the checksum covers the stored bytes, and encryption is not repeatable
		stored := spool{dir: b.a.opts.TempDir}
		defer stored.close()
		r, _, err := b.a.keys.encrypt(open(), size)
		if err == nil {
			_, err = io.Copy(&stored, r)
		}
		if err != nil {
			return segment{}, err
		}
		open, size = stored.reader, stored.size
	}
	sum := sha256.New()
	if _, err := io.Copy(sum, open()); err != nil {
		return segment{}, err
	}
	key := prefix + "-" + hex.EncodeToString(sum.Sum(nil))[:checksumLen] + segmentSuffix
	return segment{Object: Object{Key: key, Size: size}, after: after, through: b.through}, b.a.put(ctx, key, open(), size)
}

// uploadLog stores the segment in the log of a run.
func (b *builder) uploadLog(ctx context.Context, runID string, after storage.TID) (segment, error) {
	return b.upload(ctx, fmt.Sprintf("log/%s/%v-%v", runID, after, b.through), after)
}

// reader returns the finished segment.
func (b *builder) reader() io.Reader {
	return io.MultiReader(bytes.NewReader(b.head), b.compressed.reader())
}

// finish ends the second frame and writes the first, unless it has already done so.
func (b *builder) finish() error {
	if b.head != nil {
		return nil
	}
	if err := b.group.flush(b.encoder); err != nil {
		return err
	}
	_, err := b.encoder.Write(make([]byte, -b.size&(tarBlock-1)+2*tarBlock)) // padding and end of archive
	if err = errors.Join(err, b.encoder.Close()); err != nil {
		return err
	}
	var head bytes.Buffer
	b.encoder.Reset(&head)
	w := tar.NewWriter(b.encoder)
	start := func(name string, size int64) error {
		return w.WriteHeader(&tar.Header{Name: name, Size: size, Mode: 0o600, Format: tar.FormatGNU})
	}
	err = start(metadataEntry, int64(b.metadata.Len()))
	if err == nil {
		_, err = w.Write(b.metadata.Bytes())
	}
	if err = errors.Join(err, start(recordsEntry, b.size), b.encoder.Close()); err == nil {
		b.head = head.Bytes()
	}
	return err
}
