package zeoclient

import (
	"bytes"
	"context"
	"io"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// The protocol does not say which records have a blob. The class in the pickle shows it, unless a
// client has encrypted or otherwise transformed the record. Package zeoserver adds a flag to the
// records of an iteration; see [zeowire.BlobFlags].
//
// Any other server is probed with sendBlob, which is pipelined with the other calls. The Python
// server does not log the POSKeyError for a record without a blob. It has no call that only tests
// for one, so a blob that exists is transferred, and discarded to keep the client's disk use bounded.

// blobOpener returns the OpenBlob function of a record that has a blob.
func (s *Storage) blobOpener(r *storage.Record) func(context.Context) (io.ReadCloser, error) {
	oid, serial := r.OID, r.TID
	return func(ctx context.Context) (io.ReadCloser, error) { return s.OpenBlob(ctx, oid, serial) }
}

// checkBlobRecord refuses a blob that the Python server would drop in an undo, and hide in its log.
func (s *Storage) checkBlobRecord(record []byte) error {
	if !s.capabilities().python || pickleref.IsBlob(record) || pickleref.MayBeEncodedBlob(record) {
		return nil
	}
	return &storage.UnsupportedError{Storage: s.Name(),
		Capability: "a blob whose record is not a ZODB.blob.Blob pickle, because Python's server loses it in an undo or a copy"}
}

// attachBlob sets r.OpenBlob if the data shows that r has a blob. It reports whether only a probe
// can decide.
func (s *Storage) attachBlob(c *conn, r *storage.Record) (unknown bool) {
	if r.Data == nil || r.OpenBlob != nil || !c.info.blobs {
		return false
	}
	if known := c.blobRecord.Load(); pickleref.IsBlob(r.Data) || known != nil && bytes.Equal(*known, r.Data) {
		r.OpenBlob = s.blobOpener(r)
		return false
	}
	return pickleref.Opaque(r.Data)
}

// newProbe returns a download of r's blob that keeps no data, and the call that the caller must send
// for it. If a download is in progress, it returns that one and no call.
func (c *conn) newProbe(r *storage.Record) (*download, []queuedCall, error) {
	key := blobKey{r.OID, r.TID}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return nil, nil, c.err
	}
	if d := c.downloads[key]; d != nil {
		return d, nil, nil
	}
	d := &download{users: 1, done: make(chan struct{})}
	c.downloads[key] = d
	k := c.newDownloadCall(key, d)
	return d, []queuedCall{{k, []zeowire.Value{zeowire.OID(r.OID), zeowire.TID(r.TID)}}}, nil
}

// sendProbes sends the calls from newProbe. It cannot be canceled, because other callers may have
// joined them.
func (c *conn) sendProbes(queued []queuedCall) error {
	if len(queued) == 0 {
		return nil
	}
	fill, calls := c.batch(queued)
	err := c.post(fill, calls...)
	if err != nil {
		c.fail(err) // ends the downloads
	}
	return err
}

// resemblesBlob reports whether r has the length of a record that is known to have a blob.
func (c *conn) resemblesBlob(r *storage.Record) bool {
	known := c.blobRecord.Load()
	return known != nil && len(*known) == len(r.Data)
}

func (d *download) ready() bool {
	select {
	case <-d.done:
		return true
	default:
		return false
	}
}

// awaitProbe waits until d is done. A large blob takes long, so the timeout applies only while the
// server is silent, and the transfer counts as progress of ctx.
func (s *Storage) awaitProbe(ctx context.Context, c *conn, d *download) error {
	if d.ready() {
		return nil
	}
	if err := s.begin(ctx); err != nil {
		return err
	}
	defer s.calls.Done()
	tick := min(c.timeout, 100*time.Millisecond)
	ticker := time.NewTicker(tick)
	defer ticker.Stop()
	received, chunks := c.received.Load(), c.blobChunks.Load()
	for silent := time.Duration(0); ; {
		select {
		case <-d.done:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		case <-ticker.C:
		}
		if now := c.blobChunks.Load(); now != chunks {
			chunks = now
			deadline.ProgressOf(ctx).Report(0)
		}
		if now := c.received.Load(); now != received || c.busyFor() > 0 {
			received, silent = now, 0
		} else if silent += tick; silent >= c.timeout {
			c.fail(&TimeoutError{Server: c.server, Call: zeowire.SendBlob, After: c.timeout})
		}
	}
}

// applyProbe sets r.OpenBlob if d, which is done, has found a blob.
func (s *Storage) applyProbe(c *conn, d *download, r *storage.Record) error {
	if isNotFound(d.err) {
		return nil
	}
	if d.err != nil {
		return c.mapError(zeowire.SendBlob, d.err)
	}
	r.OpenBlob = s.blobOpener(r)
	// All blobs have the same pickles. If the wrapper is deterministic, the others need no probe.
	if pickleref.MayBeEncodedBlob(r.Data) {
		data := slices.Clone(r.Data)
		c.blobRecord.Store(&data)
	}
	return nil
}

// probeBlobs sets OpenBlob for those of records that have a blob, in one round trip.
func (s *Storage) probeBlobs(ctx context.Context, c *conn, records []*storage.Record) error {
	probes := make([]*download, len(records))
	var calls []queuedCall
	for i, r := range records {
		d, k, err := c.newProbe(r)
		if err != nil {
			return err
		}
		probes[i], calls = d, append(calls, k...)
	}
	if err := c.sendProbes(calls); err != nil {
		return err
	}
	for i, d := range probes {
		if err := s.awaitProbe(ctx, c, d); err != nil {
			return err
		}
		if err := s.applyProbe(c, d, records[i]); err != nil {
			return err
		}
	}
	return nil
}
