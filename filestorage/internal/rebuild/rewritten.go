package rebuild

import (
	"bytes"
	"cmp"
	"context"
	"slices"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// A conversion, such as to RelStorage and back, can reorder the records of a log and leave every transaction in its
// place. The old sums then take the sound file for a damaged one, and a repair would corrupt it, because later records
// point into the new order. So while the sums are unconfirmed, a block is examined as it is before its repair (rule Q9).

// HasMovedRecord reports whether the record of e is elsewhere in the well-formed transaction in which the index expects
// it, and the sums fail there too. No damage moves a record, so this needs no source.
func HasMovedRecord(ctx context.Context, src *logfile.File, e oidindex.Entry, size int64) bool {
	if _, fails := src.Fails(e.Pos); !fails {
		return false
	}
	b := Examine(ctx, src, e.Pos, size)
	for _, t := range b.soundTxns() {
		if e.Pos < t.Records() || e.Pos >= t.End() {
			continue
		}
		var positions []int64
		bad, err := b.disk.EachRecord(t.TxnHeader, func(rec datafs.RecordHeader) {
			if rec.OID == e.OID {
				positions = append(positions, rec.Pos)
			}
		})
		return bad == nil && err == nil && len(positions) > 0 && !slices.Contains(positions, e.Pos)
	}
	return false
}

// blockTxn is a transaction with those of its records that have bytes in a block.
type blockTxn struct {
	datafs.TxnHeader
	inBlock []datafs.RecordHeader
}

// IsSound reports whether the transactions of the block are well formed. b may be nil.
func (b *Block) IsSound() bool { return b.soundTxns() != nil }

// soundTxns returns the transactions of the block, or nil unless recordsInBlock finds them all sound. b may be nil.
func (b *Block) soundTxns() (txns []blockTxn) {
	if b == nil || b.Unreadable {
		return nil
	}
	for pos := b.start; pos < b.end; {
		h, records, sound := b.recordsInBlock(pos)
		if !sound {
			return nil
		}
		txns, pos = append(txns, blockTxn{h, records}), h.Next()
	}
	return txns
}

// examine compares the block, as it is, with from. It is decided if their records are the same, unless other
// metadata needs a full search. The block is then repaired with good, is left to the next source, or fails the storage as
// rewritten. An error means that from is unreachable, or damaged and left to a greater effort. The search is complete
// whatever the effort, because a later source could otherwise undo what another program has written.
func (b *Block) examine(from heal.Source, level effort) (good []byte, decided bool, _ error) {
	txns := b.soundTxns()
	if txns == nil {
		return nil, false, nil
	}
	proven := func(t blockTxn) bool {
		_, hasSum, matches, _ := b.disk.VerifyChecksum(t.TxnHeader)
		return hasSum && matches
	}
	unproven := slices.DeleteFunc(slices.Clone(txns), proven)
	like, err := b.compare(from, heal.Strict, unproven)
	if isCorrupt(err) {
		if level < merging {
			return nil, false, err
		}
		like, err = b.compare(from, heal.Skipping, unproven)
		like.damaged = true
	}
	switch {
	case isUnreachable(err):
		return nil, false, err
	case !like.records:
		return nil, false, nil
	case like.damaged: // both were rewritten, or a damaged file was copied; only a further source or a person can tell
		return nil, like.metadata, nil
	}
	search, mayHaveAcceptedIt := merging, b.owner.IsLost(b.Offset) && !heal.IsArchive(from)
	if mayHaveAcceptedIt {
		search = likelyOnly
	}
	good, e, err := b.encodeFrom(from, heal.Strict, search)
	if err = cmp.Or(err, e.lookupErr); good == nil && isUnreachable(err) {
		return nil, false, err
	}
	changesWhatIsRight := func(t blockTxn) bool {
		first, end := t.Records(), t.End()
		if proven(t) {
			first, end = t.Pos, t.Next()
		}
		lo, hi := max(first, b.Offset)-b.Offset, min(end, b.end)-b.Offset
		return lo < hi && !bytes.Equal(good[lo:hi], b.Data[lo:hi])
	}
	switch {
	case good != nil && !slices.ContainsFunc(txns, changesWhatIsRight):
		b.changesIndex = e.correctsIndexedBytes(good)
		return good, true, nil
	case good != nil, like.metadata && !mayHaveAcceptedIt:
		b.owner.SetOutdated()
	}
	return nil, like.metadata, nil
}

// recordsInBlock returns the transaction at pos, and those of its records that have bytes in the block. sound is false
// unless they are well formed, and each pointer leads to a record of its own object.
func (b *Block) recordsInBlock(pos int64) (h datafs.TxnHeader, records []datafs.RecordHeader, sound bool) {
	h, bad, err := b.disk.Header(pos)
	if bad == nil && err == nil {
		bad, err = b.disk.Trailer(h)
	}
	if bad != nil || err != nil || h.Status == datafs.StatusCheckpoint {
		return h, nil, false
	}
	at := h.Records()
	if pos == b.first.Pos {
		at = max(at, b.resume)
	}
	for at < min(h.End(), b.end) {
		rec, bad, err := b.disk.Record(at, h)
		if bad != nil || err != nil {
			return h, nil, false
		}
		for _, pointer := range []int64{rec.Prev, rec.Back} {
			if _, ok := b.recordAt(pointer, rec.OID); pointer != 0 && !ok {
				return h, nil, false
			}
		}
		if at = rec.Next(); at > b.Offset {
			records = append(records, rec)
		}
	}
	return h, records, true
}

// recordAt returns the record of oid at pos, as the disk has it.
func (b *Block) recordAt(pos int64, oid storage.OID) (_ datafs.RecordHeader, ok bool) {
	if pos == 0 {
		return datafs.RecordHeader{}, false
	}
	var raw [datafs.MaxRecordHeaderLen]byte
	n, _ := b.ReadAt(raw[:], pos)
	rec, bad := datafs.ParseRecordHeader(raw[:n], pos, b.disk.End)
	return rec, bad == nil && rec.OID == oid
}

// likeness is what a source has in common with some transactions of this file.
type likeness struct {
	records, metadata bool
	damaged           bool // it does not find them intact either
}

// compare reads txns from a source. Their records may have another order there.
func (b *Block) compare(from heal.Source, mode heal.Mode, txns []blockTxn) (like likeness, err error) {
	if len(txns) == 0 {
		return like, nil
	}
	finder := pointerFinder{b: b, mode: mode}
	ctx, cancel := finder.sourceContext()
	defer cancel()
	like.metadata = true
	for t, err := range from.Iterate(ctx, txns[0].TID, txns[len(txns)-1].TID) {
		if err != nil {
			return likeness{}, err
		}
		if t.TID != txns[0].TID {
			continue
		}
		extension := t.Extension
		if checksum.IsDamaged(uint64(t.TID), extension) {
			like.damaged, extension = true, checksum.Unmarked(uint64(t.TID), extension)
		}
		own, err := b.disk.Meta(txns[0].TxnHeader)
		like.metadata = like.metadata && err == nil && bytes.Equal(own.User, t.User) && bytes.Equal(own.Description, t.Description) && bytes.Equal(own.Extension, extension)
		if same, err := b.hasRecords(ctx, from, t, txns[0]); !same {
			return likeness{}, err
		}
		if txns = txns[1:]; len(txns) == 0 {
			like.records = true
			return like, nil
		}
	}
	return likeness{}, nil
}

// hasRecords reports whether transaction t of from has the records of own.
func (b *Block) hasRecords(ctx context.Context, from heal.Source, t *storage.Transaction, own blockTxn) (bool, error) {
	unseen := slices.Clone(own.inBlock)
	for theirs, err := range t.Records {
		deadline.Report(b.ctx)
		if err != nil {
			return false, err
		}
		unseen = slices.DeleteFunc(unseen, func(rec datafs.RecordHeader) bool {
			return rec.OID == theirs.OID && b.hasData(rec, theirs.Data)
		})
		if len(unseen) == 0 {
			return b.followSamePredecessors(ctx, from, own)
		}
	}
	return len(unseen) == 0, nil
}

// hasData reports whether rec has the given data, itself or through its back pointers.
func (b *Block) hasData(rec datafs.RecordHeader, data []byte) bool {
	for ok := true; rec.Size == 0 && rec.Back != 0; {
		if rec, ok = b.recordAt(rec.Back, rec.OID); !ok {
			return false
		}
	}
	if rec.Size != int64(len(data)) {
		return false
	}
	own := make([]byte, len(data))
	return b.disk.Read(own, rec.Data()) == nil && bytes.Equal(own, data)
}

// followSamePredecessors reports whether no record points to another previous revision than from has. A flipped bit can
// turn a pointer into 0, or into the position of another record of the same object.
func (b *Block) followSamePredecessors(ctx context.Context, from heal.Source, t blockTxn) (bool, error) {
	if t.Status == storage.StatusPacked {
		return true, nil
	}
	for _, rec := range t.inBlock {
		theirs, err := from.LoadBefore(ctx, rec.OID, rec.TID)
		deadline.Report(b.ctx)
		if errtype.Is[*storage.NotFoundError](err) || errtype.Is[*storage.UnsupportedError](err) {
			continue
		}
		if own, _ := b.recordAt(rec.Prev, rec.OID); err != nil || own.TID != theirs.Serial && own.TID != rec.TID {
			return false, err
		}
	}
	return true, nil
}
