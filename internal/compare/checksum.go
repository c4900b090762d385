package compare

import (
	"context"
	"errors"
	"iter"

	"github.com/zeoraid/raidstorage/storage"
)

// ErrChecksum is wrapped by the errors of [Verified] for a transaction that fails its checksum.
var ErrChecksum = errors.New("checksum mismatch")

// Verified returns log, which iterates over s, with the checksum of each transaction verified
// before it is yielded. A record that reuses the data of an earlier transaction is verified with
// that transaction. If s is not a [storage.Prover], Verified returns log.
func Verified(ctx context.Context, s storage.Storage, log iter.Seq2[*storage.Transaction, error]) iter.Seq2[*storage.Transaction, error] {
	prover, err := storage.Can[storage.Prover](s)
	if err != nil {
		return log
	}
	verify := func(tid storage.TID) error {
		proof, err := prover.Prove(ctx, tid, nil)
		if err == nil && proof == storage.ProofWrong {
			err = errors.Join(&storage.CorruptError{Storage: s.Name(), Offset: -1, TID: tid, Reason: "the transaction has changed since it was written"}, ErrChecksum)
		}
		return err
	}
	return func(yield func(*storage.Transaction, error) bool) {
		for txn, err := range log {
			if err == nil {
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
