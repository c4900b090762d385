//go:build long

package remote

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
)

func TestRemoteRecordsCanBeReadAgain(t *testing.T) {
	t.Parallel()
	for name, log := range map[string]*madeUpLog{
		"kept":          {txns: 3, records: 3, size: 10, blob: 10},
		"too many":      {txns: 2, records: 5, size: maxKeptRecords / 4},
		"large record":  {txns: 1, records: 1, size: 2*maxInlineBlob + 1},
		"large blob":    {txns: 1, records: 1, size: 10, blob: maxInlineBlob + 1},
		"dropped blobs": {txns: 1, records: 3, size: 10, blob: maxInlineBlob},
	} {
		h := dialLog(t, log)
		if err := log.checkAll(t.Context(), h, 2); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
	log := &madeUpLog{txns: 3, records: 3, size: 10}
	if err := log.checkAll(loadhint.HeadersOnly(t.Context()), dialLog(t, log), 1); err != nil {
		t.Errorf("despite a hint: %v", err)
	}
}

func TestReadingALogTakesFewRequests(t *testing.T) {
	t.Parallel()
	for _, n := range []int{10, 10_000} {
		for _, log := range []*madeUpLog{{txns: 1, records: n, size: 200}, {txns: n, records: 1, size: 200}, {txns: n, records: 1, size: 20, blob: 200}} {
			h := dialLog(t, log)
			if err := log.checkAll(t.Context(), h, 1); err != nil || h.requests.Load() > 30 {
				t.Errorf("%d transactions of %d records, blobs of %d bytes: %d requests, %v", log.txns, log.records, log.blob, h.requests.Load(), err)
			}
		}
	}
}
