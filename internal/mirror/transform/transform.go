// Package transform implements raidstorage.WithCodec. A stored record is:
//
//	pickleref.CodecMark, Encode(record, CRC-32C of the record in big-endian order)
//
// The checksum detects a wrong key or damage whatever the codec. It is inside the encoding, because it would
// otherwise let a reader of the file test guesses of an encrypted record.
package transform

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/storage"
)

// Codec is raidstorage.Codec.
type Codec interface {
	Encode([]byte) ([]byte, error)
	Decode([]byte) ([]byte, error)
}

// Backend returns b with its records encoded.
func Backend(b storage.Backend, codec Codec) storage.Backend {
	f, open := format{codec}, b.Open
	if b.Identity != "" {
		b.Identity += " with a codec"
	}
	invalid := f.checkCodec()
	if open == nil {
		invalid = &storage.InvalidError{Op: "codec", Reason: "the backend has no Open function"}
	}
	if b.Err == nil {
		b.Err = invalid
	}
	b.Open = func(ctx context.Context) (storage.Storage, error) {
		if invalid != nil {
			return nil, invalid
		}
		ctx = openargs.With(ctx, func(a *openargs.Args) {
			a.BelowCodec = true
			if a.Peers != nil {
				a.Peers = peers{a.Peers, f}
			}
		})
		inner, err := open(ctx)
		if inner == nil || err != nil {
			return nil, err
		}
		stray, err := f.checkStored(ctx, inner)
		if err != nil {
			return nil, errors.Join(err, inner.Close())
		}
		s := wrap(inner, f)
		s.stray = stray
		return s, nil
	}
	return b
}

// format converts between records and their stored form. The codec shares no memory with its callers. Its errors
// become text, because their types must not decide how a mirror classifies a failure.
type format struct{ codec Codec }

func sum(record []byte) uint32 { return crc32.Checksum(record, crc32.MakeTable(crc32.Castagnoli)) }

// encode returns the stored form of record, which is known to decode again. Nil, which marks a deletion, stays nil, and
// empty data is left for the storage to reject.
func (f format) encode(record []byte) ([]byte, error) {
	if len(record) == 0 {
		return record, nil
	}
	data := append(make([]byte, 0, len(record)+crc32.Size), record...)
	encoded, err := f.codec.Encode(binary.BigEndian.AppendUint32(data, sum(record)))
	if err != nil {
		return nil, &storage.InvalidError{Op: "codec", Reason: "Encode failed: " + err.Error()}
	}
	stored := slices.Concat([]byte(pickleref.CodecMark), encoded)
	if _, err := f.decode(stored); err != nil { // every backend with this codec would lose the record
		return nil, &storage.InvalidError{Op: "codec", Reason: "Decode does not reverse Encode: " + err.Error()}
	}
	return stored, nil
}

var errUnmarked = errors.New("it was not written through a codec")

// decode is a [pickleref.Decoder].
func (f format) decode(stored []byte) ([]byte, error) {
	if len(stored) == 0 {
		return stored, nil
	}
	if !pickleref.HasCodecMark(stored) {
		return nil, errUnmarked
	}
	data, err := f.codec.Decode(bytes.Clone(stored[len(pickleref.CodecMark):]))
	if err != nil {
		return nil, errors.New("the codec cannot decode it: " + err.Error())
	}
	end := len(data) - crc32.Size
	if end <= 0 || binary.BigEndian.Uint32(data[end:]) != sum(data[:end]) {
		return nil, errors.New("the codec decodes it to other data than was stored")
	}
	return bytes.Clone(data[:end]), nil
}

// checkCodec returns an error if a sample shows that the codec cannot be used.
func (f format) checkCodec() error {
	if f.codec == nil {
		return &storage.InvalidError{Op: "codec", Reason: "the codec is nil"}
	}
	sample := bytes.Repeat([]byte("a sample record "), 64)
	first, err := f.encode(sample)
	if err != nil {
		return err
	}
	if _, err := f.encode([]byte("another record")); err != nil { // a codec may remember its last result
		return err
	}
	again, err := f.encode(sample)
	if err == nil && !bytes.Equal(first, again) {
		const reason = "Encode is not deterministic: equal data must give equal bytes, so a nonce must be derived from the data"
		return &storage.InvalidError{Op: "codec", Reason: reason}
	}
	return err
}

// MismatchError reports that a storage was not filled through the codec with which it is opened, or lacks its codec.
// No retry can succeed.
type MismatchError struct {
	Stray bool // the codec is right, but the last transaction was written without it
	cause storage.InvalidError
}

func (e *MismatchError) Error() string { return e.cause.Error() }
func (e *MismatchError) Unwrap() error { return &e.cause }

// maxSampled is the number of records at each end of the log that checkStored may try.
const maxSampled = 16

// checkStored returns an error if s was filled without the codec. Otherwise a wrong key would look like damage, which a
// resync replaces, and commits would mix two keys in one log. One record that decodes is proof enough.
// stray is the tid of the last transaction if that was written without a codec, and otherwise 0.
func (f format) checkStored(ctx context.Context, s storage.Storage) (stray storage.TID, _ error) {
	ctx = heal.WithMode(loadhint.IgnoreBlobs(ctx), heal.Strict) // damage is an error, and starts no repair
	last, err := s.LastTID(ctx)
	if err != nil {
		return 0, err
	}
	var mismatch error
	for _, from := range []storage.TID{last, 0} {
		records, err := intactRecords(ctx, s, from, last, maxSampled)
		if err != nil && !errtype.Is[*storage.CorruptError](err) {
			return 0, err
		}
		for _, r := range records {
			_, err := f.decode(r.Data)
			if err == nil {
				return stray, nil
			}
			if from == last && errors.Is(err, errUnmarked) {
				stray = last
			}
			mismatch = &MismatchError{cause: storage.InvalidError{Op: s.Name(), Reason: fmt.Sprintf(
				"the storage was filled with another codec or key, or without one (record of object %v in transaction %v: %v)",
				r.OID, r.TID, err)}}
		}
	}
	return 0, mismatch
}

// CheckLastWrite returns a [*MismatchError] if s has a codec, but another program has written its last transaction
// without one. No other backend can copy that transaction.
func CheckLastWrite(s storage.Storage) error {
	for e := range codecs(s) {
		if e.stray != 0 {
			return &MismatchError{Stray: true, cause: storage.InvalidError{Op: s.Name(), Reason: fmt.Sprintf(
				"another program has written transaction %v without the codec; move this backend's files away, and let the mirror "+
					"fill it again with Mirror.Recover, or name it in Config.Force if no other backend has the data", e.stray)}}
		}
	}
	return nil
}

// CheckUnencoded returns a [*MismatchError] if s yields records that were written through a codec. It reads one record at
// each end of the log, and repairs nothing.
func CheckUnencoded(ctx context.Context, s storage.Storage) error {
	ctx = heal.WithMode(loadhint.IgnoreBlobs(ctx), heal.Unchecked)
	last, err := s.LastTID(ctx)
	if last == 0 || err != nil {
		return err
	}
	for _, from := range []storage.TID{last, 0} {
		records, err := intactRecords(ctx, s, from, last, 1)
		if err != nil && !errtype.Is[*storage.CorruptError](err) {
			return err
		}
		if len(records) > 0 && pickleref.HasCodecMark(records[0].Data) {
			return &MismatchError{cause: storage.InvalidError{Op: s.Name(),
				Reason: "the storage was filled with a codec, and needs that codec: pass both to raidstorage.WithCodec"}}
		}
	}
	return nil
}

// intactRecords returns the first limit records with data in a range of the log, except those that are known to be
// damaged. The result is also valid with an error.
func intactRecords(ctx context.Context, s storage.Storage, from, through storage.TID, limit int) (records []storage.Record, _ error) {
	for txn, err := range s.Iterate(ctx, from, through) {
		if err != nil {
			return records, err
		}
		storage.StillOpening(ctx)
		if compare.IsDamaged(txn) {
			continue
		}
		for r, err := range txn.Records {
			if err != nil {
				return records, err
			}
			if r.Data != nil {
				records = append(records, r)
			}
			if len(records) == limit {
				return records, nil
			}
		}
	}
	return records, nil
}
