package zeoclient

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/tempdir"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// A blob is never held in memory as a whole: in transit it is in a temporary file. See
// blob_shared.go for a directory that is shared with the server.

// blobChunk is the size of a blob message, as in the Python client.
const blobChunk = 59000

type blobKey struct {
	oid    storage.OID
	serial storage.TID
}

// download is a blob transfer from the server, shared by all callers that want the same blob. The
// reader writes the file.
type download struct {
	file     *tempdir.File // removed when users drops to 0; nil for a probe
	users    int           // the callers, plus the connection until done; guarded by conn.mu
	started  bool          // used only by the reader
	stopped  bool          // used only by the reader
	writeErr error         // used only by the reader until done
	size     int64         // likewise

	done chan struct{} // closed when err is set
	err  error
}

// end completes the download. The caller holds conn.mu.
func (d *download) end(err error) {
	d.err = err
	close(d.done)
	d.release()
}

// release drops a reference. The caller holds conn.mu.
func (d *download) release() {
	if d.users--; d.users == 0 && d.file != nil {
		d.file.Discard()
	}
}

// stagedBlob is a blob that waits for the vote. It has no open file of its own, because a
// transaction may have more blobs than the process has file descriptors.
type stagedBlob struct {
	path  string            // of its file in the shared directory, or empty
	bytes *io.SectionReader // the content, if path is empty
	size  int64
}

// spoolBlob appends a blob to the transaction's spool, unless the caller has spooled it. A mirror
// would otherwise need the space once more for each remote backend.
func (t *txn) spoolBlob(ctx context.Context, blob io.Reader) (*stagedBlob, error) {
	if r, ok := blob.(*readers.Retained); ok && r.Offset == 0 {
		return &stagedBlob{bytes: r.Bytes, size: r.Bytes.Size()}, nil
	}
	if t.spool == nil {
		file, err := t.s.temp.CreateIn(t.s.opts.TempDir, "zeoclient-*.blob")
		if err != nil {
			return nil, tempFileError(err)
		}
		if err := file.Unlink(); err != nil {
			file.Discard()
			return nil, tempFileError(err)
		}
		t.spool = file
	}
	from := &readers.Tracked{Reader: readers.WithContext(ctx, blob)}
	size, err := io.Copy(io.NewOffsetWriter(t.spool, t.spoolSize), from)
	if err != nil {
		if from.Err != nil {
			return nil, from.Err
		}
		return nil, tempFileError(err)
	}
	staged := &stagedBlob{bytes: io.NewSectionReader(t.spool, t.spoolSize, size), size: size}
	t.spoolSize += size
	return staged, nil
}

// tempFileError wraps a failure of the local temporary directory. It is not the server's fault, so
// a mirror must not degrade the backend for it.
func tempFileError(err error) error {
	return &storage.UnavailableError{Err: &readers.SpoolError{Err: fmt.Errorf("cannot write blob to a temporary file: %w", err)}}
}

// OpenBlob implements [storage.BlobLoader]. With a shared blob directory it
// opens the server's file. Otherwise it downloads the entire blob to a
// temporary file. Concurrent calls for the same blob share one download.
func (s *Storage) OpenBlob(ctx context.Context, oid storage.OID, serial storage.TID) (io.ReadCloser, error) {
	leave, c, err := s.enter(ctx)
	if err != nil {
		return nil, err
	}
	defer leave()
	// The blob of a later transaction may only have been voted, and can still disappear.
	if s.shared != nil && uint64(serial) <= c.seen.Load() {
		if file, err := s.shared.open(oid, serial); err != nil || file != nil {
			return file, err
		}
	}
	key := blobKey{oid, serial}
	d, err := s.joinDownload(ctx, c, key)
	if err != nil {
		return nil, err
	}
	defer c.leaveDownload(d)
	if err := c.awaitDownload(ctx, d); err != nil {
		return nil, err
	}
	if isNotFound(d.err) {
		return nil, &storage.NotFoundError{OID: oid, Serial: serial}
	}
	if d.err != nil {
		return nil, c.mapError(zeowire.SendBlob, d.err)
	}
	file, err := s.temp.Open(d.file.Name())
	if err != nil {
		return nil, tempFileError(err)
	}
	return downloadedBlob{readers.Section{SectionReader: io.NewSectionReader(file, 0, d.size), Closer: file}}, nil
}

// progressInterval is how often a wait for a blob reports the progress of the transfer.
const progressInterval = 20 * time.Millisecond

// awaitDownload waits until d is done. A large blob takes long, and so do those that the server sends
// before it, so each chunk is progress of ctx (rule N1).
func (c *conn) awaitDownload(ctx context.Context, d *download) error {
	ticker := time.NewTicker(progressInterval)
	defer ticker.Stop()
	for chunks := c.blobChunks.Load(); ; {
		select {
		case <-d.done:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		case <-ticker.C:
		}
		if now := c.blobChunks.Load(); now != chunks {
			chunks = now
			deadline.Report(ctx)
		}
	}
}

// downloadedBlob reads the temporary file of a download, whose failures are not the server's.
type downloadedBlob struct{ readers.Section }

// DownloadedSize serves [readers.DownloadedSize].
func (b downloadedBlob) DownloadedSize() int64 { return b.Size() }

func (b downloadedBlob) Read(p []byte) (int, error) {
	n, err := b.Section.Read(p)
	if err != nil && err != io.EOF {
		err = &readers.SpoolError{Err: err}
	}
	return n, err
}

// joinDownload returns the download of a blob, and starts it unless it is in progress.
func (s *Storage) joinDownload(ctx context.Context, c *conn, key blobKey) (*download, error) {
	file, err := s.temp.CreateIn(s.opts.TempDir, "zeoclient-*.blob")
	if err != nil {
		return nil, tempFileError(err)
	}
	if silence := s.opts.SilenceTimeout; silence > 0 {
		// The connection's reader writes the file. A local disk must not make the server look silent.
		file.WriteTimeout = min(file.WriteTimeout, silence/2)
	}
	c.mu.Lock()
	for probe := c.downloads[key]; probe != nil && probe.file == nil; probe = c.downloads[key] {
		c.mu.Unlock() // the messages of two transfers of one blob could not be told apart
		if err := s.awaitProbe(ctx, c, probe); err != nil {
			file.Discard()
			return nil, err
		}
		c.mu.Lock()
	}
	if c.err != nil {
		err := c.err
		c.mu.Unlock()
		file.Discard()
		return nil, err
	}
	if d := c.downloads[key]; d != nil {
		d.users++
		c.mu.Unlock()
		file.Discard()
		return d, nil
	}
	d := &download{file: file, users: 2, done: make(chan struct{})}
	c.downloads[key] = d
	c.mu.Unlock()
	k := c.newDownloadCall(key, d)
	if err := c.start(context.WithoutCancel(ctx), k, zeowire.OID(key.oid), zeowire.TID(key.serial)); err != nil {
		c.finishDownload(key, d, err)
	} else {
		c.spawn(func() { c.watchDownload(d, k) })
	}
	return d, nil
}

// newDownloadCall returns the call whose reply completes d.
func (c *conn) newDownloadCall(key blobKey, d *download) *call {
	k := c.newCall(zeowire.SendBlob, nil)
	k.persistent = true // the chunks will arrive even if every caller leaves
	k.onReply = func(err error) { c.finishDownload(key, d, err) }
	return k
}

// watchDownload fails the connection if the server goes silent during a download.
func (c *conn) watchDownload(d *download, k *call) {
	ticker := time.NewTicker(c.timeout)
	defer ticker.Stop()
	for before := k.received; ; {
		select {
		case <-d.done:
			return
		case <-ticker.C:
		}
		now := c.received.Load()
		if now == before {
			c.fail(&TimeoutError{Server: c.server, Call: k.name, After: c.timeout})
			return
		}
		before = now
	}
}

// finishDownload completes a download with the server's reply.
func (c *conn) finishDownload(key blobKey, d *download, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.downloads[key] != d {
		return // the connection has closed
	}
	delete(c.downloads, key)
	switch {
	case err != nil:
	case d.writeErr != nil:
		err = tempFileError(d.writeErr)
	case !d.stopped:
		err = &ProtocolError{Server: c.server, Reason: "incomplete blob transfer"}
	}
	d.end(err)
}

// leaveDownload drops a caller's reference to d.
func (c *conn) leaveDownload(d *download) {
	c.mu.Lock()
	defer c.mu.Unlock()
	d.release()
}

// receiveBlob handles a message of a blob download. It runs in the reader.
func (c *conn) receiveBlob(name string, args []zeowire.Value) error {
	if len(args) < 2 {
		return violation("blob message has no oid and serial")
	}
	oid, isOID := args[0].OID()
	serial, isTID := args[1].TID()
	if !isOID || !isTID {
		return violation("blob message has no oid and serial")
	}
	c.mu.Lock()
	d := c.downloads[blobKey{oid, serial}]
	c.mu.Unlock()
	if d == nil || d.stopped || d.started == (name == zeowire.ReceiveBlobStart) {
		return violation(fmt.Sprintf("unexpected %s message", name))
	}
	switch name {
	case zeowire.ReceiveBlobStart:
		d.started = true
	case zeowire.ReceiveBlobStop:
		d.stopped = true
	default:
		if len(args) != 3 {
			return violation("malformed blob chunk")
		}
		chunk, ok := args[2].Bytes()
		if !ok {
			return violation("malformed blob chunk")
		}
		c.blobChunks.Add(1)
		if d.writeErr == nil && d.file != nil {
			_, d.writeErr = d.file.Write(chunk)
			d.size += int64(len(chunk))
		}
	}
	return nil
}
