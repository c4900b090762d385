package filestorage

import (
	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/storage"
)

// Damaged data must not decide what a pack removes (rule K8), and stays recognizable (rule K19).
//
// A pack that determines the garbage fails at any damaged transaction. Verifying only those that it
// traces would not suffice: if a record's oid is damaged, an older revision with other references
// appears to be current.
//
// For the same reason, a pack without garbage collection keeps a damaged transaction whole, with the
// revisions that it appears to replace. Otherwise it could remove the only sign of the damage.
//
// A pack that is given the garbage needs no such caution: an intact replica has found that garbage,
// and the mirror compares the two afterwards.
//
// All of this concerns damage that the block sums do not show. If they show a damaged block that has no intact
// copy, the pack fails; see packInput.checkNoneLost.
//
// In the new file, a transaction fails its checksum if it failed it in the old file, or if the pack has copied damaged
// data into it through a back pointer.
//
// packScanner.checkEarlier, packSelection.checkLater and packCopy.takeData apply these rules.

// packVerifier checks the transactions that a pack reads.
type packVerifier struct {
	r    *packReader
	sums datafs.Window // reads transactions for their checksums
	// damagedSources caches sourceDamaged, by the transactions' positions.
	damagedSources map[int64]bool
	warned         bool // damage has been logged
}

// integrity is what the checksum and the damage mark show of a transaction.
type integrity struct {
	// copied becomes the flag Copied in the new file. The transaction may differ from what was committed: it has no
	// checksum, its checksum has that flag, or the pack copies data into it through a back pointer.
	copied   bool
	mismatch bool
	marked   bool
}

func (i integrity) damaged() bool { return i.mismatch || i.marked }

// integrityOf verifies the transaction h, at which the reader's window is. Unless the transaction is large, it uses
// the very bytes that the pack then reads.
func (v *packVerifier) integrityOf(h datafs.TxnHeader) (integrity, error) {
	if h.ExtLen == 0 {
		return integrity{copied: true}, nil
	}
	w := &v.r.w
	if length := h.Next() - h.Pos; length > int64(len(w.Buf)) {
		w = v.checksumWindow()
	} else if _, err := w.At(h.Pos, int(length)); err != nil {
		return integrity{}, v.r.s.ioError("read", err)
	}
	marked, err := w.Marked(h)
	if err != nil {
		return integrity{}, v.r.s.ioError("read", err)
	}
	found, hasSum, matches, err := w.VerifyChecksum(h)
	return integrity{copied: !hasSum || found.Copied, mismatch: hasSum && !matches, marked: marked}, v.r.s.readError(nil, err)
}

// checksumWindow returns a window for verifying checksums without moving that of the reader.
func (v *packVerifier) checksumWindow() *datafs.Window {
	v.sums.File, v.sums.End = v.r.f, v.r.end
	return &v.sums
}

// damageError refuses the pack because transaction tid is damaged.
func (v *packVerifier) damageError(pos int64, tid storage.TID, consequence string) error {
	return v.r.s.corrupt(&datafs.Defect{Pos: pos, TID: tid, Reason: "transaction checksum mismatch, so " + consequence +
		`. If the disk has damaged it, run "zeoraid verify -repair". ` + rechecksumHint(v.r.s.path)})
}

const garbageUnknown = "garbage cannot be identified safely"

// checkUndone returns an error if the transaction h, which a pack ignores because of its status 'u', has a
// checksum. Only damage can have given it that status, which the checksum does not cover.
func (v *packVerifier) checkUndone(h datafs.TxnHeader) error {
	extension, err := v.r.w.At(h.Records()-int64(h.ExtLen), h.ExtLen)
	if _, hasFooter := checksum.Read(extension); hasFooter {
		return v.r.s.corrupt(&datafs.Defect{Pos: h.Pos, TID: h.TID, Reason: "transaction with a checksum has the status 'u'"})
	}
	return v.r.s.readError(nil, err)
}

// admitDamaged reports the damaged transaction h, and returns an error if it cannot be copied even so.
func (v *packVerifier) admitDamaged(h datafs.TxnHeader) error {
	v.r.s.reportDamage(h.TID, !v.warned)
	v.warned = true
	return v.r.records(h, v.checkOID)
}

// checkOID returns an error if the index or the previous record contradicts the oid of rec. The pack rebuilds the index and
// the pointers to previous records from the oids, so loads would then return a wrong revision instead of an error.
func (v *packVerifier) checkOID(rec datafs.RecordHeader) error {
	s := v.r.s
	s.mu.RLock()
	contradicted := !s.closed && s.index.Get(rec.OID) < rec.Pos
	s.mu.RUnlock()
	if rec.Prev != 0 && !contradicted {
		previous, err := v.r.recordIn(v.r.f, rec.Prev, rec.Pos)
		if err != nil && !errtype.Is[*storage.CorruptError](err) { // ignore a damaged pointer: the pack rebuilds it
			return err
		}
		contradicted = err == nil && previous.OID != rec.OID
		deadline.Report(v.r.ctx)
	}
	if contradicted {
		return v.damageError(rec.Pos, rec.TID, "the object of a record cannot be identified")
	}
	return nil
}

// sourceDamaged reports whether the transaction at pos, the target of a back pointer, is damaged.
func (v *packVerifier) sourceDamaged(pos int64) (bool, error) {
	if damaged, known := v.damagedSources[pos]; known {
		return damaged, nil
	}
	w := v.checksumWindow()
	h, bad, err := w.Header(pos)
	damaged := bad != nil
	if !damaged && err == nil {
		damaged, err = w.Damaged(h)
	}
	if err != nil {
		return false, v.r.s.ioError("read", err)
	}
	if v.damagedSources == nil {
		v.damagedSources = make(map[int64]bool)
	}
	v.damagedSources[pos] = damaged
	return damaged, nil
}
