package filestorage

import (
	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/indexsaver"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// A block without an intact copy is read as it is, because iterations copy it with the damage mark, and a repair must
// see it. A load cannot carry the mark, so it fails instead (rule Q17). That includes the headers of the later
// revisions that it passes, because a wrong tid or pointer there would select the wrong revision.

// loadedRecord is the record that a load is reading.
type loadedRecord struct {
	oid storage.OID
	pos int64
}

// readForLoad is ReadAt for bytes of v.record. It returns no damaged bytes, except to a copy or a verification.
func (v *view) readForLoad(b []byte, off int64) (int, error) {
	before := v.src.DamagedReads()
	n, err := v.src.Load(v.ctx, b, off)
	if v.src.DamagedReads() == before || !heal.RefusesDamage(v.ctx) {
		return n, err
	}
	// The count includes the reads of other goroutines.
	n, err = v.src.Load(heal.WithMode(v.ctx, heal.Strict), b, off)
	if !errtype.Is[*logfile.BlockError](err) {
		return n, err
	}
	if v.passesChecksum(v.record.pos) || (rebuilder{v.s, v.src}).wasReordered(v.ctx) {
		return v.src.Unchecked(v.ctx).ReadAt(b, off)
	}
	return n, v.s.damagedRecordError(v.record)
}

// passesChecksum reports whether the record at pos lies in a transaction that has a checksum, and passes it.
func (v *view) passesChecksum(pos int64) bool {
	w := datafs.Window{File: v.src.Readable(v.ctx), End: v.end, Grows: true}
	b := make([]byte, min(datafs.MaxRecordHeaderLen, v.end-pos))
	if osfile.ReadFull(w.File, b, pos) != nil {
		return false
	}
	rec, bad := datafs.ParseRecordHeader(b, pos, v.end)
	if bad != nil {
		return false
	}
	h, bad, err := w.Header(rec.Txn)
	if bad != nil || err != nil || pos >= h.End() {
		return false
	}
	_, _, matches, _ := w.VerifyChecksum(h)
	return matches
}

// damagedRecordError returns the error for a load of r. In a mirror it is a refusal, so the backend stays in service.
func (s *Storage) damagedRecordError(r loadedRecord) error {
	if s.isAlone() {
		return s.corrupt(&datafs.Defect{Pos: r.pos, OID: r.oid, Reason: "the block fails its checksum; " + s.damageHint()})
	}
	return heal.DamagedRecord(r.oid)
}

// damageHint returns the remedy for a block without an intact copy.
func (s *Storage) damageHint() string {
	sums := s.path + indexsaver.SumsSuffix
	switch {
	case s.readOnly:
		return `if the file belongs to a mirror, run "zeoraid verify -repair"; otherwise, to read the data as it is, delete ` + sums
	case s.peers == nil:
		return "restore a backup or, to use the data as it is, stop the program that has the file open and delete " + sums
	}
	return heal.RecordHint
}

// isAlone reports whether no mirror repairs or reopens the storage.
func (s *Storage) isAlone() bool { return s.readOnly || s.peers == nil }
