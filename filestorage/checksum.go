package filestorage

import (
	"context"

	"github.com/zeoraid/raidstorage/filestorage/internal/commitqueue"
	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/storage"
)

// addFooter adds a checksum footer to the transaction's extension, if it can have one. A NoSync storage
// guarantees no durability and writes no checksums, so its files match Python's byte for byte.
// A transaction with more than spillAfter bytes of data, or more than datafs.MaxChecksummedMeta of metadata, gets none.
func (p *pending) addFooter(tail commitqueue.Tail) {
	meta := &p.t.meta
	p.extension = meta.Extension
	at := len(meta.User) + len(meta.Description)
	if !p.t.s.sync || p.t.spill != nil || at+len(meta.Extension) > datafs.MaxChecksummedMeta {
		return
	}
	copied := p.t.has(func(c change) bool { return c.kind == kindRestore })
	packed := p.status == storage.StatusPacked
	p.footer = checksum.Footer{Pos: p.pos, DurableEnd: tail.DurableEnd, Packed: packed, Copied: copied || packed}
	p.extension = checksum.Extend(meta.Extension, p.pos+datafs.TxnHeaderLen+int64(at), p.footer)
	p.checksummed = true
	p.singleSync = tail.AllowsSingleSync() && !packed
}

// header returns the header and metadata as they are written. The records must have been laid out.
func (p *pending) header() []byte {
	meta, length := p.t.meta, p.next-datafs.TrailerLen-p.pos
	meta.Extension = p.extension
	b := datafs.AppendTxnHeader(nil, datafs.StatusCheckpoint, length, &meta)
	if !p.checksummed {
		return b
	}
	var scratch [datafs.MaxRecordHeaderLen]byte
	sum := uint32(0)
	for i := range p.records {
		r := &p.records[i]
		sum = datafs.AddSum(sum, datafs.AppendRecordHeader(scratch[:0], &r.RecordHeader))
		sum = datafs.AddSum(sum, r.body.data)
	}
	sum = datafs.AddSum(sum, datafs.AppendLength(scratch[:0], length))
	p.footer.Length = uint32(length)
	datafs.WriteFooter(b, p.footer, sum)
	return b
}

var _ storage.Prover = (*Storage)(nil)

// Prove verifies the checksum of transaction tid. If with is not nil, its data stands in for
// that of the last record of the same object in the transaction. Prove implements
// [storage.Prover].
func (s *Storage) Prove(ctx context.Context, tid storage.TID, with *storage.Record) (storage.Proof, error) {
	r, err := s.newLogReader(ctx)
	if err != nil {
		return storage.ProofNone, err
	}
	defer r.close()
	pos, err := r.find(tid)
	if err != nil || pos >= r.end {
		return storage.ProofNone, err
	}
	proof := storage.ProofNone
	err = r.step(func() (*datafs.Defect, error) {
		h, bad, err := r.w.Header(pos)
		if bad != nil || err != nil || h.TID != tid {
			return bad, err
		}
		found, hasSum, err := r.w.Footer(h)
		if err != nil || !hasSum {
			return nil, err
		}
		matches, err := r.w.ChecksumMatchesWith(h, found, with)
		switch {
		case err != nil: // a read that fails proves nothing
		case !matches:
			proof = storage.ProofWrong
		case !found.Copied:
			proof = storage.ProofRight
		}
		return nil, err
	})
	if proof == storage.ProofWrong && with == nil && !s.readOnly {
		s.stamper.Renew() // the record cache must not hide the data that an operator is about to accept
	}
	return proof, err
}
