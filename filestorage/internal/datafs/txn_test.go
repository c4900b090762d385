package datafs

import (
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/storage"
)

// A pack looks ahead at bytes that it has not validated, and must live to report their damage.
func TestLookAheadCrossesTransactionsAndSurvivesDamage(t *testing.T) {
	t.Parallel()
	const length = TxnHeaderLen + 2*MaxRecordHeaderLen
	log := []byte("FS30")
	var want []oidindex.Entry
	for tid := range storage.TID(3) {
		log = AppendTxnHeader(log, storage.StatusNormal, length, &storage.Meta{TID: tid + 1})
		for range 2 {
			e := oidindex.Entry{OID: storage.OID(len(log)), Pos: int64(len(log))}
			log, want = AppendRecordHeader(log, &RecordHeader{OID: e.OID}), append(want, e)
		}
		log = AppendLength(log, length)
	}
	peek := func(b []byte) ([]oidindex.Entry, int64) {
		w := Window{End: int64(len(log))}
		w.Adopt(b, 0)
		return w.PeekObjects(nil, firstRecordPos, MagicLen+length)
	}
	if got, _ := peek(log); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	for i := range log {
		peek(log[:i:i])
		for _, bit := range []byte{1, 0x80} {
			damaged := slices.Clone(log)
			damaged[i] ^= bit
			if _, to := peek(damaged); to <= firstRecordPos {
				t.Errorf("damage at %d leads back to %d", i, to)
			}
		}
	}
}
