package zeoserver

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"

	"github.com/zeoraid/raidstorage/internal/fdlimit"
	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// upload is a blob on its way in: one at a time per connection. It is no transaction's until its
// end names one: our client sends one before.
type upload struct {
	file   *os.File // nil once it has failed
	err    error    // why; the transaction that the end of the upload names is refused
	txn    *txn     // what was under way when it began, if anything: perhaps not its own transaction
	queued int      // blobs that have begun behind it
}

// discard removes the file of an upload that was not completed.
func (u *upload) discard() {
	if u != nil && u.file != nil {
		u.file.Close()
		os.Remove(u.file.Name())
		u.file = nil
	}
}

// fail notes that the blob cannot be kept. A call that wants an answer gets the error.
func (u *upload) fail(k call, err error) error {
	u.discard()
	u.err = bufferError(err)
	if k.async {
		return nil
	}
	return u.err
}

// storeBlobStart begins a blob. ZEO 5.0 to 5.2 calls it as soon as a transaction has another one, and sends
// what is left of those before first, in order.
func (c *conn) storeBlobStart(k call, args *arguments) error {
	if c.readOnly {
		return zeowire.ReadOnlyError()
	}
	t := c.currentTxn()
	if c.upload != nil && t != nil && c.upload.txn == t {
		c.upload.queued++
		k.reply(zeowire.None())
		return nil
	}
	c.upload.discard() // of a transaction that was given up in the middle of a blob
	c.upload = c.newUpload(t, 0)
	if err := c.upload.err; err != nil && !k.async {
		return err
	}
	k.reply(zeowire.None())
	return nil
}

// newUpload makes the file of the blob that comes next.
func (c *conn) newUpload(from *txn, more int) *upload {
	f, err := c.store.temp.create("zeoserver-blob-*")
	u := &upload{file: f, txn: from, queued: more}
	if err != nil {
		u.err = bufferError(err)
	}
	return u
}

func (c *conn) storeBlobChunk(k call, args *arguments) error {
	chunk := args.bytes(0)
	if args.err != nil {
		return args.err
	}
	if c.upload == nil {
		return assertionError("no blob is being stored")
	}
	if c.upload.err == nil {
		if _, err := c.upload.file.Write(chunk); err != nil {
			return c.upload.fail(k, err)
		}
	}
	k.reply(zeowire.None())
	return nil
}

func (c *conn) storeBlobEnd(k call, args *arguments) error {
	o := op{kind: opBlob, oid: args.oid(0), serial: args.tidOr(1, 0)}
	data := args.bytes(2)
	if args.err != nil {
		return args.err
	}
	if c.upload == nil {
		return assertionError("no blob is being stored")
	}
	t, err := c.txnByID(args.at(3))
	if err != nil {
		return err
	}
	u := c.upload
	c.upload = nil
	if u.queued > 0 {
		c.upload = c.newUpload(u.txn, u.queued-1)
	}
	if !t.acceptsOps() || t.rejection != nil {
		u.discard()
		k.reply(zeowire.None())
		return nil
	}
	if u.err != nil {
		return t.rejectCall(k, u.err)
	}
	if err := u.file.Close(); err != nil {
		u.discard()
		return t.rejectCall(k, bufferError(err))
	}
	// From here on the transaction removes the file.
	if err := t.log.addBlob(o, data, u.file.Name()); err != nil {
		return t.rejectCall(k, bufferError(err))
	}
	k.reply(zeowire.None())
	return nil
}

// blobChunk is how much of a blob goes into a message. ZEO's server sends 59,000 bytes, which its client writes
// to a file at once, and does not begin again after its connection has ended. Of a message that has not come as a
// whole it writes nothing: so most blobs are not left there in part.
const blobChunk = 1 << 20

// blobSendWindow is how much may wait to be sent before the next part of a blob: enough to
// keep the connection busy, and little for others to wait behind.
const blobSendWindow = 512 << 10

// sendBlob streams a blob: before the reply, its parts. It waits while the client
// does not read, so that no more than the outbox is in memory.
func (c *conn) sendBlob(k call, args *arguments) error {
	oid, serial := args.oid(0), args.tid(1)
	if args.err != nil {
		return args.err
	}
	return c.blobLane.add(k.method, func() {
		c.sendingBlob.Store(true)
		defer c.blobSent()
		if c.srv.isStopping() {
			return
		}
		err := c.streamBlob(c.ctx, oid, serial)
		k.finish(zeowire.None(), err)
	})
}

func (c *conn) streamBlob(ctx context.Context, oid storage.OID, serial storage.TID) error {
	loader, err := storage.Can[storage.BlobLoader](c.store.storage)
	if err != nil {
		return err
	}
	if err := fdlimit.Check(fdlimit.ClientFile); err != nil {
		return err
	}
	blob, err := loader.OpenBlob(ctx, oid, serial)
	if err != nil {
		if _, missing := errors.AsType[*storage.NotFoundError](err); missing && storage.Classify(err) == storage.ClassAnswer {
			return zeowire.NoBlobError(oid, serial)
		}
		return err
	}
	defer blob.Close()
	id := []zeowire.Value{zeowire.OID(oid), zeowire.TID(serial)}
	var chunk bytes.Buffer
	for begun := false; ; begun = true {
		chunk.Reset()
		_, err := io.CopyN(&chunk, blob, blobChunk)
		end := errors.Is(err, io.EOF) // io.ReadFull takes what breaks off for the end, too
		if err != nil && !end {
			return err
		}
		if !begun {
			if err := c.sendPart(zeowire.AsyncCall(zeowire.ReceiveBlobStart, id...)); err != nil {
				return err
			}
		}
		if chunk.Len() > 0 {
			part := zeowire.AsyncCall(zeowire.ReceiveBlobChunk, id[0], id[1], zeowire.Bytes(chunk.Bytes()))
			if err := c.sendPart(part); err != nil {
				return err
			}
		}
		if end {
			return c.sendPart(zeowire.AsyncCall(zeowire.ReceiveBlobStop, id...))
		}
	}
}

func (c *conn) sendPart(m zeowire.Message) error {
	ok, err := c.out.sendWhenBelow(blobSendWindow, func(w *zeowire.Writer) error { return w.Message(m) })
	if err == nil && !ok {
		err = context.Cause(c.ctx)
		if err == nil {
			err = errSlow
		}
	}
	return err
}
