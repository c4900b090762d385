package zeoserver

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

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

// blobSharer is a storage whose blob directory clients may share: those that reach it
// by the same path put their blobs there themselves, and read them there.
type blobSharer interface {
	// BlobFolder returns the directory of the blobs of oid, below the blob directory.
	BlobFolder(oid storage.OID) (string, error)
}

// storeBlobShared stores a blob that the client has put into the shared directory. A
// mirror has none: no directory of one backend is always whole.
func (c *conn) storeBlobShared(k call, args *arguments) error {
	o := op{kind: opBlob, oid: args.oid(0), serial: args.tidOr(1, 0)}
	data, name := args.bytes(2), args.text(3)
	if args.err != nil {
		return args.err
	}
	t, err := c.txnByID(args.at(4))
	if err != nil {
		return err
	}
	if !t.acceptsOps() || t.rejection != nil {
		k.reply(zeowire.None())
		return nil
	}
	sharer, ok := c.store.storage.(blobSharer)
	if !ok {
		return t.rejectCall(k, zeowire.NewException(zeowire.ClassUnsupported,
			zeowire.Text("this server does not share a blob directory; set shared-blob-dir to off in the client's <zeoclient> section")))
	}
	if !isTemporaryName(name) { // it would be moved: it must not be another's blob
		return zeowire.ValueError(name)
	}
	folder, err := sharer.BlobFolder(o.oid)
	if err != nil {
		return t.rejectCall(k, err)
	}
	path := filepath.Join(folder, name)
	if err := checkRegularFile(path); err != nil {
		return t.rejectCall(k, fmt.Errorf("%w; check that client and server use the same blob directory (shared-blob-dir)", err))
	}
	if err := t.log.addBlob(o, data, path); err != nil {
		return t.rejectCall(k, bufferError(err))
	}
	k.reply(zeowire.None())
	return nil
}

// checkRegularFile returns an error unless path is a regular file, and no folder of blobs on the way
// to it is a link: who opens a pipe waits for its other end, while nobody else commits.
func checkRegularFile(path string) error {
	info, err := os.Lstat(path)
	if err == nil && !info.Mode().IsRegular() {
		err = fmt.Errorf("%q is not a regular file", path)
	}
	for dir := filepath.Dir(path); err == nil && strings.HasPrefix(filepath.Base(dir), "0x"); dir = filepath.Dir(dir) {
		if info, err = os.Lstat(dir); err == nil && !info.IsDir() {
			err = fmt.Errorf("%s is not a directory", dir)
		}
	}
	return err
}

// isTemporaryName tells whether a file is named as ZEO's clients name those of blobs that
// are not stored yet: it ends with ".tmp" and at most one character more.
func isTemporaryName(name string) bool {
	if name == "" || strings.ContainsAny(name, "/\\\x00") {
		return false
	}
	return strings.HasSuffix(name, ".tmp") || strings.HasSuffix(name[:len(name)-1], ".tmp")
}

// The storage takes the blobs of a transaction before that has the turn: while a large one is
// copied, others commit. What it does not take is copied in the transaction's turn, and shows
// then what is wrong. It is kept from vote to vote.

// maxPrestaged is how many transactions may have blobs in a storage that are not committed. Those of
// others are copied in their turn.
const maxPrestaged = 8

// prestagedBlobs are those of a transaction, by their index in its log.
type prestagedBlobs struct {
	byIndex map[int]storage.TakenBlob
	slot    chan struct{} // nil: it has none
}

// prestageBlobs has the storage take the blobs, if it can. The transaction has not had the turn: who
// has it must not wait for the others' slots.
func (t *txn) prestageBlobs(ctx context.Context) {
	if len(t.log.blobs) == 0 {
		return
	}
	taker, err := storage.Can[storage.BlobTaker](t.c.store.storage)
	if err != nil {
		return
	}
	blobs, indexes, err := t.log.newBlobs()
	if err != nil {
		return
	}
	select {
	case t.c.store.prestageSlots <- struct{}{}:
	default: // to wait for one behind this in the turn would be for ever
		return
	}
	taken := &t.log.prestaged
	taken.slot = t.c.store.prestageSlots
	all, err := taker.TakeBlobs(ctx, blobs)
	if err != nil {
		return
	}
	taken.byIndex = make(map[int]storage.TakenBlob, len(all))
	for i, blob := range all {
		if blob != nil {
			taken.byIndex[indexes[i]] = blob
		}
	}
}

// newBlobs returns the blobs that replay stores, in its order, and their indexes.
func (l *opLog) newBlobs() (blobs []storage.NewBlob, indexes []int, err error) {
	final, err := l.lastStores()
	if err != nil {
		return nil, nil, err
	}
	stores := make([]storage.OID, 0, len(l.blobs))
	for oid, last := range final {
		if last.blob > 0 {
			stores = append(stores, oid)
		}
	}
	slices.SortFunc(stores, func(a, b storage.OID) int { return final[a].index - final[b].index })
	for _, oid := range stores {
		index := int(final[oid].blob - 1)
		file := fileAt(l.blobs[index])
		info, err := os.Lstat(string(file))
		if err != nil {
			return nil, nil, err
		}
		blobs = append(blobs, storage.NewBlob{OID: oid, Bytes: io.NewSectionReader(file, 0, info.Size()), Path: string(file)})
		indexes = append(indexes, index)
	}
	return blobs, indexes, nil
}

// release gives back what the storage has taken.
func (b *prestagedBlobs) release() {
	for _, taken := range b.byIndex {
		taken.Release()
	}
	if b.slot != nil {
		<-b.slot
	}
}

// fileAt reads the file with this name, which is open only then: a transaction may have many.
type fileAt string

// ReadAt implements io.ReaderAt.
func (path fileAt) ReadAt(p []byte, off int64) (int, error) {
	if err := checkRegularFile(string(path)); err != nil { // a shared one may have been exchanged since
		return 0, err
	}
	f, err := os.Open(string(path))
	if err != nil {
		return 0, err
	}
	defer f.Close()
	return f.ReadAt(p, off)
}
