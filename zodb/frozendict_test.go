package zodb_test

import (
	"testing"

	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zodb"
)

func TestLookupEntersMappingsThatAreCreatedFromADict(t *testing.T) {
	const items = "(Va\nK\x01K\x00K\x02d\x85"
	state := "(Vfrozen\ncbuiltins\nfrozendict\n" + items + "\x81Vsub\ncm\nFrozen\n" + items + "\x81Vcounter\nccollections\nCounter\n" + items + "Rd"
	withRecords(t, []string{string(record(state))}, func(tx *storage.Tx) {
		for path, want := range map[string]any{"frozen/a": int64(1), "frozen/0": int64(2), "frozen/b": nil, "sub/a": int64(1), "counter/a": int64(1)} {
			if got, _, err := zodb.Lookup(tx, 0, path); got != want || err != nil {
				t.Errorf("%s: got %v, %v; want %v", path, got, err, want)
			}
		}
	})
}
