package zeoserver

import (
	"bytes"
	"context"
	"errors"
	"io"

	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/disk/fdlimit"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// ZEO's client keeps what a failed download has written, appends its next attempt to that, and then uses the result for
// good. It writes nothing of an incomplete message, though. A blob therefore travels as one message if its size allows.
// A larger one is first read to its end, so that damage fails the call before the client has received anything.

const (
	// maxWholeBlob is the size of the largest blob that is sent as one message.
	maxWholeBlob = 16 << 20
	// maxUnchargedBlob is the size up to which a download never waits for memory.
	maxUnchargedBlob = 1 << 20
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
	defer blob.Close()
	if d.c.discardsPartialBlobs() || readers.DownloadedSize(blob) > maxWholeBlob {
		return d.sendChunks(blob)
	}
	if fits, err := d.sendWhole(blob); fits || err != nil {
		return err
	}
	if err := d.checkRest(blob); err != nil {
		return err
	}
	if d.c.isStopping() { // the check has used a part of the time that a shutdown allows
		return errServerClosed
	}
	checked, err := d.open()
	if err != nil {
		return err
	}
	defer checked.Close()
	return d.sendChunks(checked)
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

// sendWhole sends blob as one message. If it does not fit, sendWhole has read a part of it, and sent nothing.
func (d download) sendWhole(blob io.Reader) (fits bool, err error) {
	memory := &d.c.srv.memory
	share := &memoryShare{direction: outgoing}
	defer memory.shrink(share, 0)
	data, fits, err := d.readWhole(blob, share)
	if !fits || err != nil {
		return false, err
	}
	// The messages are queued together, because the client must not be left with the contents but without their end.
	messages := []zeowire.Message{d.start()}
	if len(data) > 0 {
		messages = append(messages, d.chunk(data))
	}
	if err := d.c.queuePart(append(messages, d.stop())...); err != nil || share.held == 0 {
		return true, err
	}
	// The outbox is now charged instead. The share keeps a remainder, and thus any overdraft, until the client has read.
	memory.add(share, memoryStep-share.held)
	return true, d.c.queuePart()
}

// readWhole returns the contents of blob, unless they exceed maxWholeBlob. It charges them to share.
func (d download) readWhole(blob io.Reader, share *memoryShare) (data []byte, fits bool, err error) {
	var chunks [][]byte
	for size, end := 0, false; !end; {
		buf := d.c.srv.blobBuffer()
		defer d.c.srv.blobBuffers.Put(buf)
		var chunk []byte
		chunk, end, err = readChunk(blob, buf)
		size += len(chunk)
		if err != nil || size > maxWholeBlob {
			return nil, false, err
		}
		if size > maxUnchargedBlob {
			// The second half is for the chunks, and then for the encoded message. Downloads that took their memory
			// in steps could use it all up, and would then wait for the one with the overdraft, however slow its client.
			if err := d.c.srv.memory.grow(d.c.ctx, share, 2*maxWholeBlob); err != nil {
				return nil, false, err
			}
		}
		chunks = append(chunks, chunk)
	}
	return bytes.Join(chunks, nil), true, nil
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

// checkRest reads blob to its end.
func (d download) checkRest(blob io.Reader) error {
	buf := d.c.srv.blobBuffer() // the small reads of io.Discard would each pay for the mirror's timeout
	defer d.c.srv.blobBuffers.Put(buf)
	for d.c.ctx.Err() == nil {
		if _, end, err := readChunk(blob, buf); end || err != nil {
			return err
		}
	}
	return context.Cause(d.c.ctx)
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
		err = context.Cause(c.ctx)
		if err == nil {
			err = errSlow
		}
	}
	return err
}
