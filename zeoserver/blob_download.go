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
	// blobChunk is the size of the messages of other blobs. Up to that size, a download never waits for memory.
	blobChunk = 1 << 20
	// firstBlobBuffer is the size with which the buffer of a whole blob begins.
	firstBlobBuffer = 4 << 10
	// blobSendWindow is how much may be queued before the next chunk of a blob is added. It keeps the
	// connection busy without delaying other replies much.
	blobSendWindow = 512 << 10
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
		if err := d.run(); !errors.Is(err, errServerClosed) { // a disconnect makes the client try again
			k.finish(zeowire.None(), err)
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
	var data []byte
	for size := firstBlobBuffer; !fits; size *= 2 {
		if size > maxWholeBlob {
			return false, nil
		}
		if size > blobChunk {
			// The second half is for the previous buffer, and then for the encoded message. Downloads that took their
			// memory in steps could use it all up, and would then wait for the one with the overdraft, however slow its client.
			if err := memory.grow(d.c.ctx, share, 2*maxWholeBlob); err != nil {
				return false, err
			}
		}
		data = append(make([]byte, 0, size+1), data...) // the extra byte shows whether more follows
		if data, fits, err = readMore(blob, data); err != nil {
			return false, err
		}
	}
	// The messages are queued together, because the client must not be left with the contents but without their end.
	messages := []zeowire.Message{d.start()}
	if len(data) > 0 {
		messages = append(messages, d.chunk(data))
	}
	if err := d.c.sendPart(append(messages, d.stop())...); err != nil || share.held == 0 {
		return true, err
	}
	// The outbox is now charged instead. The share keeps a remainder, and thus any overdraft, until the client has read.
	memory.add(share, memoryStep-share.held)
	return true, d.c.sendPart()
}

// readMore appends from r to data until that is at its capacity, or r ends. Unlike [io.ReadFull], it does not take a
// truncated stream for the end.
func readMore(r io.Reader, data []byte) (_ []byte, end bool, _ error) {
	for len(data) < cap(data) {
		n, err := r.Read(data[len(data):cap(data)])
		data = data[:len(data)+n]
		if err == io.EOF {
			return data, len(data) < cap(data), nil
		} else if err != nil {
			return nil, false, err
		}
	}
	return data, false, nil
}

// checkRest reads blob to its end.
func (d download) checkRest(blob io.Reader) error {
	buf := make([]byte, blobChunk) // the small reads of io.Discard would each pay for the mirror's timeout
	for d.c.ctx.Err() == nil {
		if _, err := blob.Read(buf); err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
	}
	return context.Cause(d.c.ctx)
}

// sendChunks sends blob as it reads it.
func (d download) sendChunks(blob io.Reader) error {
	var chunk bytes.Buffer
	for begun := false; ; begun = true {
		chunk.Reset()
		_, err := io.CopyN(&chunk, blob, blobChunk)
		end := err == io.EOF // io.ReadFull would also take a truncated stream for the end
		if err != nil && !end {
			return err
		}
		if !begun {
			if err := d.c.sendPart(d.start()); err != nil {
				return err
			}
		}
		if chunk.Len() > 0 {
			if err := d.c.sendPart(d.chunk(chunk.Bytes())); err != nil {
				return err
			}
		}
		if end {
			return d.c.sendPart(d.stop())
		}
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

// sendPart waits until at most blobSendWindow bytes are queued, and then queues messages.
func (c *conn) sendPart(messages ...zeowire.Message) error {
	ok, err := c.out.sendWhenBelow(blobSendWindow, func(w *zeowire.Writer) error {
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
