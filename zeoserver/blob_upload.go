package zeoserver

import (
	"bytes"

	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/tempdir"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
)

// uploadBuffer is the size of the writes to the file of an upload. A blob up to that size may stay in memory, like a
// record. That covers most scales of an image, for which a temporary file would cost as much as a backend's copy.
const uploadBuffer = 256 << 10

// upload is an incoming blob. A connection has one at a time. It belongs to no transaction until
// storeBlobEnd names one, because package zeoclient sends a blob before its tpc_begin.
type upload struct {
	c      *conn
	buffer []byte        // the bytes not yet written to the file; nil if memory is scarce
	file   *tempdir.File // nil until it is needed, and after a failure
	sums   readers.Sums  // of what has arrived
	err    error         // the failure, which rejects the transaction that storeBlobEnd names
	txn    *txn          // the transaction in progress when the upload began, if any
	queued int           // further blobs that the client has announced
}

func (c *conn) newUpload(from *txn, more int) *upload {
	u := &upload{c: c, txn: from, queued: more}
	// Uploads can use a file, so they leave half of the budget to loads.
	if !c.srv.memory.isHalfFree() || !c.srv.memory.tryCharge(uploadBuffer) {
		return u
	}
	buffer, ok := c.srv.uploadBuffers.Get()
	if !ok {
		buffer = new([uploadBuffer]byte)
	}
	u.buffer = buffer[:0]
	return u
}

// write appends a chunk.
func (u *upload) write(chunk []byte) error {
	u.sums.Add(chunk)
	if len(u.buffer)+len(chunk) > cap(u.buffer) {
		if err := u.flush(); err != nil {
			return err
		}
	}
	if len(chunk) > cap(u.buffer) {
		_, err := u.file.Write(chunk)
		return err
	}
	u.buffer = append(u.buffer, chunk...)
	return nil
}

// flush writes the buffer to the file, which it creates if necessary.
func (u *upload) flush() (err error) {
	if u.file == nil {
		if u.file, err = u.c.store.temp.create("zeoserver-blob-*"); err != nil {
			return err
		}
	}
	_, err = u.file.Write(u.buffer)
	u.buffer = u.buffer[:0]
	return err
}

// complete hands over the contents, which the caller must add to l.
func (u *upload) complete(l *opLog) (blobContents, error) {
	contents := blobContents{sums: new(u.sums)}
	if u.file == nil && l.tryHold(u.sums.Size) {
		contents.held = bytes.Clone(u.buffer)
		return contents, nil
	}
	if err := u.flush(); err != nil {
		return contents, err
	}
	if err := u.file.Seal(); err != nil {
		return contents, err
	}
	contents.path, u.file = u.file.Name(), nil
	return contents, nil
}

// discard frees the buffer, and the file unless complete has handed it over.
func (u *upload) discard() {
	if u == nil {
		return
	}
	if u.buffer != nil {
		u.c.srv.uploadBuffers.Put((*[uploadBuffer]byte)(u.buffer[:uploadBuffer]))
		u.c.srv.memory.charge(-uploadBuffer)
		u.buffer = nil
	}
	if u.file != nil {
		u.file.Discard()
		u.file = nil
	}
}

// fail records that the blob cannot be buffered. It returns the error if k expects a reply.
func (u *upload) fail(k call, err error) error {
	u.discard()
	u.err = bufferError(err)
	if k.async {
		return nil
	}
	return u.err
}

// storeBlobStart begins an upload. ZEO 5.0 to 5.2 announces each blob of a transaction immediately,
// and then sends the rest of the earlier ones first, in order.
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
	c.upload.discard() // left over from an aborted transaction
	c.upload = c.newUpload(t, 0)
	k.reply(zeowire.None())
	return nil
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
		if err := c.upload.write(chunk); err != nil {
			return c.upload.fail(k, err)
		}
	}
	k.reply(zeowire.None())
	return nil
}

func (c *conn) storeBlobEnd(k call, args *arguments) error {
	o := op{kind: opBlob, oid: args.oid(0), serial: args.tidOr(1, 0)}
	data := args.record(2)
	if c.upload == nil {
		return assertionError("no blob is being stored")
	}
	t, err := c.txnByID(args.at(3))
	if err != nil {
		return err
	}
	u := c.upload
	defer u.discard()
	c.upload = nil
	if u.queued > 0 {
		c.upload = c.newUpload(u.txn, u.queued-1)
	}
	if args.err != nil {
		return c.rejectArgument(k, args.at(3), args.err)
	}
	if !t.acceptsOps() || t.rejection != nil {
		k.reply(zeowire.None())
		return nil
	}
	if u.err != nil {
		return t.rejectCall(k, u.err)
	}
	contents, err := u.complete(&t.log)
	if err != nil {
		return t.rejectCall(k, bufferError(err))
	}
	t.trace.bytes += u.sums.Size - int64(len(contents.held)) // startTiming adds what is in memory
	if err := t.log.addBlob(o, data, contents); err != nil {
		return t.rejectCall(k, bufferError(err))
	}
	deadline.Report(c.votes.ctx) // the client's vote may be queued behind thousands of blobs
	k.reply(zeowire.None())
	return nil
}
