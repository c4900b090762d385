package compare

import (
	"cmp"
	"context"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/storage"
)

// Inspector is a storage that answers questions about its log more cheaply than its Iterate would,
// for example on the host that has the data. [FingerprintAt] and [PackHorizon] find it by type assertion.
type Inspector interface {
	FingerprintAt(ctx context.Context, tid storage.TID) (*Fingerprint, error)
	PackHorizon(ctx context.Context) (storage.TID, error)
}

// FingerprintOIDs is the number of oids that a [Fingerprint] lists at most.
const FingerprintOIDs = 16

// Fingerprint identifies a transaction by its contents, except for blobs. It travels between hosts as
// JSON, so its field names must not change.
type Fingerprint struct {
	Digest    Digest        // as in [Summary]
	Anonymous Digest        // the same without the user and the description
	OIDs      []storage.OID // the lowest ones
}

// FingerprintAt returns the fingerprint of transaction tid, or nil if s does not have it. The caller
// must not modify the result.
func FingerprintAt(ctx context.Context, s storage.Storage, tid storage.TID) (*Fingerprint, error) {
	if inspector, ok := s.(Inspector); ok {
		return inspector.FingerprintAt(ctx, tid)
	}
	for txn, err := range s.Iterate(loadhint.Fingerprint(loadhint.IgnoreBlobs(ctx)), tid, tid) {
		if err != nil {
			return nil, err
		}
		if txn.TID == tid { // if tids step back, the iteration starts after transaction tid-1
			return FingerprintOf(ctx, txn)
		}
	}
	return nil, nil
}

// FingerprintOf reads the records of txn once, and reports each one as progress.
func FingerprintOf(ctx context.Context, txn *storage.Transaction) (*Fingerprint, error) {
	type entry struct {
		oid   storage.OID
		index int
		sum   Digest
	}
	var all []entry
	for r, err := range txn.Records {
		if err != nil {
			return nil, err
		}
		all = append(all, entry{r.OID, len(all), DataDigest(r.Data)})
		deadline.Report(ctx)
	}
	slices.SortFunc(all, func(a, b entry) int { return cmp.Or(cmp.Compare(a.oid, b.oid), cmp.Compare(b.index, a.index)) })
	all = slices.CompactFunc(all, func(a, b entry) bool { return a.oid == b.oid }) // the last record of each oid counts
	f := &Fingerprint{}
	named, anonymous := newTxnHash(txn.Meta), newTxnHash(storage.Meta{TID: txn.TID})
	for i, e := range all {
		named.addRecord(e.oid, e.sum)
		anonymous.addRecord(e.oid, e.sum)
		if i < FingerprintOIDs {
			f.OIDs = append(f.OIDs, e.oid)
		}
	}
	f.Digest, f.Anonymous = named.sum(), anonymous.sum()
	return f, nil
}

// DigestAt returns the digest of transaction tid of s, ignoring blobs. ok is false if s has no
// such transaction. Every log has tid 0, the end of the empty log.
func DigestAt(ctx context.Context, s storage.Storage, tid storage.TID) (d Digest, ok bool, err error) {
	if tid == 0 {
		return Digest{}, true, nil
	}
	f, err := FingerprintAt(ctx, s, tid)
	if f == nil {
		return Digest{}, false, err
	}
	return f.Digest, true, nil
}
