package filestorage_test

import (
	"bytes"
	"context"
	"fmt"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

// intactTIDs opens a file after a crash, checks that all records are intact, and returns the tids.
func intactTIDs(path string) ([]storage.TID, error) {
	ctx := context.Background()
	s, err := filestorage.Open(ctx, path, filestorage.Options{Durability: filestorage.NoSync})
	if err != nil {
		return nil, err
	}
	defer s.Close()
	var tids []storage.TID
	for txn, err := range s.Iterate(ctx, 0, storage.MaxTID) {
		if err != nil {
			return tids, err
		}
		tids = append(tids, txn.TID)
		for rec, err := range txn.Records {
			if err != nil {
				return tids, err
			}
			want := byte('a' + rec.OID%100)
			if len(rec.Data) == 0 || bytes.Count(rec.Data, []byte{want}) != len(rec.Data) {
				return tids, fmt.Errorf("transaction %v, object %v: %q", txn.TID, rec.OID, rec.Data)
			}
		}
	}
	return tids, nil
}
