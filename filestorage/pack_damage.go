package filestorage

import (
	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/internal/base/deadline"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/format/checksum"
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
// In the new file, a transaction fails its checksum if it did before, or has taken damaged data.

// maxRetained bounds the records that a pack keeps because of damage.
const maxRetained = 1 << 20

// integrity is what the checksum and the damage mark show of a transaction.
type integrity struct {
	copied   bool // it is not known to be as it was committed
	mismatch bool
	marked   bool
}

func (i integrity) damaged() bool { return i.mismatch || i.marked }

// integrityOf verifies the transaction h, at which p.w is. Unless the transaction is large, it uses
// the very bytes that the pack then reads.
func (p *packer) integrityOf(h datafs.TxnHeader) (integrity, error) {
	if h.ExtLen == 0 {
		return integrity{copied: true}, nil
	}
	w := &p.w
	if length := h.Next() - h.Pos; length > int64(len(w.Buf)) {
		w = p.checksumWindow()
	} else if _, err := w.At(h.Pos, int(length)); err != nil {
		return integrity{}, p.s.ioError("read", err)
	}
	marked, err := w.Marked(h)
	if err != nil {
		return integrity{}, p.s.ioError("read", err)
	}
	found, hasSum, matches, err := w.VerifyChecksum(h)
	return integrity{copied: !hasSum || found.Copied, mismatch: hasSum && !matches, marked: marked}, p.s.readError(nil, err)
}

// checksumWindow returns a window for verifying checksums without moving p.w.
func (p *packer) checksumWindow() *datafs.Window {
	p.sums.File, p.sums.End = p.f, p.end
	return &p.sums
}

// damageError refuses the pack because transaction tid is damaged.
func (p *packer) damageError(pos int64, tid storage.TID, consequence string) error {
	return p.s.corrupt(&datafs.Defect{Pos: pos, TID: tid, Reason: "transaction checksum mismatch, so " + consequence +
		`. If the disk has damaged it, run "zeoraid verify -repair". ` + rechecksumHint(p.s.path)})
}

const garbageUnknown = "garbage cannot be identified safely"

// checkEarlier verifies the transaction h, which is before the pack time, and reports whether its records
// must be retained. It postpones a refusal, because the pack may turn out to be redundant.
func (p *packer) checkEarlier(h datafs.TxnHeader) (retain bool, err error) {
	if p.intactReplica || p.marks != nil || p.refusal != nil {
		return false, nil
	}
	found, err := p.integrityOf(h)
	switch {
	case err != nil || !found.damaged():
		return false, err
	case p.gc:
		p.refusal = p.damageError(h.Pos, h.TID, garbageUnknown)
	case len(p.kept) > maxRetained:
		p.refusal = p.damageError(h.Pos, h.TID, "too many old revisions cannot be identified safely")
	}
	return p.refusal == nil, nil
}

// retain keeps rec, which is before the pack time, and the revision that it replaces in p.cur.
func (p *packer) retain(rec *datafs.RecordHeader) {
	if p.retained == nil {
		p.retained = make(map[storage.OID]bool)
	}
	p.retained[rec.OID], p.kept[rec.Pos] = true, 0
	if replaced := p.cur.Get(rec.OID); replaced != 0 {
		p.kept[replaced] = 0
	}
}

// checkLater returns an error if the transaction h, which is after the pack time, is damaged and this
// pack determines the garbage.
func (p *packer) checkLater(h datafs.TxnHeader) error {
	if p.marks == nil || p.decided {
		return nil
	}
	found, err := p.integrityOf(h)
	if err == nil && found.damaged() {
		return p.damageError(h.Pos, h.TID, garbageUnknown)
	}
	return err
}

// checkUndone returns an error if the transaction h, which a pack ignores because of its status 'u', has a
// checksum. Only damage can have given it that status, which the checksum does not cover.
func (p *packer) checkUndone(h datafs.TxnHeader) error {
	extension, err := p.w.At(h.Records()-int64(h.ExtLen), h.ExtLen)
	if _, hasFooter := checksum.Read(extension); hasFooter {
		return p.s.corrupt(&datafs.Defect{Pos: h.Pos, TID: h.TID, Reason: "transaction with a checksum has the status 'u'"})
	}
	return p.s.readError(nil, err)
}

// beginCopy verifies the transaction h before its records are copied or dropped.
func (p *packer) beginCopy(h datafs.TxnHeader) (err error) {
	p.copying = h.Pos
	if p.integrity, err = p.integrityOf(h); err != nil || !p.integrity.damaged() {
		return err
	}
	p.s.reportDamage(h.TID, !p.warned)
	p.warned = true
	return p.records(h, p.checkOID)
}

// checkOID returns an error if the index or the previous record contradicts the oid of rec. The pack
// rebuilds both from the oids, so loads would then return a wrong revision instead of an error.
func (p *packer) checkOID(rec datafs.RecordHeader) error {
	p.s.mu.RLock()
	contradicted := !p.s.closed && p.s.index.Get(rec.OID) < rec.Pos
	p.s.mu.RUnlock()
	if rec.Prev != 0 && !contradicted {
		previous, err := p.recordIn(p.f, rec.Prev, rec.Pos)
		if err != nil && !errtype.Is[*storage.CorruptError](err) { // the pack does not need a damaged pointer
			return err
		}
		contradicted = err == nil && previous.OID != rec.OID
		deadline.Report(p.ctx)
	}
	if contradicted {
		return p.damageError(rec.Pos, rec.TID, "the object of a record cannot be identified")
	}
	return nil
}

// takeData is like dataSource for a record that gets its own copy of the data. The transaction that is
// being copied takes on the damage of those through which the back pointers lead.
func (p *packer) takeData(rec datafs.RecordHeader) (_ datafs.RecordHeader, err error) {
	for rec.Back != 0 {
		if rec, err = p.target(rec); err != nil {
			return rec, err
		}
		if rec.Txn == p.copying {
			continue
		}
		damaged, err := p.sourceDamaged(rec.Txn)
		if err != nil {
			return rec, err
		}
		if hasFooter := len(p.header) > 0; damaged && !hasFooter && !p.integrity.marked {
			return rec, p.damageError(rec.Pos, rec.TID, "its data cannot be copied to an undo that has no checksum")
		}
		p.integrity.copied = p.integrity.copied || rec.Size > 0
		p.integrity.mismatch = p.integrity.mismatch || damaged
	}
	return rec, nil
}

// sourceDamaged reports whether the transaction at pos, the target of a back pointer, is damaged.
func (p *packer) sourceDamaged(pos int64) (bool, error) {
	if damaged, known := p.damagedSources[pos]; known {
		return damaged, nil
	}
	w := p.checksumWindow()
	h, bad, err := w.Header(pos)
	damaged := bad != nil
	if !damaged && err == nil {
		damaged, err = w.Damaged(h)
	}
	if err != nil {
		return false, p.s.ioError("read", err)
	}
	if p.damagedSources == nil {
		p.damagedSources = make(map[int64]bool)
	}
	p.damagedSources[pos] = damaged
	return damaged, nil
}

// checkNoneLost returns an error if only the block sums show that a transaction is damaged. The new file
// would have sums of the damaged bytes.
func (p *packer) checkNoneLost() error {
	if h, found := p.src.lost.first(); found {
		return p.s.corrupt(&datafs.Defect{Pos: h.Pos, TID: h.TID, Reason: `a block fails its checksum, and a pack would hide that; run "zeoraid verify -repair"`})
	}
	return nil
}
