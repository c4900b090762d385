package verify

// An I/O error, a lost connection or a timeout is not evidence about a replica's data. The read is
// retried with backoff, and if it keeps failing, the replica is treated as after any failed read.
// Only a *storage.CorruptError, with which a storage reports damage to its own data, shows it to be wrong.
// unreadable.go has the exceptions for a single blob or block.

import (
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
)

// readAttempts is the number of times that a read is tried.
const readAttempts = 3

// retry calls read, which reads from x, until it succeeds or must not be repeated.
func retry[T any](ctx context.Context, v *verification, x *side, read func() (T, error)) (T, error) {
	for failures := 1; ; failures++ {
		value, err := read()
		if err == nil || !v.awaitRetry(ctx, x, failures, err) {
			return value, err
		}
	}
}

// awaitRetry reports whether a failed read of x should be repeated, and if so waits first.
func (v *verification) awaitRetry(ctx context.Context, x *side, failures int, err error) bool {
	if failures >= readAttempts || x.Failed() || ctx.Err() != nil || storage.Classify(err) != storage.ClassFailure {
		return false
	}
	return backoff.Sleep(ctx, v.cfg.RetryDelay<<(failures-1)) == nil
}

// readFailed excludes a replica that cannot be read from the rest of the verification.
func (v *verification) readFailed(ctx context.Context, x *side, err error) {
	if ctx.Err() != nil {
		return
	}
	x.exclude()
	if c, ok := errors.AsType[*storage.CorruptError](err); ok {
		f := Finding{Backend: x.Name(), Kind: Unreadable, OID: c.OID, TID: c.TID, Detail: err.Error(), Wrong: true}
		if v.report.Phase == PhaseObjects { // its log was readable
			f.Detail += "; only the index may be damaged: " + rebuildIndexHint
		} else if len(v.active()) > 0 {
			f.Detail += "; " + replaceHint
		}
		v.unreadable = append(v.unreadable, f)
		return
	}
	v.report.Unread[x.Name()] = err.Error()
	if readers.IsLocal(err) {
		v.localErr = err
	}
	if storage.Classify(err) == storage.ClassFailure && !v.opts.KeepAll && len(v.mirror.View().Serving) > 1 {
		x.Fail(&storage.BackendError{Backend: x.Name(), Op: "verify", Err: err})
	}
}

// advanceAll moves the sides to their first transaction after report.TID. Nothing reads blobs ahead, so all sides read
// them at the same time, or their disks would take turns.
func (v *verification) advanceAll(ctx context.Context) {
	sides := except(v.active(), func(x *side) bool { return x.positioned })
	errs := make([]error, len(sides))
	var reads sync.WaitGroup
	for i, x := range sides {
		if x.inBackground = v.opts.Blobs && i < len(sides)-1; x.inBackground {
			reads.Go(func() { errs[i] = v.advance(ctx, x) })
		} else {
			errs[i] = v.advance(ctx, x)
		}
	}
	reads.Wait()
	for i, x := range sides {
		x.inBackground = false
		if errs[i] == nil {
			continue
		}
		if err := v.outwaitGap(ctx, x, errs[i]); err != nil {
			v.logFailed(ctx, x, err)
		}
	}
}

// advance moves one side. Besides x, it changes only what v.counting guards and, for v.mapped, the graph.
func (v *verification) advance(ctx context.Context, x *side) (err error) {
	x.positioned = true
	x.txn, err = v.summarize(ctx, x, func() (txn compare.Summary, err error) {
		if x.cursor == nil {
			x.cursor = v.openLog(ctx, x, v.report.TID+1, v.report.Through)
		}
		if txn, x.more, err = x.cursor.Next(); err != nil {
			x.closeLog()
		}
		return txn, err
	})
	return err
}

// reread reads the current transaction of x again, with a new iterator.
func (v *verification) reread(ctx context.Context, x *side) {
	found := false
	txn, err := v.summarize(ctx, x, func() (txn compare.Summary, err error) {
		cursor := v.openLog(ctx, x, x.txn.TID, x.txn.TID)
		defer cursor.Close()
		txn, found, err = cursor.Next()
		return txn, err
	})
	switch {
	case err != nil:
		v.logFailed(ctx, x, err)
	case found:
		x.txn = txn
	}
}

// openLog returns a cursor over the log of x. The cursor counts the bytes that it reads, sets
// x.missingBlob, and reads blobs only if they are to be compared.
func (v *verification) openLog(ctx context.Context, x *side, from, through storage.TID) *compare.Cursor {
	var check *loadhint.BlobCheck
	if !v.opts.Blobs {
		ctx, check = loadhint.CheckBlobs(ctx)
	}
	return compare.NewCursor(ctx, x.Storage().Iterate(ctx, from, through), func(txn *storage.Transaction) *storage.Transaction {
		if txn.TID <= v.skip.through {
			return nil
		}
		x.missingBlob, x.unreadBlob, x.encoded = nil, nil, nil
		out := *txn
		out.Records = func(yield func(storage.Record, error) bool) {
			for r, err := range txn.Records {
				x.noteEncoded(r)
				switch {
				case r.OpenBlob == nil:
				case v.opts.Blobs:
					r.OpenBlob = v.blobOpener(x, r)
				default:
					r.OpenBlob = nil
					if err == nil && !check.Found(uint64(r.OID), uint64(r.TID)) {
						err = x.statBlob(ctx, r)
					}
				}
				v.countRecords(x, 1, int64(len(r.Data)))
				if x == v.mapped && err == nil && !v.skip.enabled { // the digests have supplied later records
					v.mapObject(r.OID, r.Data)
				}
				if !yield(r, err) {
					return
				}
			}
		}
		return &out
	})
}

func (v *verification) closeLogs() {
	for _, x := range v.sides {
		x.closeLog()
		x.positioned = false
	}
}

func (x *side) closeLog() {
	if x.cursor != nil {
		x.cursor.Close()
		x.cursor = nil
	}
}

// statBlob checks that the blob of r exists, if the storage can do so without reading it.
func (x *side) statBlob(ctx context.Context, r storage.Record) error {
	repairer := repairerOf(x)
	if repairer == nil {
		return nil
	}
	stamp, err := repairer.BlobStamp(ctx, r.OID, r.TID)
	if err == nil && stamp == "" {
		x.setMissingBlob(r.OID)
	}
	if err != nil && x.skipsBlob(ctx, r.OID, err) {
		return nil
	}
	return err
}

func (x *side) setMissingBlob(oid storage.OID) {
	if x.missingBlob == nil {
		x.missingBlob = make(map[storage.OID]bool)
	}
	x.missingBlob[oid] = true
}

func (x *side) noteEncoded(r storage.Record) {
	if !pickleref.MayBeEncodedBlob(r.Data) {
		return
	}
	if x.encoded == nil {
		x.encoded = make(map[storage.OID]bool)
	}
	x.encoded[r.OID] = r.OpenBlob != nil
}

// inferMissingBlobs marks the blobs of transaction tid that a side lacks without knowing it. An
// encoded record does not show that it needs a blob, but another side has one for it.
func inferMissingBlobs(sides []*side, tid storage.TID) {
	for _, x := range sides {
		if !x.at(tid) {
			continue
		}
		for oid, hasBlob := range x.encoded {
			if !hasBlob && slices.ContainsFunc(sides, func(o *side) bool { return o.at(tid) && o.encoded[oid] }) {
				x.setMissingBlob(oid)
			}
		}
	}
}

// blobOpener wraps r.OpenBlob. A missing blob is recorded and reads as empty, so that the iteration
// of the log continues. So it does after a blob that cannot be read.
func (v *verification) blobOpener(x *side, r storage.Record) func(context.Context) (io.ReadCloser, error) {
	return func(ctx context.Context) (io.ReadCloser, error) {
		blob, err := r.OpenBlob(ctx)
		if errtype.Is[*storage.NotFoundError](err) {
			x.setMissingBlob(r.OID)
			return io.NopCloser(strings.NewReader("")), nil
		}
		failed := func(err error) error {
			if x.skipsBlob(ctx, r.OID, err) {
				return &storage.NotFoundError{OID: r.OID, Serial: r.TID} // the summary then covers only the record
			}
			return err
		}
		if err != nil {
			return nil, failed(err)
		}
		return &throttledBlob{ReadCloser: blob, onError: failed, onRead: func(n int) error {
			v.countRead(x, n)
			if x.inBackground {
				return v.awaitRate(ctx)
			}
			return v.throttle(ctx)
		}}, nil
	}
}

// throttledBlob applies the rate limit within a blob.
type throttledBlob struct {
	io.ReadCloser
	onRead  func(n int) error
	onError func(error) error
}

// Read implements io.Reader.
func (b *throttledBlob) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if n > 0 {
		if err := b.onRead(n); err != nil {
			return n, err
		}
	}
	if err != nil && err != io.EOF {
		err = b.onError(err)
	}
	return n, err
}

// countRead counts n bytes that were read from x. The rate limit uses the bytes of all sides, and
// the report shows those of the first.
func (v *verification) countRead(x *side, n int) {
	v.counting.Lock()
	defer v.counting.Unlock()
	v.bytesRead += int64(n)
	if x == v.sides[0] {
		v.report.Bytes += int64(n)
	}
}

// countRecords counts records of the log of x, with their data.
func (v *verification) countRecords(x *side, records, bytes int64) {
	v.counting.Lock()
	defer v.counting.Unlock()
	v.bytesRead += bytes
	if x == v.sides[0] {
		v.report.Bytes += bytes
		v.gauge.records += records
		v.gauge.data += bytes
	}
}

// throttle reports progress, and applies the rate limit.
func (v *verification) throttle(ctx context.Context) error {
	v.counting.Lock()
	v.progress(false)
	v.counting.Unlock()
	return v.awaitRate(ctx)
}

// awaitRate waits as long as the rate limit requires. The limit applies to the average since the start, so the
// verification catches up after a slow stretch.
func (v *verification) awaitRate(ctx context.Context) error {
	if v.opts.BytesPerSecond <= 0 {
		return nil
	}
	v.counting.Lock()
	perSide := float64(v.bytesRead) / float64(len(v.sides))
	v.counting.Unlock()
	due := v.began.Add(time.Duration(perSide / float64(v.opts.BytesPerSecond) * float64(time.Second)))
	return backoff.Sleep(ctx, time.Until(due))
}
