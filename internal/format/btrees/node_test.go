package btrees

import (
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
)

const oidPrefix = "C\x08\x00\x00\x00\x00\x00\x00\x00"

// usualNodes are records as ZODB writes them, and as AppendNode does.
func usualNodes() map[string]Node {
	const (
		a = "X\x01\x00\x00\x00aq\x01" + oidPrefix + "\x05q\x02cpersistent.mapping\nPersistentMapping\nq\x03\x86q\x04Q"
		b = "X\x01\x00\x00\x00bq\x05" + oidPrefix + "\x06q\x06h\x03\x86q\x07Q"

		children = oidPrefix + "\x05q\x01cBTrees.OOBTree\nOOBucket\nq\x02\x86q\x03Q" +
			"X\x01\x00\x00\x00br\x04\x00\x00\x00" + oidPrefix + "\x06q\x05j\x02\x00\x00\x00\x86q\x06Q"
	)
	keys := []Entry{{"a", 5, MappingHint}, {"b", 6, MappingHint}}
	inner := Node{Entries: []Entry{{"", 5, BucketHint}, {"b", 6, BucketHint}}, Link: 5, Tree: true, Inner: true}
	nodes := make(map[string]Node)
	nodes[bucketHead+"("+a+b+"tq\x08\x85q\x09."] = Node{Entries: keys}
	nodes[bucketHead+"("+a+b+"tq\x08"+oidPrefix+"\x07q\x09h\x00\x86q\x0aQ\x86q\x0b."] = Node{Entries: keys, Link: 7}
	nodes[treeHead+"("+a+b+"tq\x08\x85q\x09\x85q\x0a\x85q\x0b."] = Node{Entries: keys, Tree: true}
	nodes[treeHead+"("+children+"tq\x07h\x01h\x02\x86q\x08Q\x86q\x09."] = inner
	for _, n := range []Node{{Entries: keys}, {Entries: keys, Link: 7}, {Entries: keys, Tree: true}, inner} {
		nodes[string(AppendNode(nil, n))] = n
	}
	return nodes
}

func TestUsualNodesTakeTheFastPath(t *testing.T) {
	t.Parallel()
	for record, want := range usualNodes() {
		if got, ok := readUsualNode(nil, []byte(record)); !ok || !cmp.Equal(got, want) {
			t.Errorf("%q: got %v, %t; want %v", record, got, ok, want)
		}
	}
}

// FuzzReadNode checks that the fast path agrees with the reader, and that every node can be written back.
func FuzzReadNode(f *testing.F) {
	var records []string
	for record := range usualNodes() {
		records = append(records, record)
	}
	slices.Sort(records)
	for _, record := range append(records, treeHead+"N.", bucketHead+"X\x01\x00\x00\x00a"+oidPrefix+"\x05Q\x86\x85.") {
		seeded.Add(f, 30, []byte(record))
	}
	f.Fuzz(func(t *testing.T, record []byte) {
		if fast, ok := readUsualNode(nil, record); ok && len(fast.Entries) < maxValues/8 {
			if slow, err := readAnyNode(nil, record); err != nil || !cmp.Equal(fast, slow) {
				t.Fatalf("the fast path reads %v, and the reader %v, %v", fast, slow, err)
			}
		}
		n, err := ReadNode(nil, record)
		if err != nil || n.Link == 0 && n.Inner || len(n.Entries) == 0 { // kv writes neither of these back
			return
		}
		if again, err := ReadNode(nil, AppendNode(nil, n)); err != nil || !cmp.Equal(n, again, cmpopts.EquateEmpty()) {
			t.Fatalf("%v is read back as %v, %v", n, again, err)
		}
	})
}

func TestSetItemRefusesWhatItCannotWriteBack(t *testing.T) {
	t.Parallel()
	const class = "cpersistent.mapping\nPersistentMapping\n."
	for record, want := range map[string]string{
		"\x80\x03" + class + "\x80\x03}X\x04\x00\x00\x00data}K\x01]q\x01h\x01ass.": "contains itself",
		"\x80\x02" + class + "\x80\x02}X\x04\x00\x00\x00data}s.":                   "protocol 3",
		"\x80\x03" + class + "\x80\x03}X\x04\x00\x00\x00dataNs.":                   "not a PersistentMapping",
		"\x80\x03" + class + "\x80\x03N.":                                          "not a PersistentMapping",
	} {
		if got, err := SetItem([]byte(record), "value", AppendBytes(nil, nil)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %q, %v; want %q", record, got, err, want)
		}
	}
}
