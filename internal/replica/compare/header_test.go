package compare_test

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
)

// headerSummary summarizes a transaction with the tid 2 that has no records.
func headerSummary(t *testing.T, extension string, packed bool) *compare.Summary {
	t.Helper()
	txn := &storage.Transaction{Records: func(func(storage.Record, error) bool) {}}
	txn.TID = 2
	txn.Extension = []byte(extension)
	if packed {
		txn.Status = storage.StatusPacked
	}
	summary, err := compare.Summarize(t.Context(), txn)
	if err != nil {
		t.Fatal(err)
	}
	return &summary
}

func TestHeadersDifferOnlyByDamage(t *testing.T) {
	const extension = "\x80\x03}q\x00(C\x01aK\x01C\x01bK\x02u."
	for name, c := range map[string]struct {
		extension      string
		packed, differ bool
	}{
		"pickled again": {extension: "\x80\x02}q\x01(U\x01bK\x02U\x01aK\x01u."},
		"other value":   {extension: "\x80\x03}q\x00(C\x01aK\x01C\x01bK\x03u.", differ: true},
		"other status":  {extension: extension, packed: true, differ: true},
	} {
		a, b := headerSummary(t, extension, false), headerSummary(t, c.extension, c.packed)
		if compare.HeadersDiffer(a, b, 1) != c.differ || c.packed && compare.HeadersDiffer(a, b, 2) {
			t.Errorf("%s: want a difference: %v, unless a pack explains it", name, c.differ)
		}
	}
}
