package filestorage

import (
	"bytes"
	"context"
	"errors"
	"slices"

	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/internal/base/deadline"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/mirror/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// A conversion, such as to RelStorage and back, can reorder the records of a log and leave every transaction in its
// place. The old sums then take the sound file for a damaged one, and a repair would corrupt it, because later records
// point into the new order. So while the sums are unconfirmed, a block is examined as it is before its repair (rule Q9).

// errRewritten ends the use of a storage whose sums and index belong to an earlier state of its file. Closing it marks
// the file as rewritten. After a crash, a read comes to the same result again.
var errRewritten = errors.New("another program has rewritten the data file, so it must be opened again and compared")

func (s *Storage) failRewritten() error {
	s.outdated.Store(true)
	s.queue.Fail("the checksums are outdated", errRewritten)
	return s.ioError("read", errRewritten)
}

// markOutdated durably marks the file after failRewritten. The caller has exclusive access.
func (s *Storage) markOutdated() error {
	if err := s.markRewritten(true); err != nil {
		return err
	}
	return s.data.FS.SyncDir(s.path)
}

// examineAt locates the block that contains off, in a file of size bytes whose reads are not checked yet. It returns
// nil if that is impossible.
func (s *Storage) examineAt(ctx context.Context, off, size int64) *rebuild {
	end, _ := s.f.Committed()
	d := &logfile.Damage{Offset: off - off%logfile.BlockSize, Before: s.f.Raw()}
	d.Data = make([]byte, min(logfile.BlockSize, end-d.Offset))
	b := rebuilder{s, s.f}.begin(ctx, d, size)
	if _, err := s.f.Raw().ReadAt(d.Data, d.Offset); err != nil || b.locate() != nil {
		return nil
	}
	return b
}

// isSound reports whether recordsInBlock finds each transaction of the block sound. b may be nil.
func (b *rebuild) isSound() bool {
	if b == nil {
		return false
	}
	for pos := b.start; pos < b.end; {
		h, _, sound := b.recordsInBlock(pos)
		if pos = h.next(); !sound {
			return false
		}
	}
	return true
}

// mayBeRewrittenLike reports whether the block is sound, and has the same records as a source that fails its own sums.
// Either both were rewritten, or a damaged file was copied. Neither is helped by a repair, and only a person can tell.
func (b *rebuild) mayBeRewrittenLike(from heal.Source) bool {
	if !b.src.Unconfirmed() {
		return false
	}
	alike, _ := b.onlyStoresDifferently(from, heal.Skipping, nil)
	return alike
}

// onlyStoresDifferently reports whether the block has the same records as from, with valid pointers, although good
// would change them. good satisfies the sum, or is nil if nothing was found that does.
func (b *rebuild) onlyStoresDifferently(from heal.Source, mode heal.Mode, good []byte) (bool, error) {
	if b.Unreadable {
		return false, nil
	}
	changesSound := good == nil
	examined := make(map[txnHeader][]recordHeader)
	for pos := b.start; pos < b.end; {
		h, records, sound := b.recordsInBlock(pos)
		if !sound {
			return false, nil
		}
		soundFrom, soundTo := h.pos, h.next()
		if _, hasSum, matches, _ := b.disk.verifyChecksum(h); !hasSum || !matches {
			examined[h], soundFrom, soundTo = records, h.records(), h.end()
		}
		if lo, hi := max(soundFrom, b.Offset)-b.Offset, min(soundTo, b.end)-b.Offset; good != nil && lo < hi {
			changesSound = changesSound || !bytes.Equal(good[lo:hi], b.Data[lo:hi])
		}
		pos = h.next()
	}
	if !changesSound { // only metadata differs, and its repair moves nothing
		return false, nil
	}
	finder := newPointerFinder(b, from, mode)
	ctx, cancel := finder.sourceContext()
	defer cancel()
	for h, records := range examined {
		if same, err := b.sourceHas(ctx, from, h, records, good == nil); !same {
			return false, err
		}
	}
	return true, nil
}

// recordsInBlock returns the transaction at pos, and those of its records that have bytes in the block. sound is false
// unless they are well formed, and each pointer leads to a record of its own object.
func (b *rebuild) recordsInBlock(pos int64) (h txnHeader, records []recordHeader, sound bool) {
	h, bad, err := b.disk.header(pos)
	if bad == nil && err == nil {
		bad, err = b.disk.trailer(h)
	}
	if bad != nil || err != nil || h.status == statusCheckpoint {
		return h, nil, false
	}
	at := h.records()
	if pos == b.first.pos {
		at = max(at, b.resume)
	}
	for at < min(h.end(), b.end) {
		rec, bad, err := b.disk.record(at, h)
		if bad != nil || err != nil {
			return h, nil, false
		}
		for _, pointer := range []int64{rec.prev, rec.back} {
			if _, ok := b.recordAt(pointer, rec.oid); pointer != 0 && !ok {
				return h, nil, false
			}
		}
		if at = rec.next(); at > b.Offset {
			records = append(records, rec)
		}
	}
	return h, records, true
}

// recordAt returns the record of oid at pos, as the disk has it.
func (b *rebuild) recordAt(pos int64, oid storage.OID) (_ recordHeader, ok bool) {
	if pos == 0 {
		return recordHeader{}, false
	}
	var raw [maxRecordHeaderLen]byte
	n, _ := b.ReadAt(raw[:], pos)
	rec, bad := parseRecordHeader(raw[:n], pos, b.disk.end)
	return rec, bad == nil && rec.oid == oid
}

// sourceHas reports whether transaction h of from has the given records of this file, and with withMeta also its
// metadata.
func (b *rebuild) sourceHas(ctx context.Context, from heal.Source, h txnHeader, records []recordHeader, withMeta bool) (bool, error) {
	for t, err := range from.Iterate(ctx, h.tid, h.tid) {
		if err != nil {
			return false, err
		}
		own, err := b.disk.meta(h)
		sameMeta := err == nil && bytes.Equal(own.User, t.User) && bytes.Equal(own.Description, t.Description) && bytes.Equal(own.Extension, t.Extension)
		if t.TID != h.tid || withMeta && !sameMeta {
			return false, nil
		}
		unseen := slices.Clone(records)
		for theirs, err := range t.Records {
			if deadline.Report(b.ctx); err != nil {
				return false, err
			}
			unseen = slices.DeleteFunc(unseen, func(rec recordHeader) bool { return rec.oid == theirs.OID && b.hasData(rec, theirs.Data) })
			if len(unseen) == 0 {
				return b.followSamePredecessors(ctx, from, h, records)
			}
		}
		return len(unseen) == 0, nil
	}
	return false, nil
}

// hasData reports whether rec has the given data, itself or through its back pointers.
func (b *rebuild) hasData(rec recordHeader, data []byte) bool {
	for ok := true; rec.size == 0 && rec.back != 0; {
		if rec, ok = b.recordAt(rec.back, rec.oid); !ok {
			return false
		}
	}
	if rec.size != int64(len(data)) {
		return false
	}
	own := make([]byte, len(data))
	return b.disk.read(own, rec.data()) == nil && bytes.Equal(own, data)
}

// followSamePredecessors reports whether no record points to another previous revision than from has. A flipped bit can
// turn a pointer into 0, or into the position of another record of the same object.
func (b *rebuild) followSamePredecessors(ctx context.Context, from heal.Source, h txnHeader, records []recordHeader) (bool, error) {
	if h.status == storage.StatusPacked {
		return true, nil
	}
	for _, rec := range records {
		theirs, err := from.LoadBefore(ctx, rec.oid, rec.tid)
		deadline.Report(b.ctx)
		if errtype.Is[*storage.NotFoundError](err) || errtype.Is[*storage.UnsupportedError](err) {
			continue
		}
		if own, _ := b.recordAt(rec.prev, rec.oid); err != nil || own.tid != theirs.Serial && own.tid != rec.tid {
			return false, err
		}
	}
	return true, nil
}
