package archive

import (
	"testing"

	"github.com/zeoraid/raidstorage/storage"
)

// Only a reshaped record lets a single backend replace the archived history, so decay must never look like that.
func TestDifferencesOfATransactionAreClassifiedByTheirPossibleCause(t *testing.T) {
	t.Parallel()
	type sums = map[storage.OID]recordSum
	a, flipped, longer := recordSum{8, 1}, recordSum{8, 2}, recordSum{9, 3}
	one, two := sums{1: a}, sums{1: a, 2: longer}
	for name, row := range map[string]struct {
		live, archived outline
		want           difference
	}{
		"same":                      {outline{records: one}, outline{records: one}, equal},
		"flipped":                   {outline{records: sums{1: flipped}}, outline{records: one}, altered},
		"longer":                    {outline{records: sums{1: longer}}, outline{records: one}, reshaped},
		"zeroed pointer":            {outline{records: sums{1: {}}}, outline{records: one}, altered},
		"known damage":              {outline{records: sums{1: longer}, damaged: true}, outline{records: one}, equal},
		"archived with damage":      {outline{records: sums{1: longer}}, outline{records: one, damaged: true}, equal},
		"missing record":            {outline{records: one}, outline{records: two}, altered},
		"record packed away":        {outline{records: one, packed: true}, outline{records: two}, equal},
		"additional record":         {outline{records: two}, outline{records: one}, altered},
		"additional deletion":       {outline{records: sums{1: a, 2: {}}}, outline{records: one}, altered},
		"record has come back":      {outline{records: two}, outline{records: one, packed: true}, fuller},
		"flipped in a packed base":  {outline{records: sums{1: flipped}}, outline{records: one, packed: true}, altered},
		"flipped oid, both packed":  {outline{records: sums{3: a}, packed: true}, outline{records: one, packed: true}, altered},
		"missing empty transaction": {outline{}, outline{records: sums{}}, altered},
		"transaction packed away":   {outline{packed: true}, outline{records: one}, equal},
		"transaction has come back": {outline{records: one}, outline{packed: true}, fuller},
	} {
		if got := row.live.differenceFrom(row.archived); got != row.want {
			t.Errorf("%s: difference = %d, want %d", name, got, row.want)
		}
	}
}
