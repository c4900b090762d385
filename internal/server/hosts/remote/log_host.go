package remote

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"io"

	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// The stream of opReadLog is a sequence of items. Each has a kind and flags, one byte each, and then
// its fields. A number is a varint, and a string is its length followed by its bytes.
//
//	itemTxn      tid, status, size, user, description, extension
//	itemRecord   oid, tid XOR the transaction's, data tid, data, and with flagInline the blob
//	itemEnd      the transaction has no further records
//	itemOmitted  the leader has not asked for its further records
//	itemFailed   its further records cannot be read: a wireError, as a string of JSON
//
// One of the last three ends each transaction. An error in the records does not end the stream,
// because a caller that does not read them must not see it. These values are part of the released
// protocol.
const (
	itemTxn     = 'T'
	itemRecord  = 'R'
	itemEnd     = 'E'
	itemOmitted = 'O'
	itemFailed  = 'F'

	flagStepsBack = 1 // of itemTxn
	flagPython2   = 2
	flagVerified  = 4 // the backend has verified the transaction's checksum

	flagData   = 1 // of itemRecord: the data is not nil
	flagBlob   = 2
	flagInline = 4
	flagFound  = 8 // the blob exists; see logArgs.CheckBlobs
)

// maxInlineBlob is the size of the largest blob that travels with its record. A larger one takes
// longer than the round trip that fetches it.
const maxInlineBlob = 4 << 20

// logArgs are the arguments of opReadLog.
type logArgs struct {
	From, Through storage.TID
	Headers       bool // omit all records
	IgnoreBlobs   bool // see loadhint.IgnoreBlobs
	CheckBlobs    bool // see loadhint.CheckBlobs
	Verify        bool // see checksum.Verifying
	Salvage       bool `json:",omitempty"` // see checksum.Salvaging
}

// logWishes accompany the leader's grants. They save the host from reading what the caller skips.
type logWishes struct {
	Passed  int64 // the number of transactions that the caller has finished with
	NoBlobs bool  // the caller does not open blobs
}

// logSender writes a log to a stream.
type logSender struct {
	*streamWriter
	session *session // nil on a leader
	args    logArgs
	wishes  logWishes
	begun   int64  // the number of transactions
	item    []byte // reused for the fields before the strings
	blob    bytes.Buffer
}

// sendLog executes opReadLog.
func (h *rpcHandler) sendLog(req rpcRequest, from heal.Source) error {
	w := &logSender{streamWriter: h.newStreamWriter(req), session: h.session}
	if err := req.decode(&w.args); err != nil {
		return err
	}
	ctx := w.ctx
	if w.args.IgnoreBlobs {
		ctx = loadhint.IgnoreBlobs(ctx)
	}
	if w.args.Headers {
		ctx = loadhint.HeadersOnly(ctx)
	}
	if w.args.Verify {
		ctx = checksum.Verifying(ctx)
	}
	if w.args.Salvage {
		ctx = checksum.Salvaging(ctx)
	}
	for txn, err := range from.Iterate(ctx, w.args.From, w.args.Through) {
		if err == nil {
			err = w.transaction(ctx, txn)
		}
		if err != nil {
			return w.end(err)
		}
	}
	return w.end(nil)
}

func (w *logSender) transaction(ctx context.Context, txn *storage.Transaction) error {
	w.begun++
	flags := flagIf(txn.StepsBack, flagStepsBack) | flagIf(txn.Python2, flagPython2) | flagIf(checksum.Honored(ctx), flagVerified)
	w.begin(itemTxn, flags, uint64(txn.TID), uint64(cmp.Or(txn.Status, storage.StatusNormal)), uint64(txn.Size))
	w.string(txn.User)
	w.string(txn.Description)
	w.string(txn.Extension)
	if err := w.step(); err != nil || w.args.Headers {
		w.begin(itemOmitted, 0)
		return w.err
	}
	for r, err := range txn.Records {
		if err != nil {
			text, _ := json.Marshal(encodeError(err))
			w.begin(itemFailed, 0)
			w.string(text)
			return w.err
		}
		w.takeWishes(&w.wishes)
		if w.wishes.Passed >= w.begun {
			w.begin(itemOmitted, 0)
			return w.err
		}
		w.record(ctx, txn.TID, r)
		if err := w.step(); err != nil {
			return err
		}
	}
	w.begin(itemEnd, 0)
	return w.err
}

func (w *logSender) record(ctx context.Context, tid storage.TID, r storage.Record) {
	inline := r.OpenBlob != nil && !w.args.IgnoreBlobs && !w.args.CheckBlobs && !w.wishes.NoBlobs && w.readBlob(ctx, r)
	flags := flagIf(r.Data != nil, flagData) | flagIf(r.OpenBlob != nil, flagBlob) | flagIf(inline, flagInline)
	if r.OpenBlob != nil && w.args.CheckBlobs && w.session != nil {
		stamp, err := w.session.BlobStamp(ctx, r.OID, r.TID) // after an error, the leader asks again
		flags |= flagIf(err == nil && stamp != "", flagFound)
	}
	w.begin(itemRecord, flags, uint64(r.OID), uint64(r.TID^tid), uint64(r.DataTID))
	w.string(r.Data)
	if inline {
		w.string(w.blob.Bytes())
	}
}

// readBlob reads the blob of r into w.blob. It returns false if the blob is too large or cannot be
// read. A caller that opens it then gets the blob, or the error, from the backend.
func (w *logSender) readBlob(ctx context.Context, r storage.Record) bool {
	if !heal.IsDirect(ctx) { // the leader may copy it, so it must not be damaged
		ctx = heal.ForCopy(ctx)
	}
	blob, err := r.OpenBlob(ctx)
	if err != nil {
		return false
	}
	defer blob.Close()
	w.blob.Reset()
	n, err := w.blob.ReadFrom(io.LimitReader(blob, maxInlineBlob+1))
	return err == nil && n <= maxInlineBlob
}

// begin writes the start of an item.
func (w *logSender) begin(kind, flags byte, numbers ...uint64) {
	w.item = append(w.item[:0], kind, flags)
	for _, n := range numbers {
		w.item = binary.AppendUvarint(w.item, n)
	}
	w.write(w.item)
}

func (w *logSender) string(b []byte) {
	w.item = binary.AppendUvarint(w.item[:0], uint64(len(b)))
	w.write(w.item)
	w.write(b)
}

func flagIf(set bool, flag byte) byte {
	if set {
		return flag
	}
	return 0
}
