package txnsearch

import (
	"context"
	"errors"
	"iter"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/storage"
)

// slowLog takes a millisecond for each transaction, whose tids start at 1, and fails after the last.
type slowLog struct {
	storage.Storage
	descriptions []string
}

var errEnd = errors.New("the disk has failed")

func (l slowLog) Iterate(context.Context, storage.TID, storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		for i, text := range l.descriptions {
			time.Sleep(time.Millisecond)
			meta := storage.Meta{TID: storage.TID(i + 1), Description: []byte(text)}
			if !yield(&storage.Transaction{Meta: meta, Records: func(func(storage.Record, error) bool) {}}, nil) {
				return
			}
		}
		yield(nil, errEnd)
	}
}

func TestScanYieldsMatchesPromptlyAndBeforeAnError(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		log := slowLog{descriptions: make([]string, 1000)}
		maxDelay := map[storage.TID]storage.TID{9: 0, 10: 50, 500: 0, 999: 0, 1000: 0}
		for tid := range maxDelay {
			log.descriptions[tid-1] = "match"
		}
		var last storage.TID
		var failure error
		for b, err := range Scan(t.Context(), log, Filter{Grep: "match"}) {
			if failure = err; err == nil && b.Through-last > 50 {
				t.Errorf("no batch from transaction %d to %d", last, b.Through)
			}
			last = b.Through
			for _, e := range b.Entries {
				if delay, ok := maxDelay[e.TID]; !ok || b.Through-e.TID > delay {
					t.Errorf("transaction %d was yielded after transaction %d", e.TID, b.Through)
				}
				delete(maxDelay, e.TID)
			}
		}
		if len(maxDelay) > 0 || !errors.Is(failure, errEnd) {
			t.Errorf("missed %v, and ended with %v", maxDelay, failure)
		}
	})
}

func TestScanLimitsTheSizeOfABatch(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var log slowLog
		for range 20 {
			log.descriptions = append(log.descriptions, strings.Repeat("x", batchBytes/4))
		}
		total := 0
		for b := range Scan(t.Context(), log, Filter{}) {
			if total += len(b.Entries); len(b.Entries) > 4 {
				t.Errorf("a batch has %d entries", len(b.Entries))
			}
		}
		if total != 20 {
			t.Errorf("found %d transactions", total)
		}
	})
}
