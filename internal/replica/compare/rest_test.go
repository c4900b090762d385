package compare_test

import (
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
)

// A record is written as the letter of its object, and a digit for its state.
func TestRestOfRecordsEndsWithTheLastStateOfEachObject(t *testing.T) {
	record := func(text string) storage.Record {
		return storage.Record{OID: storage.OID(text[0]), Data: []byte(text)}
	}
	for name, c := range map[string]struct{ done, other, want string }{
		"another order":                      {"a1 b1", "c1 b1 a1", "c1"},
		"two undos":                          {"a1 b1", "a1 b1 a2", "a2"},
		"two undos, last records":            {"a1 b1", "b1 a2", "a2"},
		"two undos, all records":             {"a2", "a1 a2", "a1 a2"},
		"two undos, both read":               {"a1 a2", "a1 a2 b1", "b1"},
		"the same state twice":               {"a1", "a1 a1", "a1"},
		"a removed object":                   {"a1 b1", "b1 c1", "c1"},
		"a state that returns, last records": {"a1 a2", "a1", "a1"},
		"a state that returns":               {"a1 a2", "a1 a2 a1", "a1"},
	} {
		var done []compare.RecordKey
		for text := range strings.FieldsSeq(c.done) {
			done = append(done, compare.KeyOf(record(text)))
		}
		other := func(yield func(storage.Record, error) bool) {
			for text := range strings.FieldsSeq(c.other) {
				if !yield(record(text), nil) {
					return
				}
			}
		}
		var rest []string
		for r := range compare.RestOfRecords(other, done) {
			rest = append(rest, string(r.Data))
		}
		if got := strings.Join(rest, " "); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
