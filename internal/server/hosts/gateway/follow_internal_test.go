package gateway

import (
	"context"
	"iter"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/storage"
)

// slowLog has the transactions 1 and 2, with 50 records that each take a while to read.
type slowLog struct {
	storage.Storage
	each time.Duration
}

func (l slowLog) Iterate(ctx context.Context, _, _ storage.TID) iter.Seq2[*storage.Transaction, error] {
	records := func(yield func(storage.Record, error) bool) {
		for oid := range storage.OID(50) {
			if time.Sleep(l.each); !yield(storage.Record{OID: oid}, ctx.Err()) {
				return
			}
		}
	}
	return func(yield func(*storage.Transaction, error) bool) {
		_ = yield(&storage.Transaction{Meta: storage.Meta{TID: 1}, Records: records}, nil) &&
			yield(&storage.Transaction{Meta: storage.Meta{TID: 2}, Records: records}, nil)
	}
}

func TestNewLeaderRelaysALargeTransactionUnlessItsLogIsSilent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for each, relayed := range map[time.Duration]bool{gapTimeout / 3: true, 2 * gapTimeout: false} {
			s := &servedStorage{storageConfig: new(storageConfig)}
			missed, err := s.readGap(t.Context(), slowLog{each: each}, 1, 2)
			if (len(missed) == 1) != relayed || (err == nil) != relayed {
				t.Errorf("%v for each record: got %v, %v", each, missed, err)
			}
		}
	})
}
