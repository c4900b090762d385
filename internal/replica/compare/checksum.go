package compare

import (
	"context"
	"iter"

	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/storage"
)

// Verified yields the transactions of s that open returns, and a [*storage.CorruptError] instead of
// one that fails its checksum. A record that reuses the data of an earlier transaction is verified
// with that transaction. Only the damage mark is noticed unless s is a [storage.Prover].
func Verified(ctx context.Context, s storage.Storage, open func(context.Context) iter.Seq2[*storage.Transaction, error]) iter.Seq2[*storage.Transaction, error] {
	prover, err := storage.Can[storage.Prover](s)
	if err != nil {
		return Undamaged(s, open(ctx))
	}
	verify := func(tid storage.TID) error {
		proof, err := prover.Prove(ctx, tid, nil)
		if err == nil && proof == storage.ProofWrong {
			err = &storage.CorruptError{Storage: s.Name(), Offset: -1, TID: tid, Reason: checksum.Mismatch}
		}
		return err
	}
	return func(yield func(*storage.Transaction, error) bool) {
		ctx := checksum.Verifying(ctx)
		for txn, err := range Undamaged(s, open(ctx)) {
			if err == nil && !checksum.Honored(ctx) {
				err = verify(txn.TID)
			}
			if err != nil {
				yield(nil, err)
				return
			}
			out := *txn
			out.Records = verifiedRecords(txn.Records, verify)
			if !yield(&out, nil) {
				return
			}
		}
	}
}

// Undamaged yields log, which belongs to s, and a [*storage.CorruptError] instead of a transaction with
// the damage mark.
func Undamaged(s storage.Storage, log iter.Seq2[*storage.Transaction, error]) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		for txn, err := range log {
			if err == nil && IsDamaged(txn) {
				txn, err = nil, &storage.CorruptError{Storage: s.Name(), Offset: -1, TID: txn.TID, Reason: checksum.Mismatch}
			}
			if !yield(txn, err) || err != nil {
				return
			}
		}
	}
}

func verifiedRecords(records iter.Seq2[storage.Record, error], verify func(storage.TID) error) iter.Seq2[storage.Record, error] {
	return func(yield func(storage.Record, error) bool) {
		var verified map[storage.TID]bool
		for r, err := range records {
			if err == nil && r.DataTID != 0 && !verified[r.DataTID] {
				if verified == nil {
					verified = make(map[storage.TID]bool)
				}
				verified[r.DataTID], err = true, verify(r.DataTID)
			}
			if !yield(r, err) || err != nil {
				return
			}
		}
	}
}
