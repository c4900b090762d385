package mirrorfixture

import (
	"context"
	"fmt"

	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// Revision identifies a record and its blob.
type Revision struct {
	OID storage.OID
	TID storage.TID
}

// CompareRestored describes each revision that differs between an idle database and a restore of its backup. The
// restore may have the revisions and objects that a pack has removed since, and another order within a transaction.
func CompareRestored(ctx context.Context, served, restored storage.Storage) (map[Revision]string, error) {
	want, err := readRevisions(ctx, served)
	if err != nil {
		return nil, fmt.Errorf("read the database: %w", err)
	}
	got, err := readRevisions(ctx, restored)
	if err != nil {
		return nil, fmt.Errorf("read the restore: %w", err)
	}
	differences := make(map[Revision]string)
	for id, w := range want.all {
		switch g, ok := got.all[id]; {
		case !ok && w.data == "" && id.TID < want.unpacked: // backends differ in the deletions that a pack keeps
		case !ok:
			differences[id] = "the restore lacks it"
		case g != w:
			differences[id] = fmt.Sprintf("the restore has %v instead of %v", g, w)
		}
	}
	for id := range got.all {
		current, exists := want.current[id.OID]
		mayBePacked := id.TID < want.unpacked && (!exists || id.TID < current)
		if _, ok := want.all[id]; !ok && !mayBePacked {
			differences[id] = "only the restore has it"
		}
	}
	return differences, nil
}

type revisionContents struct{ user, description, data, blob string }

func (c revisionContents) String() string {
	return fmt.Sprintf("%.16q with the blob %.16q (%d bytes), by %.8q for %.16q", c.data, c.blob, len(c.blob), c.user, c.description)
}

type revisionSet struct {
	all      map[Revision]revisionContents
	current  map[storage.OID]storage.TID
	unpacked storage.TID // the first transaction that is not packed
}

func readRevisions(ctx context.Context, s storage.Storage) (revisionSet, error) {
	set := revisionSet{make(map[Revision]revisionContents), make(map[storage.OID]storage.TID), storage.MaxTID}
	txns, err := storagetest.Log(ctx, s)
	for _, txn := range txns {
		if txn.Status != "p" {
			set.unpacked = min(set.unpacked, txn.TID)
		}
		for _, rec := range txn.Records {
			set.all[Revision{rec.OID, txn.TID}] = revisionContents{txn.User, txn.Description, rec.Data, rec.Blob}
			set.current[rec.OID] = txn.TID
		}
	}
	return set, err
}
