package remote

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"slices"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// This file reads a log from a stream. log_host.go describes the format.

const (
	// firstHeadersWindow replaces firstWindow without records, when a few bytes can cost a disk read.
	firstHeadersWindow = 1 << 10
	// maxKeptRecords bounds the bytes of records that are kept for a second pass over a transaction,
	// and maxKeptBlobs the bytes of the most recent blobs. Older ones are fetched again.
	maxKeptRecords = 4 << 20
	maxKeptBlobs   = 2 * maxInlineBlob
	// keptOverhead is counted for each kept record or blob.
	keptOverhead = 128
)

// iterate yields the log from a stream if possible, and otherwise through the ZEO protocol.
func (c *client) iterate(ctx context.Context, args logArgs) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		window := firstWindow
		if args.Headers {
			window = firstHeadersWindow
		}
		s, err := c.openStream(ctx, opReadLog, args, window)
		if err != nil {
			yield(nil, err)
			return
		}
		if s == nil {
			c.zeo.Load().Iterate(ctx, args.From, args.Through)(yield)
			return
		}
		defer s.close()
		r := &logReader{stream: s, args: args, noBlobs: new(atomic.Bool)}
		s.wishes = func() any { return logWishes{Passed: r.passed, NoBlobs: r.noBlobs.Load()} }
		for {
			txn, err := r.transaction()
			if txn == nil && err == nil || !yield(txn, err) || err != nil {
				return
			}
			r.pass()
		}
	}
}

// logArgsOf returns the arguments for an iteration under ctx.
func logArgsOf(ctx context.Context, from, through storage.TID) logArgs {
	return logArgs{From: from, Through: through, Headers: loadhint.ReadsHeadersOnly(ctx),
		IgnoreBlobs: loadhint.IgnoresBlobs(ctx), CheckBlobs: loadhint.BlobCheckOf(ctx) != nil, Verify: checksum.Requested(ctx),
		Salvage: checksum.IsSalvaging(ctx)}
}

// logReader decodes a log. It is not safe for concurrent use, but the blobs that it yields are.
type logReader struct {
	*stream
	args   logArgs
	failed error // once it is set, nothing more is read
	passed int64 // the number of transactions before the current one

	// The state of the current transaction.
	tid       storage.TID
	decoded   int              // the number of its records
	kept      []storage.Record // all of them, or none once they exceed maxKeptRecords
	keptBytes int
	end       byte  // the kind of the item that has ended it, or 0
	endErr    error // of itemFailed

	blobs     []*inlineBlob // oldest first
	blobBytes int
	noBlobs   *atomic.Bool // a blob was dropped unopened, and none has been opened since
}

// transaction returns the next transaction, or nil at the end.
func (r *logReader) transaction() (*storage.Transaction, error) {
	if err := r.check(); err != nil {
		return nil, err
	}
	if r.failed == nil && r.next() == io.EOF {
		return nil, nil
	}
	kind, flags := r.byte(), r.byte()
	if kind != itemTxn {
		r.unexpected(kind)
	}
	txn := &storage.Transaction{}
	txn.TID, txn.Status, txn.Size = storage.TID(r.number()), storage.TxnStatus(r.number()), int64(r.number())
	txn.User, txn.Description, txn.Extension = r.string(), r.string(), r.string()
	if r.failed != nil {
		return nil, r.failed
	}
	txn.StepsBack, txn.Python2 = flags&flagStepsBack != 0, flags&flagPython2 != 0
	if flags&flagVerified != 0 {
		checksum.IsVerifying(r.ctx) // the host has done so
	}
	clear(r.kept)
	r.tid = txn.TID
	r.decoded = 0
	r.kept = r.kept[:0]
	r.keptBytes = 0
	r.end = 0
	r.endErr = nil
	txn.Records = r.records(txn.TID, txn.Status, r.passed)
	return txn, nil
}

// pass skips the rest of the current transaction.
func (r *logReader) pass() {
	r.passed++
	for r.end == 0 && r.failed == nil {
		r.record()
	}
}

// records yields the records of a transaction, given how many precede it in the stream.
func (r *logReader) records(tid storage.TID, status storage.TxnStatus, passed int64) iter.Seq2[storage.Record, error] {
	return func(yield func(storage.Record, error) bool) {
		for i := 0; ; i++ {
			var rec storage.Record
			err := r.check()
			switch {
			case err != nil:
			case passed == r.passed && i < len(r.kept):
				rec = r.kept[i]
			case passed != r.passed || i < r.decoded || r.end == itemOmitted:
				if i == 0 {
					r.refetch(tid, status, yield)
					return
				}
				err = &storage.InvalidError{Op: "iterate", Reason: "concurrent iteration over the same records"}
			case r.end == itemEnd:
				return
			case r.end == itemFailed:
				err = r.endErr
			default:
				if rec, err = r.record(), r.failed; err == nil && r.end != 0 {
					i--
					continue
				}
			}
			if !yield(rec, err) || err != nil {
				return
			}
		}
	}
}

// refetch yields the records of a transaction from another iteration. It fails if a pack has reached the transaction since.
func (r *logReader) refetch(tid storage.TID, status storage.TxnStatus, yield func(storage.Record, error) bool) {
	args := r.args
	args.From, args.Through, args.Headers = tid, tid, false
	var failed error = loadhint.ErrPacked
	for txn, err := range r.client.iterate(r.ctx, args) {
		if err != nil {
			failed = err
			break
		}
		if txn.Status != status {
			break
		}
		txn.Records(yield)
		return
	}
	yield(storage.Record{}, failed)
}

// record decodes the next item of the current transaction. If that is no record, it sets r.end or
// r.failed.
func (r *logReader) record() (rec storage.Record) {
	kind, flags := r.byte(), r.byte()
	switch kind {
	case itemRecord:
	case itemEnd, itemOmitted:
		r.end = kind
		return rec
	case itemFailed:
		var sent wireError
		r.fail(json.Unmarshal(r.string(), &sent))
		if r.failed == nil {
			r.end, r.endErr = kind, sent.decode()
		}
		return rec
	default:
		r.unexpected(kind)
	}
	rec.OID, rec.TID, rec.DataTID = storage.OID(r.number()), storage.TID(r.number())^r.tid, storage.TID(r.number())
	if rec.Data = r.string(); rec.Data == nil && flags&flagData != 0 {
		rec.Data = []byte{}
	}
	if flags&flagBlob != 0 {
		blob := &inlineBlob{
			client:  r.client,
			oid:     rec.OID,
			tid:     rec.TID,
			mode:    heal.ModeOf(r.ctx),
			direct:  heal.IsDirect(r.ctx),
			noBlobs: r.noBlobs,
		}
		rec.OpenBlob = blob.open
		if flags&flagInline != 0 {
			r.keepBlob(blob, r.string())
		}
	}
	if r.failed != nil {
		return storage.Record{}
	}
	if flags&flagFound != 0 {
		loadhint.BlobCheckOf(r.ctx).Report(uint64(rec.OID), uint64(rec.TID))
	}
	r.decoded++
	if r.keptBytes += len(rec.Data) + keptOverhead; r.keptBytes <= maxKeptRecords {
		r.kept = append(r.kept, rec)
	} else {
		r.kept = nil
	}
	return rec
}

// inlineBlob is the blob of a record. A caller that retains the record does not retain the data.
type inlineBlob struct {
	client  *client
	oid     storage.OID
	tid     storage.TID
	mode    heal.Mode              // in which data was read
	direct  bool                   // data was read for a verification, and may be damaged
	data    atomic.Pointer[[]byte] // nil if it was not sent, or has been dropped
	opened  atomic.Bool
	noBlobs *atomic.Bool // the reader's
}

func (b *inlineBlob) open(ctx context.Context) (io.ReadCloser, error) {
	b.opened.Store(true)
	b.noBlobs.Store(false)
	suitsMode := heal.ModeOf(ctx) == b.mode && !(b.direct && heal.IsCopying(ctx))
	if data := b.data.Load(); data != nil && ctx.Err() == nil && suitsMode {
		return io.NopCloser(bytes.NewReader(*data)), nil
	}
	return b.client.OpenBlob(ctx, b.oid, b.tid)
}

// keepBlob gives b its data, and drops the oldest blobs to make space.
func (r *logReader) keepBlob(b *inlineBlob, data []byte) {
	b.data.Store(&data)
	r.blobs, r.blobBytes = append(r.blobs, b), r.blobBytes+len(data)+keptOverhead
	for r.blobBytes > maxKeptBlobs && len(r.blobs) > 1 {
		old := r.blobs[0]
		r.blobBytes -= len(*old.data.Swap(nil)) + keptOverhead
		r.blobs[0], r.blobs = nil, r.blobs[1:]
		if !old.opened.Load() && !r.blobs[max(0, len(r.blobs)-2)].opened.Load() {
			r.noBlobs.Store(true)
		}
	}
}

// fail records the first error. The stream must not end inside an item.
func (r *logReader) fail(err error) {
	if err == io.EOF || err == io.ErrUnexpectedEOF {
		err = errors.New("the host's log ends inside a transaction")
	}
	if r.failed == nil {
		r.failed = err
	}
}

func (r *logReader) unexpected(kind byte) {
	r.fail(fmt.Errorf("unexpected item %q in the host's log", kind))
}

// byte, number and string decode one field. Their results are void once r.failed is set.

func (r *logReader) byte() (b byte) {
	if r.failed == nil {
		var err error
		b, err = r.ReadByte()
		r.fail(err)
	}
	return b
}

func (r *logReader) number() (n uint64) {
	if r.failed == nil {
		var err error
		n, err = binary.ReadUvarint(r.stream)
		r.fail(err)
	}
	return n
}

func (r *logReader) string() (b []byte) {
	for left := r.number(); left > 0 && r.failed == nil; { // it grows with the data, not with the claimed length
		at, n := len(b), int(min(left, uint64(max(len(b), maxInlineBlob))))
		b = slices.Grow(b, n)[:at+n]
		_, err := io.ReadFull(r.stream, b[at:])
		r.fail(err)
		left -= uint64(n)
	}
	return slices.Clip(b)
}
