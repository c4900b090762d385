package transform

import (
	"context"
	"io"
	"iter"
	"reflect"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/txlink"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/storage"
)

// encoded is a storage that keeps its records encoded in another. It overrides the methods that carry stored records.
// RefersTo and CheckRecord only parse their argument, so they get the original.
type encoded struct {
	storage.Forwarder
	format

	findsGarbage bool        // the storage below can read the references of its records
	stray        storage.TID // see checkStored
}

// codecs yields the storages with a codec among s and those that it wraps.
func codecs(s storage.Storage) iter.Seq[*encoded] {
	return func(yield func(*encoded) bool) {
		for {
			if e, ok := s.(*encoded); ok && !yield(e) {
				return
			}
			wrapper, ok := s.(interface{ Unwrap() storage.Storage })
			if !ok {
				return
			}
			s = wrapper.Unwrap()
		}
	}
}

// HidesReferences reports whether s has a codec below which no storage can read the references of its records.
func HidesReferences(s storage.Storage) bool {
	for e := range codecs(s) {
		if !e.findsGarbage {
			return true
		}
	}
	return false
}

func wrap(inner storage.Storage, f format) *encoded {
	return &encoded{Forwarder: storage.Forwarder{Inner: inner}, format: f, findsGarbage: installDecoder(inner, f.decode)}
}

// installDecoder gives decode, preceded by any other codecs on the way, to the storage below s that collects garbage. It
// reports whether there is one.
func installDecoder(s storage.Storage, decode pickleref.Decoder) bool {
	switch s := s.(type) {
	case *encoded:
		return installDecoder(s.Inner, func(stored []byte) ([]byte, error) {
			record, err := s.decode(stored)
			if err != nil {
				return nil, err
			}
			return decode(record)
		})
	case interface{ Unwrap() storage.Storage }:
		return installDecoder(s.Unwrap(), decode)
	}
	return pickleref.SetDecoder(s, decode)
}

// Supports implements [storage.Wrapper].
func (s *encoded) Supports(capability reflect.Type) bool {
	switch capability {
	case reflect.TypeFor[storage.KeptFinder](), reflect.TypeFor[storage.StagedPacker](): // they follow references
		return s.findsGarbage && s.Forwarder.Supports(capability)
	case reflect.TypeFor[storage.Undoer]():
		return !s.undoLosesBlobs() && s.Forwarder.Supports(capability)
	}
	return s.Forwarder.Supports(capability)
}

// undoLosesBlobs reports whether the storage below recognizes blobs only by their records, as Python's server does.
func (s *encoded) undoLosesBlobs() bool {
	needsPickle := txlink.CheckBlobRecord(txlink.Of(s.Inner), []byte(pickleref.CodecMark)) != nil
	return needsPickle && s.Forwarder.Supports(reflect.TypeFor[storage.BlobLoader]())
}

// NewBlobFilter implements [txlink.BlobFilterer].
func (s *encoded) NewBlobFilter() txlink.BlobFilter { return txlink.NewBlobFilter(s.Inner) }

// original decodes the stored record of oid in transaction tid.
func (s *encoded) original(oid storage.OID, tid storage.TID, stored []byte) ([]byte, error) {
	record, err := s.decode(stored)
	if err != nil {
		return nil, &storage.CorruptError{Storage: s.Name(), Offset: -1, OID: oid, TID: tid, Reason: "unreadable record: " + err.Error()}
	}
	return record, nil
}

// LoadBefore implements [storage.Storage].
func (s *encoded) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	rev, err := s.Inner.LoadBefore(ctx, oid, before)
	if err == nil {
		rev.Data, err = s.original(oid, rev.Serial, rev.Data)
	}
	if err != nil {
		return storage.Revision{}, err
	}
	return rev, nil
}

// Iterate implements [storage.Storage].
func (s *encoded) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	decode := s.decodeRecord
	if loadhint.ReadingOf(ctx).Fingerprint {
		decode = s.decodeIfIntact
	}
	return mapLog(s.Inner.Iterate(ctx, from, through), decode)
}

func (s *encoded) decodeIfIntact(r *storage.Record) error {
	if record, err := s.decode(r.Data); err == nil {
		r.Data = record
	}
	return nil
}

// CurrentRecords implements [storage.RecordIterator].
func (s *encoded) CurrentRecords(ctx context.Context, from storage.OID) iter.Seq2[storage.Record, error] {
	return mapRecords(s.Forwarder.CurrentRecords(ctx, from), s.decodeRecord)
}

func (s *encoded) decodeRecord(r *storage.Record) (err error) {
	r.Data, err = s.original(r.OID, r.TID, r.Data)
	return err
}

// mapLog yields the transactions of log with their records changed by edit.
func mapLog(log iter.Seq2[*storage.Transaction, error], edit func(*storage.Record) error) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		log(func(txn *storage.Transaction, err error) bool {
			if err != nil {
				return yield(nil, err)
			}
			edited := *txn
			edited.Records = mapRecords(txn.Records, edit)
			return yield(&edited, nil)
		})
	}
}

func mapRecords(records iter.Seq2[storage.Record, error], edit func(*storage.Record) error) iter.Seq2[storage.Record, error] {
	return func(yield func(storage.Record, error) bool) {
		for r, err := range records {
			if err == nil {
				err = edit(&r)
			}
			if !yield(r, err) || err != nil {
				return
			}
		}
	}
}

// History implements [storage.Historian]. It loads each revision for its original size.
func (s *encoded) History(ctx context.Context, oid storage.OID, limit int) ([]storage.TxnInfo, error) {
	infos, err := s.Forwarder.History(ctx, oid, limit)
	if err != nil {
		return nil, err
	}
	for i, info := range infos {
		if info.Size == 0 {
			continue
		}
		record, err := storage.LoadSerial(ctx, s, oid, info.TID)
		if wasPacked := errtype.Is[*storage.NotFoundError](err); err != nil && !wasPacked {
			return nil, err
		}
		infos[i].Size = int64(len(record))
	}
	return infos, nil
}

// Pack implements [storage.Packer].
func (s *encoded) Pack(ctx context.Context, opts storage.PackOptions) error {
	usesList := opts.Decided && s.Forwarder.Supports(reflect.TypeFor[storage.GarbageFinder]())
	if opts.GC && !usesList && !s.findsGarbage {
		return s.cannotFindGarbage()
	}
	return s.Forwarder.Pack(ctx, opts)
}

// FindGarbage implements [storage.GarbageFinder].
func (s *encoded) FindGarbage(ctx context.Context, through storage.TID, decide func(context.Context) error) ([]storage.OID, error) {
	if !s.findsGarbage {
		return nil, s.cannotFindGarbage()
	}
	return s.Forwarder.FindGarbage(ctx, through, decide)
}

// cannotFindGarbage returns the error that [storage.Packer] specifies for unreadable references. A mirror then asks
// another backend.
func (s *encoded) cannotFindGarbage() error {
	return &garbageError{storage.CorruptError{Storage: s.Name(), Offset: -1, Reason: "the records are encoded"}}
}

type garbageError struct{ cause storage.CorruptError }

func (e *garbageError) Error() string {
	const reason = "below a codec, only a file or memory storage can read the references of its records"
	return "storage " + e.cause.Storage + ": cannot collect garbage: " + reason
}

func (e *garbageError) Unwrap() error { return &e.cause }

// Prove implements [storage.Prover].
func (s *encoded) Prove(ctx context.Context, tid storage.TID, with *storage.Record) (storage.Proof, error) {
	if with != nil {
		stored := *with
		if err := s.encodeRecord(&stored); err != nil {
			return storage.ProofNone, err
		}
		with = &stored
	}
	return s.Forwarder.Prove(ctx, tid, with)
}

// MendRecord implements [storage.Mender]. It serves for a record that was wrong before it was encoded. Later damage makes
// the record unreadable, and is repaired below; see peers.
func (s *encoded) MendRecord(ctx context.Context, oid storage.OID, tid storage.TID, damaged, good []byte) (kept string, err error) {
	if damaged, err = s.encode(damaged); err != nil {
		return "", err
	}
	if good, err = s.encode(good); err != nil {
		return "", err
	}
	return s.Forwarder.MendRecord(ctx, oid, tid, damaged, good)
}

func (f format) encodeRecord(r *storage.Record) (err error) {
	r.Data, err = f.encode(r.Data)
	return err
}

// Begin implements [storage.Storage].
func (s *encoded) Begin(ctx context.Context, meta storage.Meta) (storage.Txn, error) {
	inner, err := s.Inner.Begin(ctx, meta)
	if err != nil {
		return nil, err
	}
	return txn{storage.TxnForwarder{Inner: inner}, s}, nil
}

// txn encodes the records that are staged in a transaction.
type txn struct {
	storage.TxnForwarder
	s *encoded
}

// Store implements [storage.Txn].
func (t txn) Store(ctx context.Context, oid storage.OID, serial storage.TID, data []byte) error {
	stored, err := t.s.encode(data)
	if err != nil {
		return err
	}
	return t.Inner.Store(ctx, oid, serial, stored)
}

// StoreBlob implements [storage.BlobTxn].
func (t txn) StoreBlob(ctx context.Context, oid storage.OID, serial storage.TID, data []byte, blob io.Reader) error {
	stored, err := t.s.encode(data)
	if err != nil {
		return err
	}
	return t.TxnForwarder.StoreBlob(ctx, oid, serial, stored, blob)
}

// Restore implements [storage.Txn].
func (t txn) Restore(ctx context.Context, record storage.Record) error {
	if err := t.s.encodeRecord(&record); err != nil {
		return err
	}
	return t.Inner.Restore(ctx, record)
}

// Undo implements [storage.UndoTxn].
func (t txn) Undo(ctx context.Context, tid storage.TID) error {
	if t.s.undoLosesBlobs() {
		return &storage.UnsupportedError{Storage: t.s.Name(), Capability: "undo below a codec, because Python's server would lose blobs"}
	}
	return t.TxnForwarder.Undo(ctx, tid)
}
