package zodb_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zodb"
)

func ref(oid int) string { return fmt.Sprintf("C\x08%sQ", storage.OID(oid).Bytes()) }

func inner(items string) string { return "cBTrees.OOBTree\nOOBTree\n.((" + items + "t" + ref(1) + "t." }

func bucket(items string) string { return "cBTrees.OOBTree\nOOBucket\n.((" + items + "tt." }

// withTree opens the first of the records as a tree.
func withTree(t *testing.T, records []string, use func(*zodb.Tree)) {
	withRecords(t, records, func(tx *storage.Tx) {
		tree, err := zodb.OpenTree(tx, 0)
		testutil.Must(t, err)
		use(tree)
	})
}

// withRecords stores the records as objects 0, 1 and so on, and opens a view.
func withRecords(t *testing.T, records []string, use func(*storage.Tx)) {
	s := memstorage.New("trees")
	defer s.Close()
	_, err := storage.Transact(t.Context(), s, storage.Meta{}, func(tx *storage.Tx) (err error) {
		for oid, record := range records {
			err = errors.Join(err, tx.Put(storage.OID(oid), []byte(record)))
		}
		return err
	})
	testutil.Must(t, err)
	testutil.Must(t, storage.View(t.Context(), s, func(tx *storage.Tx) error {
		use(tx)
		return nil
	}))
}

func valuesFrom(tree *zodb.Tree, key any) (string, error) {
	var values []any
	for entry, err := range tree.From(key) {
		if err != nil {
			return "", err
		}
		values = append(values, entry.Value)
	}
	return fmt.Sprint(values), nil
}

func TestTreeTakesGoKeysAndRangesOnlyInKnownOrders(t *testing.T) {
	python2 := []string{inner(ref(1) + "U\x01m" + ref(2)), bucket("U\x01aK\x01"), bucket("U\x01mK\x02U\x02äK\x03")}
	instances := []string{bucket("cm\nC\n)RK\x01")}
	for _, c := range []struct {
		records    []string
		key, value any
		from       string // empty for an error
	}{
		{python2, "b", nil, "[2 3]"},
		{python2, "m", int64(2), "[2 3]"},
		{python2, "ä", int64(3), "[3]"},
		{python2, 1, nil, ""},
		{[]string{bucket("K\x04K\x01K\x05K\x02")}, 5, int64(2), "[2]"},
		{instances, "a", nil, ""},
		{instances, nil, nil, "[1]"},
	} {
		withTree(t, c.records, func(tree *zodb.Tree) {
			value, found, err := tree.Get(c.key)
			if value != c.value || found != (c.value != nil) || err != nil {
				t.Errorf("Get(%v) = %v, %t, %v; want %v", c.key, value, found, err, c.value)
			}
			if got, err := valuesFrom(tree, c.key); got != c.from {
				t.Errorf("From(%v) = %q, %v; want %q", c.key, got, err, c.from)
			}
		})
	}
}

func TestDamagedTreeNamesTheObjectAndTheCause(t *testing.T) {
	var chain []string
	for i := range 100 {
		chain = append(chain, inner(ref(i+1)))
	}
	one := "object " + storage.OID(1).String()
	for cause, records := range map[string][]string{
		one + " occurs twice":              {inner(ref(1)), inner(ref(1))},
		one + " has a malformed state":     {inner(ref(1)), bucket("N")},
		one + ` is a "m.C"`:                {inner(ref(1)), "cm\nC\n.N."},
		one + ": the client has encrypted": {inner(ref(1)), ".esecret"},
		one:                                {inner(ref(1))},
		"not an object":                    {inner("N")},
		"64 levels":                        chain,
	} {
		withTree(t, records, func(tree *zodb.Tree) {
			_, _, getErr := tree.Get("a")
			_, fromErr := valuesFrom(tree, nil)
			for _, err := range []error{getErr, fromErr} {
				if err == nil || !strings.Contains(err.Error(), cause) {
					t.Errorf("got %v, want %q", err, cause)
				}
			}
		})
	}
}

func TestEntriesAreThoseOfOneRecord(t *testing.T) {
	for record, want := range map[string]string{
		bucket("Va\nK\x01"):                           "[{a 1}] true",
		"cBTrees.IIBTree\nIITreeSet\n.((((K\x01tttt.": "[{1 <nil>}] true",
		"cBTrees.IIBTree\nIIBTree\n.N.":               "[] true",
		"cBTrees.Length\nLength\n.((tt.":              "[] false",
		inner(ref(1)):                                 "[] false",
	} {
		o, err := zodb.Decode([]byte(record), zodb.Limits{})
		testutil.Must(t, err)
		if got := fmt.Sprint(o.Entries()); got != want {
			t.Errorf("%q: got %s, want %s", record, got, want)
		}
	}
}
