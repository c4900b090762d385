package logcopy_test

import (
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// Each of these copies must be refused. A read that fails must not make the refusal's check pass.
func TestFailedReadDoesNotLetACopyContinueAcrossAPack(t *testing.T) {
	t.Parallel()
	const packed, normal = storage.StatusPacked, storage.StatusNormal
	type transaction struct {
		tid    storage.TID
		status storage.TxnStatus
	}
	for name, logs := range map[string][2][]transaction{ // of the target and the source
		"the source was packed beyond the target": {{{10, normal}}, {{10, packed}, {30, packed}}},
		"a first copy has other packed objects":   {{{10, packed}, {20, packed}}, {{20, packed}, {30, packed}}},
		"only the target has lost an object":      {{{20, packed}}, {{10, normal}, {20, normal}, {30, normal}}},
	} {
		for side := range logs {
			for call, fired := 0, true; fired; call++ {
				var both [2]*storagetest.FaultyStorage
				for i, log := range logs {
					s := memstorage.New("storage")
					for _, txn := range log {
						restoreRecord(t, s, storage.Meta{TID: txn.tid, Status: txn.status}, storage.OID(txn.tid), "data")
					}
					both[i] = storagetest.Faulty(s)
				}
				both[side].Inject(storagetest.FailCall(call))
				_, err := logcopy.Copy(t.Context(), both[0], both[1], false)
				if fired = both[side].Fired() > 0; err == nil || hasFinished(both[0]) {
					t.Errorf("%s: the copy has continued after a failure of call %d on side %d (%v)", name, call, side, err)
				}
			}
		}
	}
}

func hasFinished(s *storagetest.FaultyStorage) bool {
	return slices.ContainsFunc(s.Calls(), func(c storagetest.CallRecord) bool { return c.Call == storagetest.CallFinish })
}
