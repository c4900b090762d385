package zeoserver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"

	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/disk/fdlimit"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// ZEO's client keeps what a failed download has written, appends its next attempt to that, and then uses the result for
// good. It writes nothing of an incomplete message, though. A blob therefore travels as one message if its size allows.
// Every blob is first read to its end, so that damage fails the call before the client has received anything.
//
// Only a small blob is kept in memory. Others are read again at the pace of the client, even within one message, so a
// client that reads slowly or not at all holds nothing that other downloads need.

const (
	// maxWholeBlob is the size of the largest blob that is sent as one message.
	maxWholeBlob = 16 << 20
	// maxBufferedBlob is the size of the largest blob that is kept in memory.
	maxBufferedBlob = 1 << 20
	// blobChunk is the unit in which blobs are read, and the size of the messages of other blobs. Together with
	// blobSendWindow, it must fit into the buffer that an outbox keeps between writes.
	blobChunk = 256 << 10
	// blobSendWindow is how much may be queued before the next chunk of a blob is added. It keeps the
	// connection busy without delaying other replies much.
	blobSendWindow = 256 << 10
)

// sendBlob sends a blob and then replies. It blocks while the client does not read.
func (c *conn) sendBlob(k call, args *arguments) error {
	d := download{c: c, oid: args.oid(0), serial: args.tid(1)}
	if args.err != nil {
		return args.err
	}
	return c.blobLane.add(k.method, func() {
		c.sendingBlob.Store(true)
		defer c.blobSent()
		if c.isStopping() {
			return
		}
		defer c.flushDirect()
		switch err := d.run(); {
		case err == nil:
			k.replyNow(zeowire.None())
		case !errors.Is(err, errServerClosed): // a disconnect makes the client try again
			k.fail(err)
		}
	})
}

// discardsPartialBlobs reports whether the client is package zeoclient, which alone asks for progress reports. It gets
// each blob in chunks and without delay, because its timeouts measure the time between them (rule N1).
func (c *conn) discardsPartialBlobs() bool { return c.scans.enabled.Load() }

// download is one call of sendBlob.
type download struct {
	c      *conn
	oid    storage.OID
	serial storage.TID
}

func (d download) run() error {
	blob, err := d.open()
	if err != nil {
		return err
	}
	closeBlob := sync.OnceValue(blob.Close)
	defer closeBlob()
	if d.c.discardsPartialBlobs() {
		return d.sendChunks(blob)
	}
	if size := readers.DownloadedSize(blob); size > maxBufferedBlob {
		return d.sendChecked(blob, size)
	}
	data, size, err := d.check(blob)
	if err != nil {
		return err
	}
	if size <= maxBufferedBlob {
		return d.sendBuffered(data)
	}
	if size > maxWholeBlob && d.c.isStopping() { // the check has used a part of the time that a shutdown allows
		return errServerClosed
	}
	_ = closeBlob() // it was only read, and may hold a buffer
	checked, err := d.open()
	if err != nil {
		return err
	}
	defer checked.Close()
	return d.sendChecked(checked, size)
}

func (d download) open() (io.ReadCloser, error) {
	loader, err := storage.Can[storage.BlobLoader](d.c.store.storage)
	if err != nil {
		return nil, err
	}
	if err := fdlimit.Check(fdlimit.ClientFile); err != nil {
		return nil, err
	}
	blob, err := loader.OpenBlob(d.c.ctx, d.oid, d.serial)
	if _, missing := errors.AsType[*storage.NotFoundError](err); missing && storage.Classify(err) == storage.ClassAnswer {
		return nil, zeowire.NoBlobError(d.oid, d.serial)
	}
	return blob, err
}

// check reads blob to its end. It returns the contents too, unless they exceed maxBufferedBlob.
func (d download) check(blob io.Reader) (data []byte, size int64, err error) {
	buf := d.c.srv.blobBuffer()
	defer d.c.srv.blobBuffers.Put(buf)
	var kept [][]byte // in recycled buffers, because a larger blob would leave them as garbage
	for d.c.ctx.Err() == nil {
		chunk, end, err := readChunk(blob, buf)
		size += int64(len(chunk))
		switch {
		case err != nil || end && size > maxBufferedBlob:
			return nil, size, err
		case end:
			return slices.Concat(append(kept, chunk)...), size, nil
		case size <= maxBufferedBlob:
			kept = append(kept, chunk)
			buf = d.c.srv.blobBuffer()
			defer d.c.srv.blobBuffers.Put(buf)
		}
	}
	return nil, 0, context.Cause(d.c.ctx)
}

// sendBuffered sends data as one message.
func (d download) sendBuffered(data []byte) error {
	// The messages are queued together, because the client must not be left with the contents but without their end.
	messages := []zeowire.Message{d.start()}
	if len(data) > 0 {
		messages = append(messages, d.chunk(data))
	}
	return d.c.queuePart(append(messages, d.stop())...)
}

// sendChecked sends a blob that is known to be readable, and to have the given size.
func (d download) sendChecked(blob io.Reader, size int64) error {
	if size > maxWholeBlob {
		return d.sendChunks(blob)
	}
	return d.sendWhole(blob, size)
}

// errIncompleteBlob is the reason for disconnecting a client that has received a part of a message.
var errIncompleteBlob = errors.New("cannot complete the download of a blob")

// sendWhole sends blob as one message, as it reads it. Other messages wait meanwhile. A failure closes the connection.
func (d download) sendWhole(blob io.Reader, size int64) (err error) {
	c := d.c
	w := c.out.takeForStream()
	if w == nil {
		return c.closedError()
	}
	err = errIncompleteBlob // in case of a panic
	defer func() {
		if err != nil { // first, or the client would take the next messages for the rest of the blob
			c.close(c.writeError(err))
		}
		_ = c.out.putBack(w, err) // it fails only if the socket is closed
	}()
	return d.writeWhole(w, blob, size)
}

// writeWhole writes the messages in w, and then those of the blob.
func (d download) writeWhole(w *zeowire.Writer, blob io.Reader, size int64) error {
	write := func(b []byte) error { return d.c.out.writeAll(d.c.nc, b, d.c.srv.cfg.WriteTimeout) }
	head, tail, err := zeowire.BlobChunkFrame(w.Encoding, d.oid, d.serial, int(size))
	if err != nil {
		return err
	}
	if err := w.Message(d.start()); err != nil {
		return err
	}
	if err := write(append(w.Bytes(), head...)); err != nil {
		return err
	}
	buf := d.c.srv.blobBuffer()
	defer d.c.srv.blobBuffers.Put(buf)
	body := &io.LimitedReader{R: blob, N: size - 1} // the last byte may complete the message, so it waits for the end of blob
	for end := false; !end; {
		var chunk []byte
		if chunk, end, err = readChunk(body, buf); err != nil {
			return fmt.Errorf("%w: %v", errIncompleteBlob, err)
		}
		if err := write(chunk); err != nil {
			return err
		}
	}
	last, _, err := readChunk(blob, buf)
	if err != nil {
		return fmt.Errorf("%w: %v", errIncompleteBlob, err)
	}
	if body.N != 0 || len(last) != 1 {
		return fmt.Errorf("%w: its size has changed", errIncompleteBlob)
	}
	w.Reset()
	if err := w.Message(d.stop()); err != nil {
		return err
	}
	return write(slices.Concat(last, tail, w.Bytes()))
}

// blobBuffer returns memory for a chunk, which the caller puts into s.blobBuffers afterwards.
func (s *Server) blobBuffer() *[blobChunk]byte {
	if buf, ok := s.blobBuffers.Get(); ok {
		return buf
	}
	return new([blobChunk]byte)
}

// readChunk reads from r until buf is full, or r ends. Unlike [io.ReadFull], it does not take a truncated stream for the end.
func readChunk(r io.Reader, buf *[blobChunk]byte) (chunk []byte, end bool, err error) {
	size := 0
	for size < len(buf) && err == nil {
		var n int
		n, err = r.Read(buf[size:])
		size += n
	}
	if err == io.EOF {
		return buf[:size], true, nil
	}
	return buf[:size], false, err
}

// sendChunks sends blob as it reads it.
func (d download) sendChunks(blob io.Reader) error {
	buf := d.c.srv.blobBuffer()
	defer d.c.srv.blobBuffers.Put(buf)
	messages := []zeowire.Message{d.start()}
	for {
		chunk, end, err := readChunk(blob, buf)
		if err != nil {
			return err
		}
		if len(chunk) > 0 {
			messages = append(messages, d.chunk(chunk))
		}
		if end {
			return d.c.queuePart(append(messages, d.stop())...)
		}
		if err := d.c.sendPart(messages...); err != nil {
			return err
		}
		messages = messages[:0]
	}
}

func (d download) start() zeowire.Message {
	return zeowire.AsyncCall(zeowire.ReceiveBlobStart, zeowire.OID(d.oid), zeowire.TID(d.serial))
}

func (d download) chunk(data []byte) zeowire.Message {
	return zeowire.AsyncCall(zeowire.ReceiveBlobChunk, zeowire.OID(d.oid), zeowire.TID(d.serial), zeowire.Bytes(data))
}

func (d download) stop() zeowire.Message {
	return zeowire.AsyncCall(zeowire.ReceiveBlobStop, zeowire.OID(d.oid), zeowire.TID(d.serial))
}

// sendPart is like queuePart, but also writes as much as it can without blocking.
func (c *conn) sendPart(messages ...zeowire.Message) error {
	defer c.flushDirect()
	return c.queuePart(messages...)
}

// queuePart waits until at most blobSendWindow bytes are queued, and then queues messages. The caller must flush soon.
func (c *conn) queuePart(messages ...zeowire.Message) error {
	ok, err := c.out.queueWhenBelow(blobSendWindow, func(w *zeowire.Writer) error {
		for _, m := range messages {
			if err := w.Message(m); err != nil {
				return err
			}
		}
		return nil
	})
	if err == nil && !ok {
		return c.closedError()
	}
	return err
}

// closedError returns the reason why the outbox is closed.
func (c *conn) closedError() error { return cmp.Or(context.Cause(c.ctx), errSlow) }
