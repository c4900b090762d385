//go:build long

package zeoserver_test

import (
	"context"
	"math"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// longLog pretends to have many transactions, all of one object.
type longLog struct {
	*memstorage.Storage
	length int
}

func (l longLog) History(_ context.Context, _ storage.OID, limit int) ([]storage.TxnInfo, error) {
	infos := make([]storage.TxnInfo, min(limit, l.length))
	for i := range infos {
		infos[i].TID = storage.TID(l.length - i)
	}
	return infos, nil
}

func (l longLog) UndoLog(ctx context.Context, _, limit int, _ func(storage.TxnInfo) bool) ([]storage.TxnInfo, error) {
	return l.History(ctx, 0, limit)
}

func TestLongListsAreCompleteOrRefused(t *testing.T) {
	for length, fits := range map[int]bool{70_000: true, 10_000_000: false} {
		cfg := serving(longLog{memstorage.New("long"), length})
		cfg.MemoryBytes = 128 << 20 // for one list at a time
		c, err := zeoclient.Open(t.Context(), zeoclient.Options{Addresses: []string{serve(t, cfg).addr}})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		expect := func(infos []storage.TxnInfo, err error) {
			t.Helper()
			refused := err != nil && storage.Classify(err) == storage.Classify(&storage.InvalidError{}) && strings.Contains(err.Error(), "client-memory")
			if fits && len(infos) != length || !fits && !refused {
				t.Errorf("%d of %d entries, error %v", len(infos), length, err)
			}
		}
		expect(c.History(t.Context(), 0, math.MaxInt))
		expect(c.UndoLog(t.Context(), 0, math.MaxInt, nil))
	}
}
