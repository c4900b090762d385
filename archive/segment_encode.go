package archive

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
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
	backlog    *backlog // in front of encoder, if the archive is pipelined
	metadata   bytes.Buffer
	compressed spool // the second frame
	size       int64 // of the records
	through    storage.TID
}

func (a *Archive) newBuilder() (*builder, error) {
	b := &builder{a: a, compressed: spool{dir: a.tempDir}}
	if b.encoder, _ = a.encoders.Get().(*zstd.Encoder); b.encoder == nil {
		var err error
		if b.encoder, err = zstd.NewWriter(nil, zstd.WithWindowSize(zstdWindow), zstd.WithEncoderConcurrency(1)); err != nil {
			return nil, err
		}
	}
	if b.encoder.Reset(&b.compressed); a.pipelined {
		b.backlog = newBacklog(b.encoder, &a.chunks)
	}
	return b, nil
}

func (b *builder) close() {
	_ = b.backlog.close() // finish has reported its error, or the segment is abandoned
	b.encoder.Reset(io.Discard)
	b.a.encoders.Put(b.encoder)
	b.compressed.close()
}

// Write appends to the records.
func (b *builder) Write(p []byte) (int, error) {
	if b.size += int64(len(p)); b.backlog != nil {
		return b.backlog.Write(p)
	}
	return b.encoder.Write(p)
}

// addRecord appends a record of the transaction e. Length 0 stands for a deletion.
func (b *builder) addRecord(e *entry, r storage.Record) error {
	var h [recordHeaderLen]byte
	binary.BigEndian.PutUint64(h[0:], uint64(r.OID))
	binary.BigEndian.PutUint64(h[8:], uint64(r.DataTID))
	binary.BigEndian.PutUint64(h[16:], uint64(len(r.Data)))
	e.Records++
	e.Bytes += int64(len(h) + len(r.Data))
	if _, err := b.Write(h[:]); err != nil {
		return err
	}
	_, err := b.Write(r.Data)
	return err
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
	head, err := b.finish()
	if err != nil {
		return segment{}, err
	}
	open := func() io.Reader { return io.MultiReader(bytes.NewReader(head), b.compressed.reader()) }
	size := int64(len(head)) + b.compressed.size
	if b.a.keys != nil { // the checksum covers the stored bytes, and encryption is not repeatable
		stored := spool{dir: b.a.tempDir}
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

// finish ends the second frame, and returns the first.
func (b *builder) finish() ([]byte, error) {
	if err := b.backlog.close(); err != nil {
		return nil, err
	}
	_, err := b.encoder.Write(make([]byte, -b.size&(tarBlock-1)+2*tarBlock)) // padding and end of archive
	if err = errors.Join(err, b.encoder.Close()); err != nil {
		return nil, err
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
	err = errors.Join(err, start(recordsEntry, b.size), b.encoder.Close())
	return head.Bytes(), err
}
