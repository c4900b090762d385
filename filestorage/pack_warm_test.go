package filestorage

import (
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/storage"
)

// A pack looks ahead at bytes that it has not validated, and must live to report their damage.
func TestLookAheadCrossesTransactionsAndSurvivesDamage(t *testing.T) {
	t.Parallel()
	const length = txnHeaderLen + 2*maxRecordHeaderLen
	log := []byte("FS30")
	var want []oidindex.Entry
	for tid := range storage.TID(3) {
		log = appendTxnHeader(log, storage.StatusNormal, length, &storage.Meta{TID: tid + 1})
		for range 2 {
			e := oidindex.Entry{OID: storage.OID(len(log)), Pos: int64(len(log))}
			log, want = appendRecordHeader(log, &recordHeader{oid: e.OID}), append(want, e)
		}
		log = appendLength(log, length)
	}
	peek := func(b []byte) ([]oidindex.Entry, int64) {
		w := window{buf: b, n: len(b), end: int64(len(log))}
		return w.peekObjects(nil, firstRecordPos, magicLen+length)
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
